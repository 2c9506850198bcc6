//go:build linux && e2e

package jepsen

import (
	"context"
	"iter"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/client"
)

// scene is one of the tests under kills. All of them share a stage, and each has its
// own queues.
type scene struct {
	*stage
	killer *killer
	killed int // kills before the work began
}

func newScene(t *testing.T, ctx context.Context, s *stage, k *killer) *scene {
	own := *s
	own.t = t
	var cancel context.CancelFunc
	own.ctx, cancel = context.WithCancel(ctx)
	t.Cleanup(cancel)
	own.admin = own.dial(s.cluster.URL(0))
	return &scene{stage: &own, killer: k}
}

// connect connects the i-th client of a scene. Clients begin at different nodes, and
// every second one does not follow the leader, so that its requests are forwarded.
func (s *scene) connect(i int, opts ...client.Option) *client.Conn {
	s.t.Helper()
	return s.dial(s.cluster.URL(i), append([]client.Option{client.WithFollowLeader(i%2 == 0)}, opts...)...)
}

// consume runs a handler on a queue until the end of the scene.
func (s *scene) consume(c *client.Conn, queue string, h client.Handler, opts ...client.ConsumeOption) *client.Consumer {
	s.t.Helper()
	k, err := c.Consume(s.ctx, queue, h, opts...)
	require.NoError(s.t, err)
	s.endWith(c, k)
	return k
}

// endWith stops a consumer at the end of the scene, and waits for its handlers.
func (s *scene) endWith(c *client.Conn, k *client.Consumer) {
	s.t.Cleanup(func() {
		if err := c.Close(); err != nil {
			s.t.Logf("close: %v", err)
		}
		<-k.Done()
	})
}

func (s *scene) createQueue(name string, settings client.QueueSettings) {
	s.t.Helper()
	require.NoError(s.t, s.admin.CreateQueue(s.ctx, name, settings))
}

// queue returns the cluster's status of a queue.
func (s *scene) queue(name string) client.QueueInfo {
	s.t.Helper()
	q, err := s.admin.Queue(s.ctx, name)
	require.NoError(s.t, err)
	return q
}

// left returns the number of messages in a queue, in any state.
func left(q client.QueueInfo) uint64 { return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked }

// awaitEmpty waits until a queue holds no message.
func (s *scene) awaitEmpty(name string) {
	s.t.Helper()
	s.await(func() bool { return left(s.queue(name)) == 0 }, name+" to be empty")
}

// begins starts to count failovers. It is called when the work begins.
func (s *scene) begins() { s.killed = s.killer.toll().kills }

// failovers returns how many leaders were killed and replaced since begins.
func (s *scene) failovers() int { return max(0, s.killer.toll().failovers-s.killed) }

// deaths returns how many leaders have died since the stage began.
func (s *scene) deaths() int { return s.killer.toll().deaths }

// work yields 0, 1, 2 and so on, at a rate per second, until enough leaders have
// died and the scene has met its other conditions.
func (s *scene) work(perSecond float64, enough func() bool) iter.Seq[int] {
	return func(yield func(int) bool) {
		pace := rate.NewLimiter(rate.Limit(perSecond), 1)
		for i := 0; s.failovers() < killsWanted || !enough(); i++ {
			if err := pace.Wait(s.ctx); err != nil {
				s.t.Errorf("after %d failovers and %d steps there was not enough to see: %v", s.failovers(), i, err)
				return
			}
			if s.t.Failed() || !yield(i) {
				return
			}
		}
	}
}

// finished logs the events of a scene.
func (s *scene) finished(what string, args ...any) {
	s.t.Helper()
	require.GreaterOrEqual(s.t, s.failovers(), killsWanted, "leaders that died meanwhile")
	s.t.Logf("%d failovers: "+what, append([]any{s.failovers()}, args...)...)
}

// look browses the queues until two results in a row are equal. Then the result
// shows all queues at one moment.
func (s *scene) look(queues ...string) map[string][]client.BrowsedMessage {
	s.t.Helper()
	for before := ""; ; {
		seen, now := map[string][]client.BrowsedMessage{}, ""
		for _, queue := range queues {
			now += "/" + queue
			for m, err := range s.admin.BrowseMessages(s.ctx, queue, client.Filter{}) {
				require.NoError(s.t, err)
				require.NoError(s.t, m.Err)
				seen[queue] = append(seen[queue], m)
				now += " " + m.ID.String()
			}
		}
		if before == now {
			return seen
		}
		before = now
	}
}

// few returns the first problems: the remaining ones are mostly their consequences.
func few(wrong []string) []string { return wrong[:min(len(wrong), 10)] }

// texts returns the bodies of messages.
func texts(ms []client.BrowsedMessage) []string {
	var found []string
	for _, m := range ms {
		found = append(found, string(m.Message.Body))
	}
	return found
}
