package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

func setCertificates(user string, allowed bool) transport.Control {
	return transport.Control{Kind: transport.ControlSetCertificates, Body: transport.UserCertificates{User: user, Allowed: allowed}.AppendTo(nil)}
}

func TestCertificateOfARemovedUserDoesNotLogInAsTheNextOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, access.User{Name: "u"})
		certificate := Credentials{Role: certs.Role{Kind: certs.KindUser, Name: "u"}}
		before, err := s.b.Authenticate(certificate, ProtocolTCP, "")
		require.NoError(t, err)

		next := *s.users.User("u")
		s.users.Remove("u")
		s.root.ok(transport.OpControl, s.change())
		next.Admin = true
		s.users.Users = append(s.users.Users, next)
		s.root.ok(transport.OpControl, s.change())
		_, err = s.b.Authenticate(certificate, ProtocolTCP, "")
		require.ErrorIs(t, err, api.CodeDenied)
		require.ErrorContains(t, err, "ferry user certificates u --allow")
		require.False(t, s.b.Rules().Valid(before, time.Now()), "its connection must not outlive the two changes")
		require.True(t, s.b.Rules().Valid(access.Principal{User: "u"}, time.Now()), "a sampler of the console has no certificate")
		s.attach(s.b, "u", 2) // by token

		require.Equal(t, api.CodeNotFound, s.root.outcome(transport.OpControl, setCertificates("nobody", true)))
		require.Equal(t, api.CodeInvalid, s.root.outcome(transport.OpControl, setCertificates("a b", true)))
		s.root.ok(transport.OpControl, setCertificates("u", true))
		_, err = s.b.Authenticate(certificate, ProtocolTCP, "")
		require.NoError(t, err)
		require.Len(t, s.audited("user certificates", "user=root", "name=u ", "outcome=ok", "allowed"), 1)
	})
}
