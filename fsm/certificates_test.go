package fsm

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func newCertificatesDriver(t *testing.T) *driver {
	d := newUsersDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionCertificates})
	return d
}

// acceptsCertificate reports whether a certificate logs in, in a state that is restored from a snapshot.
func (d *driver) acceptsCertificate(user string) bool {
	restored := copyOf(d.t, d.s)
	require.Equal(d.t, d.s.Hash(), restored.Hash())
	return restored.Access().Rules.Valid(access.Principal{User: user, Certificate: true}, time.Time{})
}

func TestCertificatesOfARemovedNameAreRefusedUntilAllowed(t *testing.T) {
	d := newCertificatesDriver(t)
	u, other, anonymous := access.User{Name: "u"}, access.User{Name: "other"}, access.User{Name: access.AnonymousUser}
	d.setUsers(u, other)
	require.True(t, d.acceptsCertificate("u"))
	d.setUsers(other)
	require.Equal(t, api.CodeNotFound, d.code(&command.Certificates{User: "u", Allowed: true}))
	d.s = copyOf(t, d.s)
	d.setUsers(u, other, anonymous)
	require.False(t, d.acceptsCertificate("u"))
	require.Equal(t, []string{"u"}, d.s.Access().Rules.Refusals().Names)

	pinned, hash, revoked := d.s.Snapshot(), d.s.Hash(), d.s.Access().Revoked
	for range 2 { // a repetition changes nothing
		require.EqualValues(t, 4, d.ok(&command.Certificates{User: "u", Allowed: true}).Results[0].Value)
	}
	require.True(t, d.acceptsCertificate("u"))
	require.Equal(t, hash, pinned.Hash())
	require.Equal(t, revoked, d.s.Access().Revoked)

	session := d.as("other").Session
	d.ok(&command.Certificates{User: "other"})
	require.False(t, d.acceptsCertificate("other"))
	require.EqualValues(t, 5, d.s.Access().Revoked, "nodes that are behind must not let the certificate in")
	require.True(t, d.s.HasSession(session))
	for _, name := range []string{access.AdminUser, access.AnonymousUser} {
		require.Equal(t, api.CodeInvalid, d.code(&command.Certificates{User: name}))
	}
}

func TestVersion2RemembersNoRemovedName(t *testing.T) {
	d := newUsersDriver(t)
	u := access.User{Name: "u"}
	d.setUsers(u)
	d.setUsers()
	d.setUsers(u)
	require.Equal(t, api.CodeUnsupported, d.code(&command.Certificates{User: "u"}))
	require.True(t, d.s.Access().Rules.Refusals().IsZero())
}

// The names of removed users take bounded room, and none of them is accepted when they are forgotten.
func TestTooManyRemovedNamesRefuseEveryNewName(t *testing.T) {
	d := newCertificatesDriver(t)
	kept := access.User{Name: "kept"}
	many := []access.User{kept}
	for i := range access.MaxRemovedNames {
		many = append(many, access.User{Name: fmt.Sprint("u", i)})
	}
	d.setUsers(many...)
	d.setUsers(kept, access.User{Name: "last"})
	require.True(t, d.acceptsCertificate("last"))
	require.Len(t, d.s.Access().Rules.Refusals().Names, access.MaxRemovedNames)
	d.setUsers(kept)
	require.Empty(t, d.s.Access().Rules.Refusals().Names)
	d.s = copyOf(t, d.s)
	d.setUsers(kept, many[1], access.User{Name: "new"}, access.User{Name: access.AnonymousUser})
	require.Equal(t, []string{"new", "u0"}, d.s.Access().Rules.RefusedUsers())
	d.ok(&command.Certificates{User: "new", Allowed: true})
	d.setUsers(kept, access.User{Name: "new"})
	require.True(t, d.acceptsCertificate("new"))
	require.True(t, d.acceptsCertificate("kept"))
}
