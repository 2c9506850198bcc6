package broker

import (
	"crypto/sha256"
	"encoding/base64"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// passwords returns the control that gives the user u these login names, with the password "secret".
func (s *secured) passwords(t *testing.T, logins ...string) transport.Control {
	sum := sha256.Sum256([]byte("saltsecret"))
	hash := access.NewSecret(base64.StdEncoding.EncodeToString(append([]byte("salt"), sum[:]...)))
	var x access.Extras
	for _, login := range logins {
		p, err := access.RabbitPassword(login, "u", "rabbit_password_hashing_sha256", hash)
		require.NoError(t, err)
		x.SetPassword(p)
	}
	return transport.Control{Kind: transport.ControlSetExtras, Body: transport.AccessDocument{Revision: s.b.Rules().Revision(), Extras: x.Encode()}.AppendTo(nil)}
}

func TestWhoANameAndAPasswordLogInAs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith())
		s.users.Users = append(s.users.Users, access.User{Name: access.AnonymousUser})
		s.root.ok(transport.OpControl, s.change())
		require.Equal(t, api.CodeUnsupported, s.root.outcome(transport.OpControl, s.passwords(t, "admin")), "an old node could not decode it")
		s.g.raise(command.VersionExtras)
		s.root.ok(transport.OpControl, s.passwords(t, "admin"))
		login := func(name, password string, confidential bool) string {
			p, err := s.b.Authenticate(Credentials{Named: &NamedSecret{name, access.NewSecret(password), confidential}}, DoorAMQP, name)
			if err != nil {
				return transport.AsError(err).Message
			}
			return p.User
		}
		token, wrong := s.secrets["u"].Reveal(), access.ErrPassword.Error()
		for _, row := range [][3]string{
			{"admin", "secret2", wrong}, {"admin", "secret", "u"}, {"admin", "secret2", wrong}, {"admin", "", wrong}, {"u", "secret", wrong},
			{"u", token, "u"}, {"root", token, wrong}, {"", "", wrong}, {guest, guest, access.AnonymousUser}, {guest, "", wrong}, {"app", guest, wrong},
		} {
			require.Equal(t, row[2], login(row[0], row[1], true), row)
		}
		require.Equal(t, errPlainPassword.Error(), login("admin", "secret", false))
		s.b.passwords.withoutTLS = true
		require.Equal(t, "u", login("admin", "secret", false))
		require.Equal(t, errPlainToken.Error(), login("u", token, false))

		s.root.ok(transport.OpControl, s.passwords(t, guest))
		synctest.Wait()
		require.Empty(t, s.b.passwords.known)
		require.Equal(t, wrong, login("admin", "secret", true))
		require.Equal(t, wrong, login(guest, guest, true))
		require.Equal(t, "u", login(guest, "secret", true))
		require.NotEmpty(t, newRights(s.b.Rules(), access.AnonymousUser).checkUserID(recordFrom(t, guest)))
		require.Len(t, s.audited("added login guest of u, removed login admin of u"), 1)
		for _, secret := range []string{"secret", token, "sha256"} {
			require.Empty(t, s.audited(secret))
		}
	})
}

func TestNoHashForAKnownPasswordOrAnAddressThatMustWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith())
		s.g.raise(command.VersionExtras)
		s.root.ok(transport.OpControl, s.passwords(t, "known", "new"))
		login := func(name, password, from string) error {
			_, err := s.b.Authenticate(Credentials{Named: &NamedSecret{name, access.NewSecret(password), true}}, DoorAMQP, from)
			return err
		}
		require.NoError(t, login("known", "secret", "x:1"))
		for range failuresMax {
			require.ErrorContains(t, login("new", "guess", "x:1"), "wrong password")
		}
		for range cap(s.b.passwords.hashing) {
			s.b.passwords.hashing <- struct{}{}
		}
		require.NoError(t, login("known", "secret", "x:1"))
		require.ErrorContains(t, login("new", "secret", "x:1"), "too many failed logins")
		require.ErrorIs(t, login("new", "secret", "y:1"), api.CodeBusy)
		<-s.b.passwords.hashing
		time.Sleep(failuresWindow)
		require.NoError(t, login("new", "secret", "x:1"))
	})
}
