package amqp

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// leaveBlocked blocks the last connection, which then sends its last frames and drops its socket.
func (s *scene) leaveBlocked(c *rawClient, frames ...[]byte) {
	s.happened()
	s.options.blocked("low on disk")
	next[*frame.ConnectionBlocked](c, 0)
	c.write(frames...)
	synctest.Wait()
	c.hangUp()
	time.Sleep(time.Hour)
}

var withHeartbeats = frame.ConnectionTuneOk{Heartbeat: 10}

func TestABlockedPublisherThatDropsItsSocketIsReadToTheEnd(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		s.leaveBlocked(s.connect(withHeartbeats), slices.Repeat(message(1, "k", "x"), 3))
		require.Empty(s, s.happened())
		s.options.blocked("")
		require.Equal(s, []string{"publish k x", "publish k x", "publish k x", "channel lost", "session closed"}, s.happened())
	})
}

func TestThePublishesOfADroppedSocketOutlastTheirBlock(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		c := s.connect(usual)
		s.set(func() { s.flushTime = time.Hour + time.Second })
		c.write(message(1, "a", "x"))
		s.leaveBlocked(c)
		s.options.blocked("")
		time.Sleep(time.Second)
		require.Equal(s, []string{"channel lost", "session closed"}, s.happened())
		require.EqualValues(s, 1, s.flushed)
	})
}

func TestADroppedSocketKeepsNeitherItsPlaceNorTheNode(t *testing.T) {
	for _, unread := range [][]byte{nil, message(1, "k", "x")} {
		withScene(t, 1, func(s *scene) {
			s.set(func() { s.flushTime = 24 * time.Hour })
			s.leaveBlocked(s.connect(withHeartbeats), unread)
			s.leaveBlocked(s.connect(withHeartbeats), unread)
			require.Equal(s, 1, s.displaced("true"))
			began := time.Now()
			s.port.Close()
			require.LessOrEqual(s, time.Since(began), cleanupTimeout)
		})
	}
}

func TestADroppedSocketEndsInSpiteOfABlockIfItsClientDidMoreThanPublish(t *testing.T) {
	exclusive := &frame.QueueDeclare{Queue: "q", Exclusive: true}
	for _, m := range []frame.Method{&frame.BasicConsume{}, &frame.ConfirmSelect{}, &frame.TxSelect{}, exclusive} {
		withScene(t, 2, func(s *scene) {
			c := s.connect(withHeartbeats)
			c.send(1, m)
			if m == exclusive {
				next[*frame.QueueDeclareOk](c, 1)
			}
			s.set(func() { s.flushTime = 24 * time.Hour })
			s.leaveBlocked(c, message(1, "k", "x"))
			require.Equal(s, []string{"channel lost", "session closed"}, s.happened(), m.ID())
		})
	}
}
