package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

var (
	someExtras = access.Extras{
		Passwords: []access.Password{{Login: "svc.u", User: "u", Hash: "pbkdf2$" + strings.Repeat("0", 40) + "$" + strings.Repeat("0", 64)}},
		Vhosts:    []access.Vhost{{Name: "/shop"}},
		Policies:  []access.Policy{{Vhost: "/", Name: "p", Pattern: strings.Repeat("x", access.MaxExtrasBytes-1000), Definition: []byte("{}")}},
	}
	inDefaultVhost = access.Document{Users: []access.User{{Name: "u", Publish: []string{access.DefaultVhost}}}}.Encode()
)

func newExtrasDriver(t *testing.T) *driver {
	d := newUsersDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionExtras})
	return d
}

// savedRules returns the rules of a state that is restored from a snapshot.
func (d *driver) savedRules() *access.Rules {
	restored := copyOf(d.t, d.s)
	require.Equal(d.t, d.s.Hash(), restored.Hash())
	return restored.Access().Rules
}

func TestVersion3StoresNoExtras(t *testing.T) {
	d := newCertificatesDriver(t)
	require.Equal(t, api.CodeUnsupported, d.code(&command.AccessSet{Extras: someExtras.Encode()}))
	require.Equal(t, api.CodeInvalid, d.code(&command.AccessSet{Document: inDefaultVhost}))
}

func TestPoliciesGiveAClusterNoUsers(t *testing.T) {
	d, x := newExtrasDriver(t), access.Extras{Policies: someExtras.Policies}
	for range 2 { // a repetition changes nothing
		require.EqualValues(t, 1, d.ok(&command.AccessSet{Extras: x.Encode()}).Results[0].Value)
	}
	require.Equal(t, api.CodeConflict, d.code(&command.AccessSet{Extras: someExtras.Encode()}))
	require.False(t, d.savedRules().HasUsers())
	require.Equal(t, &x, d.savedRules().Extras())

	d.ok(&command.AccessSet{Document: access.OpenDocument().Encode()}) // an older client has read revision 0
	require.True(t, d.savedRules().HasUsers())
	require.Equal(t, &x, d.savedRules().Extras())
	require.EqualValues(t, 2, d.s.Access().Revoked, "nodes at revision 1 have missed the first users")
}

func TestOlderClientErasesOnlyThePasswordsOfRemovedUsers(t *testing.T) {
	d := newExtrasDriver(t)
	d.ok(&command.AccessSet{Document: inDefaultVhost, Extras: someExtras.Encode()})
	d.setUsers(access.User{Name: "u"}, access.User{Name: "other"})
	require.True(t, d.savedRules().May("u", access.Publish, "q"))
	require.Equal(t, &someExtras, d.savedRules().Extras())
	require.EqualValues(t, 1, d.s.Access().Revoked)

	d.setUsers()
	d.setUsers(access.User{Name: "u"})
	require.False(t, d.savedRules().May("u", access.Publish, "q"))
	require.Equal(t, &access.Extras{Vhosts: someExtras.Vhosts, Policies: someExtras.Policies}, d.savedRules().Extras())
}

func TestRemovedPasswordIsARevocation(t *testing.T) {
	d := newExtrasDriver(t)
	d.ok(&command.AccessSet{Document: inDefaultVhost, Extras: someExtras.Encode()})
	d.ok(&command.AccessSet{Revision: 1, Extras: new(access.Extras).Encode()})
	require.EqualValues(t, 2, d.s.Access().Revoked)
}

func TestPartsOfRightsNeedVersion5AndSurviveOlderClients(t *testing.T) {
	const parts = `{"users":[{"name":"u","manage":["a","/>","b**","bind:c"],"rabbitmq":{"tags":["t"]}}]}`
	d, extras := newExtrasDriver(t), new(access.Extras).Encode()
	require.Equal(t, api.CodeInvalid, d.code(&command.AccessSet{Document: []byte(parts), Extras: extras}))
	d.ok(&command.SetVersion{Version: access.VersionParts})
	d.ok(&command.AccessSet{Document: []byte(parts), Extras: extras, Whole: true})

	// Clients of version 4 and of version 1 have written back the patterns that they knew.
	older, oldest := []byte(`{"users":[{"name":"u","manage":["a","/>"]}]}`), []byte(`{"users":[{"name":"u","manage":["a"]}]}`)
	d.ok(&command.AccessSet{Revision: 1, Document: older, Extras: extras})
	d.ok(&command.AccessSet{Revision: 2, Document: oldest})
	require.JSONEq(t, parts, string(d.savedRules().Text()))

	d.ok(&command.AccessSet{Revision: 3, Document: older, Extras: extras, Whole: true})
	require.JSONEq(t, string(older), string(d.savedRules().Text()))
}
