package amqp

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// block blocks the last connection, and lets it publish.
func (s *scene) block(c *rawClient, reason, key string) *rawClient {
	s.options.blocked(reason)
	next[*frame.ConnectionBlocked](c, 0)
	c.write(message(1, key, "x"))
	time.Sleep(time.Minute)
	return c
}

func (s *scene) displaced(departed string) int {
	var m dto.Metric
	require.NoError(s, s.port.metrics.displaced.WithLabelValues(departed).Write(&m))
	return int(m.GetCounter().GetValue())
}

func TestOnlyPublishersThatWaitForAnAlarmAreDisplaced(t *testing.T) {
	withMemory(t, 8, smallNode, func(s *scene) {
		s.connect(noHeartbeats)
		consumer := s.connect(noHeartbeats)
		consumer.send(1, &frame.BasicConsume{})
		s.block(consumer, "low on disk", "consumer")
		s.block(s.connect(noHeartbeats), "the connection publishes too fast", "rate")
		older := s.block(s.connect(noHeartbeats), "low on disk", "older")
		newer := s.block(s.connect(noHeartbeats), "low on disk", "newer")
		require.False(s, s.port.o.Budget.Admit("another user", func() bool { return false }))
		require.Equal(s, []string{"basic.consume"}, s.happened())

		defer fill(&s.port.o.Budget.Connections, 7).Close()
		for _, blocked := range []*rawClient{older, newer, consumer} {
			c := s.tuned(usual, "/")
			blocked.wantClose(frame.ConnectionForced, "a new one needed its place")
			next[*frame.ConnectionOpenOk](c, 0)
		}
		s.tuned(usual, "/").wantClose(frame.NotAllowed, "no memory for another connection")
		require.Equal(s, 3, s.displaced("false"))
	})
}

func TestAPublisherThatOnlyWaitsForMemoryIsNotDisplaced(t *testing.T) {
	withMemory(t, 2, smallNode, func(s *scene) {
		others, bystander := fill(&s.port.o.Budget.Publishes, 8), s.connect(noHeartbeats)
		bystander.write(message(1, "other", "x"))
		next[*frame.ConnectionBlocked](bystander, 0)
		time.Sleep(time.Second)
		held := s.block(s.connect(noHeartbeats), "queue orders is held", "orders")
		s.dial()
		held.wantClose(frame.ConnectionForced, "a new one needed its place")
		others.Close()
		require.Contains(s, s.happened(), "publish other x")
	})
}

func TestTheReasonOfABlockIsCutBetweenCharacters(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		c := s.connect(usual)
		s.options.blocked("q" + strings.Repeat("€", 100))
		require.Equal(s, "q"+strings.Repeat("€", 83)+"...", next[*frame.ConnectionBlocked](c, 0).Reason)
	})
}

func TestSilentSocketsAreClosedBeforeBlockedPublishers(t *testing.T) {
	withScene(t, 2, func(s *scene) {
		s.block(s.connect(noHeartbeats), "low on disk", "waits")
		for range 3 {
			s.dial()
			time.Sleep(2 * slowLogin)
		}
		require.Zero(s, s.displaced("false"))
	})
}

func TestTheLimitOfConnectionsIncludesThatOfTheBroker(t *testing.T) {
	withScene(t, 8, func(s *scene) {
		s.connect(usual)
		var m dto.Metric
		all := s.port.Metrics()
		require.NoError(s, all[len(all)-1].(prometheus.Metric).Write(&m))
		require.EqualValues(s, 1+s.FreeConnections(), m.GetGauge().GetValue())
	})
}
