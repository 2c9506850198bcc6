package broker

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
		s.root.ok(transport.OpControl, s.passwords(t, "admin"))
		login := func(name, password string, confidential bool) string {
			p, err := s.b.Authenticate(Credentials{Named: &NamedSecret{name, access.NewSecret(password), confidential}}, ProtocolAMQP, name)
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
		s.b.passwords.withoutTLS, s.b.passwords.tokensWithoutTLS = false, true
		require.Equal(t, "u", login("u", token, false))
		require.Equal(t, errPlainPassword.Error(), login("admin", "secret", false))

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

// slowHashes is a broker that computes one hash in a second. The login names "0" to "49" have the password "secret".
type slowHashes struct {
	*secured
	count atomic.Int64
}

func withSlowHashes(t *testing.T, play func(*testing.T, *slowHashes)) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowHashes{secured: newSecured(t, userWith())}
		var logins []string
		for i := range 50 {
			logins = append(logins, fmt.Sprint(i))
		}
		s.root.ok(transport.OpControl, s.passwords(t, logins...))
		s.b.passwords.hashing = make(chan struct{}, 1)
		s.b.passwords.prove = func(p access.Password, password access.Secret) access.Secret {
			s.count.Add(1)
			time.Sleep(time.Second)
			return p.Prove(password)
		}
		play(t, s)
		require.Empty(t, s.b.passwords.jobs)
	})
}

func (s *slowHashes) try(name, password, from string) error {
	_, err := s.b.Authenticate(Credentials{Named: &NamedSecret{name, access.NewSecret(password), true}}, ProtocolAMQP, from)
	return err
}

// startLogins starts n logins in order, and returns the function that waits for them.
func startLogins(n int, login func(i int)) (wait func()) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { login(i) })
		synctest.Wait()
	}
	return all.Wait
}

func TestNoHashForAKnownPasswordOrAnAddressThatMustWait(t *testing.T) {
	withSlowHashes(t, func(t *testing.T, s *slowHashes) {
		require.NoError(t, s.try("0", "secret", "x:1"))
		startLogins(100, func(i int) {
			assert.Equal(t, i >= failuresMax, transport.AsError(s.try("1", fmt.Sprint("guess", i), "x:1")).RetryAfterMs > 0)
		})()
		s.b.passwords.hashing <- struct{}{}
		require.NoError(t, s.try("0", "secret", "x:1"))
		for _, password := range []string{"secret", "guess0", "other"} {
			require.ErrorContains(t, s.try("1", password, "x:1"), errTooManyFailures.Error())
		}
		require.EqualValues(t, 1+failuresMax, s.count.Load())
		<-s.b.passwords.hashing
		time.Sleep(failuresWindow)
		require.NoError(t, s.try("1", "secret", "x:1"))
	})
}

func TestTheSameWrongPasswordCountsOnce(t *testing.T) {
	withSlowHashes(t, func(t *testing.T, s *slowHashes) {
		for programs := range 2 * failuresMax { // each has another old password
			for i := range 100 {
				old := fmt.Sprint("old", i%(programs+1))
				require.ErrorContains(t, s.try("0", old, fmt.Sprint("x:", i)), "wrong password")
				require.ErrorContains(t, s.try("removed", old, "x:1"), "wrong password")
			}
			require.NoError(t, s.try("0", "secret", "x:1"))
			time.Sleep(failuresWindow)
		}
		require.EqualValues(t, 2, s.count.Load())
		s.b.failures.forget(time.Now().Add(wrongSecretLife))
		synctest.Wait()
		require.Empty(t, s.b.failures.wrong)
	})
}

func TestARefusedPasswordWorksOnceItIsSet(t *testing.T) {
	withSlowHashes(t, func(t *testing.T, s *slowHashes) {
		require.Error(t, s.try("new", "secret", "x:1"))
		s.root.ok(transport.OpControl, s.passwords(t, "new"))
		require.NoError(t, s.try("new", "secret", "x:1"))
	})
}

func TestWaitingLoginsShareTheirHashAndAreNotRefused(t *testing.T) {
	withSlowHashes(t, func(t *testing.T, s *slowHashes) {
		began := time.Now()
		defer startLogins(20, func(i int) { assert.ErrorContains(t, s.try("0", "old", fmt.Sprint(i, ":1")), "wrong password") })()
		startLogins(1000, func(i int) {
			assert.NoError(t, s.try(fmt.Sprint(i%50), "secret", "x:1"))
			assert.Equal(t, time.Duration(2+i%50)*time.Second, time.Since(began))
		})()
		require.EqualValues(t, 51, s.count.Load())
	})
}

func TestAnAddressThatMustWaitFailsNoLoginThatSharesItsHash(t *testing.T) {
	withSlowHashes(t, func(t *testing.T, s *slowHashes) {
		defer startLogins(failuresMax, func(i int) { assert.Error(t, s.try("0", fmt.Sprint(i), "x:1")) })()
		defer startLogins(1, func(int) { assert.ErrorContains(t, s.try("0", "secret", "x:1"), "too many failed logins") })()
		require.NoError(t, s.try("0", "secret", "y:1"))
	})
}

func TestTheQueueForHashesIsBoundedAndEndsWithTheNode(t *testing.T) {
	withSlowHashes(t, func(t *testing.T, s *slowHashes) {
		s.b.passwords.hashing <- struct{}{}
		defer startLogins(hashJobsMax+1, func(i int) {
			assert.ErrorIs(t, s.try("0", fmt.Sprint(i%hashJobsMax), "x:1"), api.CodeShuttingDown)
		})()
		assert.ErrorIs(t, s.try("1", "secret", "y:1"), api.CodeBusy)
		s.b.StopHashing()
	})
}
