package amqp

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

var usual frame.ConnectionTuneOk

// WantsRefusals are the properties of a client that asks why its login has failed.
var WantsRefusals = table.Table{}.With("capabilities", table.Nested(table.Table{}.With(failureClose, table.Bool(true))))

func TestABadLoginOfAnOldClientOnlyClosesTheSocket(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.start()
		c.send(0, &frame.ConnectionStartOk{Mechanism: "PLAIN", Response: "\x00guest\x00wrong"})
		c.wantEnd()
		require.Contains(s, strings.Join(s.happened(), ""), "wrong password")
	})
}

func TestTheServerHasAllPropertiesOfRabbitMQ(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.dial()
		c.write([]byte(frame.Protocol))
		start := next[*frame.ConnectionStart](c, 0)
		for _, name := range []string{"cluster_name", "copyright", "information", "platform", "product", "version"} {
			require.NotEmpty(s, textIn(start.Properties, name), name)
		}
		require.Equal(s, "FerryMQ", textIn(start.Properties, "product"))
		require.Equal(s, "4.0.0", textIn(start.Properties, "version"), "libraries choose features by RabbitMQ's version")
	})
}

func TestOtherProtocolsGetTheHeaderOf091(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		for _, first := range []string{"AMQP\x00\x01\x00\x00", "AMQP\x03\x01\x00\x00", "AMQP\x01\x01\x08\x00", "GET / HTTP/1.1\r\n\r\n"} {
			c := s.dial()
			c.write([]byte(first))
			answer, err := io.ReadAll(c.nc)
			require.NoError(s, err)
			require.Equal(s, frame.Protocol, string(answer))
		}
		require.Contains(s, s.logged(), "AMQP 1.0, which needs machine version 11")
	})
}

func TestTheHeaderOf09CountsAs091(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.dial()
		c.write([]byte("AMQP\x01\x01\x00\x09"))
		next[*frame.ConnectionStart](c, 0)
	})
}

func TestBadLoginsAreRefusedAndAuditedWithoutTheirSecret(t *testing.T) {
	_, secret := access.NewToken("app", time.Now(), time.Time{})
	token := secret.Reveal()
	withScene(t, 8, func(s *scene) {
		for _, row := range []struct{ mechanism, response, want string }{
			{"PLAIN", "\x00guest\x00", "wrong password"},
			{"PLAIN", "\x00app\x00guest", "wrong password"},
			{"PLAIN", "\x00other\x00" + token, `wrong password of "other"`},
			{"PLAIN", "\x00app\x00" + token, "confidential: false"}, // the sockets of a scene are not on loopback
			{"PLAIN", token, "does not fit"},
			{"AMQPLAIN", token, "does not fit"},
			{"AMQPLAIN", "", "wrong password"},
			{"EXTERNAL", "", "needs TLS and the certificate"},
			{token, "", "use one of PLAIN AMQPLAIN"},
		} {
			c := s.start()
			c.send(0, &frame.ConnectionStartOk{Mechanism: row.mechanism, Response: row.response, Properties: WantsRefusals})
			text := c.wantClose(frame.AccessRefused, row.want).Text
			audited := strings.Join(s.happened(), "")
			require.Contains(s, audited, row.want)
			require.NotContains(s, text+audited, token)
		}
	})
}

func TestAHandshakeOutsideOfTheLimitsIsRefused(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		s.tuned(frame.ConnectionTuneOk{FrameMax: frame.MinLimit - 1}, "/").wantClose(frame.NotAllowed, "frame_max")
		s.tuned(frame.ConnectionTuneOk{FrameMax: frameMax + 1}, "/").wantClose(frame.NotAllowed, "frame_max")
		s.tuned(frame.ConnectionTuneOk{ChannelMax: channelMax + 1}, "/").wantClose(frame.NotAllowed, "channel_max")
		s.tuned(usual, "a\nb").wantClose(frame.NotAllowed, "the name of a vhost has")

		c := s.start()
		c.send(0, &frame.ConnectionStartOk{Properties: table.Table{}.With("a", table.Text(strings.Repeat("x", loginFrameMax)))})
		c.wantClose(frame.FrameError, "frame_too_large")

		c = s.start()
		c.send(0, &frame.ConnectionOpen{Vhost: "/"})
		c.wantClose(frame.CommandInvalid, "expected 'connection.start-ok'")
	})
}

func TestAHandshakeHasTenSecondsInAll(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		began, silent, slow := time.Now(), s.dial(), s.start()
		for range 9 {
			time.Sleep(time.Second)
			slow.write(frame.Append(nil, frame.Frame{Type: frame.TypeHeartbeat}))
		}
		silent.wantEnd()
		slow.wantEnd()
		require.Equal(s, loginTimeout, time.Since(began))
	})
}

func TestALoginThatWaitsForTheNodeIsNotClosed(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		defer time.Sleep(slowTime)
		began, waiter := time.Now(), s.start()
		waiter.send(0, &frame.ConnectionStartOk{Mechanism: "PLAIN", Response: "\x00slow\x00guest"})
		silent := s.dial()
		s.connect(usual)
		silent.wantEnd()
		require.Less(s, time.Since(began), 2*slowLogin)
		s.dial()
		next[*frame.ConnectionTune](waiter, 0)
		waiter.send(0, &usual, &frame.ConnectionOpen{Vhost: "/"})
		next[*frame.ConnectionOpenOk](waiter, 0)
	})
}

func TestAnAddressThatMustWaitGetsACodeThatClientsRetry(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.start()
		c.send(0, &frame.ConnectionStartOk{Mechanism: "PLAIN", Response: "\x00guessed\x00right"})
		c.wantClose(frame.ConnectionForced, "try again")
	})
}

func TestANodeThatCannotCheckLoginsClosesTheSocketWithoutAnAnswer(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		s.set(func() { s.notReady = transport.Errorf(api.CodeNoLeader, "it has not caught up") })
		c := s.dial()
		c.write([]byte(frame.Protocol))
		c.wantEnd()
		require.Contains(s, s.logged(), "it has not caught up")
		s.set(func() { s.notReady = nil })
		s.connect(usual)
	})
}

func TestALoginThatTheNodeCannotCheckLosesItsSocketOnlyAfterTune(t *testing.T) {
	for _, cause := range []error{
		transport.Errorf(api.CodeNoLeader, "it has not caught up"),
		transport.Errorf(api.CodeBusy, "too many passwords"),
		errors.New("the node is stopping"),
	} {
		withScene(t, 8, func(s *scene) {
			c, silent := s.start(), s.start()
			s.set(func() { s.notReady = cause })
			for _, c := range []*rawClient{c, silent} {
				c.send(0, &frame.ConnectionStartOk{Mechanism: "PLAIN", Response: "\x00guest\x00unchecked", Properties: WantsRefusals})
				next[*frame.ConnectionTune](c, 0)
			}
			s.set(func() { s.notReady = nil })
			began := time.Now()
			c.send(0, &usual, &frame.ConnectionOpen{Vhost: "/"})
			c.wantEnd()
			require.Zero(s, time.Since(began))
			silent.wantEnd()
			require.Equal(s, goodbyeTimeout, time.Since(began))
			require.Contains(s, s.logged(), cause.Error())
		})
	}
}

func TestAStoppingPortTakesALoginToTune(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c, silent, early := s.start(), s.start(), s.dial()
		s.set(func() { s.notReady = errors.New("the node is stopping") })
		began := time.Now()
		go s.port.Close()
		early.wantEnd()
		require.Zero(s, time.Since(began))
		synctest.Wait()
		c.send(0, &guestLogin)
		next[*frame.ConnectionTune](c, 0)
		c.send(0, &usual, &frame.ConnectionOpen{Vhost: "/"})
		c.wantEnd()
		silent.wantEnd()
		require.Equal(s, goodbyeTimeout, time.Since(began))
	})
}

func TestAnOpenThatMayWorkLaterOnlyClosesTheSocket(t *testing.T) {
	for cause, arrange := range map[string]func(*scene){
		"it has not caught up": func(s *scene) { s.notReady = transport.Errorf(api.CodeNoLeader, "it has not caught up") },
		"no leader": func(s *scene) {
			s.connector = func(context.Context, sessionOptions) (session, error) { return nil, refusedOpen(client.ErrNoLeader) }
		},
		"it stays busy": func(s *scene) { // until the time to open has passed
			s.connector = func(ctx context.Context, _ sessionOptions) (session, error) {
				<-ctx.Done()
				return nil, refusedOpen(transport.Errorf(api.CodeBusy, "it stays busy"))
			}
		},
	} {
		withScene(t, 8, func(s *scene) {
			c := s.start()
			c.send(0, &guestLogin)
			next[*frame.ConnectionTune](c, 0)
			s.set(func() { arrange(s) })
			c.send(0, &usual, &frame.ConnectionOpen{Vhost: "/"})
			c.wantEnd()
			require.Contains(s, s.logged(), cause)
		})
	}
}

// Bunny's other threads go on publishing and acking while it reconnects.
func TestAChannelsFrameInAHandshakeOnlyClosesTheSocket(t *testing.T) {
	for _, stray := range [][]byte{publish, header(1, 1), body(1, "x")} {
		for step, awaited := range []string{"start-ok", "tune-ok", "open"} {
			withScene(t, 8, func(s *scene) {
				c := s.start()
				if step > 0 {
					c.send(0, &guestLogin)
					next[*frame.ConnectionTune](c, 0)
				}
				if step > 1 {
					c.send(0, &usual)
				}
				c.write(stray)
				c.wantEnd()
				require.Contains(s, s.logged(), "expected 'connection."+awaited+"'")
			})
		}
	}
}

func TestASecretThatTheNodeCannotCheckGetsACodeThatClientsRetry(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		c := s.start()
		c.send(0, &frame.ConnectionStartOk{Mechanism: "PLAIN", Response: "\x00app\x00right"})
		next[*frame.ConnectionTune](c, 0)
		c.send(0, &usual, &frame.ConnectionOpen{Vhost: "/"})
		next[*frame.ConnectionOpenOk](c, 0)
		s.set(func() { s.notReady = transport.Errorf(api.CodeBusy, "too many passwords") })
		c.send(0, &frame.ConnectionUpdateSecret{})
		c.wantClose(frame.ConnectionForced, "too many passwords")
	})
}

func TestAtTheLimitOnlySilentSocketsMakeRoom(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		began, first, silent := time.Now(), s.connect(usual), s.dial()
		second := s.connect(usual)
		silent.wantEnd()
		require.Less(s, time.Since(began), 2*slowLogin)

		time.Sleep(time.Minute)
		began = time.Now()
		s.dial().wantEnd()
		require.Zero(s, time.Since(began))
		first.open(2)
		second.open(2)
	})
}
