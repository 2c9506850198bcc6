package amqp

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// openWithJWT returns a client that has logged in with a JWT of the given life, and sent connection.open after a pause.
func (s *scene) openWithJWT(life, pause time.Duration) *rawClient {
	c, login := s.start(), guestLogin
	login.Response = "\x00jwt\x00" + life.String()
	c.send(0, &login)
	next[*frame.ConnectionTune](c, 0)
	time.Sleep(pause)
	c.send(0, &noHeartbeats, &frame.ConnectionOpen{Vhost: "/"})
	return c
}

func TestAConnectionEndsWithItsLastJWT(t *testing.T) {
	for _, life := range []time.Duration{time.Second, time.Hour} {
		withScene(t, 2, func(s *scene) {
			c, began := s.openWithJWT(time.Minute, 0), time.Now()
			next[*frame.ConnectionOpenOk](c, 0)
			c.send(0, &frame.ConnectionUpdateSecret{Secret: life.String()})
			next[*frame.ConnectionUpdateSecretOk](c, 0)
			require.Empty(s, s.happened(), "the session does not notice the renewal")
			c.wantClose(frame.ConnectionForced, "the JWT has expired")
			require.Equal(s, life, time.Since(began))
			require.Equal(s, []string{"session closed"}, s.happened())
		})
	}
}

func TestBlockedPublishesDoNotOutliveTheJWT(t *testing.T) {
	for _, departs := range []bool{false, true} {
		withScene(t, 2, func(s *scene) {
			s.set(func() { s.flushTime = 24 * time.Hour })
			c, end := s.openWithJWT(time.Hour, 0), time.Now().Add(time.Hour)
			next[*frame.ConnectionOpenOk](c, 0)
			c.open(1)
			s.block(c, "low on disk", "waits")
			if departs {
				c.hangUp()
			}
			time.Sleep(time.Until(end) - 1)
			require.NotContains(s, s.happened(), "session closed")
			time.Sleep(time.Millisecond)
			require.Contains(s, s.happened(), "session closed")
		})
	}
}

func TestAJWTThatEndsDuringTheHandshakeOpensNothing(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		s.openWithJWT(time.Second, time.Second).wantClose(frame.AccessRefused, "the JWT has expired")
	})
}

func TestALoginAboveItsFrameHintsAtTheJWT(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		c := s.start()
		c.send(0, &frame.ConnectionStartOk{Mechanism: "PLAIN", Response: strings.Repeat("e", loginFrameMax)})
		c.wantClose(frame.FrameError, "if the password is a JWT")
	})
}
