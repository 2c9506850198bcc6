package dispatch

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// distantGroup commits an entry after a round trip over a link of limited bandwidth. It applies nothing.
type distantGroup struct {
	*memoryGroup
	roundTrip, perByte time.Duration

	mu             sync.Mutex
	free           time.Time // when the link has sent everything
	inFlight, most int       // entries
}

func (g *distantGroup) Propose(commands []byte, count int) func() (fsm.Applied, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inFlight++
	g.most = max(g.most, g.inFlight)
	g.free = time.Now().Add(max(0, time.Until(g.free)) + time.Duration(len(commands))*g.perByte)
	committed := time.After(time.Until(g.free) + g.roundTrip)
	return func() (fsm.Applied, error) {
		<-committed
		g.mu.Lock()
		defer g.mu.Unlock()
		g.inFlight--
		return fsm.Applied{Results: make([]fsm.Result, count)}, nil
	}
}

func TestMoreEntriesAreInFlightOnlyWhileTheyDelayNobody(t *testing.T) {
	const size, ms = 60 << 10, time.Millisecond // each command is an entry
	for name, tc := range map[string]struct {
		roundTrip, perByte time.Duration
		queueBytes, want   int
	}{
		"distant followers": {20 * ms, 1, 8 << 20, windowEntries},
		"little memory":     {20 * ms, 1, 12 * size, 5},
		"limited bandwidth": {ms, 20, 8 << 20, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newTestNode(t)
				n.o.SubmitQueueBytes = tc.queueBytes
				g := &distantGroup{memoryGroup: newMemoryGroup(0), roundTrip: tc.roundTrip, perByte: tc.perByte}
				d := n.Open(g, GroupOptions{Alarms: func() Alarms { return 0 }, RouteChanged: func() {}})
				d.SetLeader(transport.GroupInfo{Leader: "a", Term: 1}, true)
				send := func(session byte, count, bytes int) results {
					answers := make(results, count)
					d.mu.Lock()
					defer d.mu.Unlock()
					for range count {
						var o op
						o.Receiver, o.Kind = answers, command.KindPublish
						d.queue.add(flowKey{session: api.SessionID{session}}, o, func(b []byte) []byte { return append(b, make([]byte, bytes)...) })
					}
					d.signal()
					return answers
				}
				<-send(1, 1, 10)
				bulk := send(2, 150, size)
				for range 100 {
					<-bulk
				}
				synctest.Wait()
				g.mu.Lock()
				most := g.most
				g.mu.Unlock()
				require.Equal(t, tc.want, most)

				began := time.Now()
				<-send(1, 1, 10)
				require.LessOrEqual(t, time.Since(began), tc.roundTrip*21/20+2*size*tc.perByte, "wait of a small client")
			})
		})
	}
}

func TestWindowFollowsTheCommitTime(t *testing.T) {
	const limit, ms = 1 << 20, time.Millisecond
	var w window
	run := func(p proposal, took, write time.Duration) int {
		for range 50 {
			w.done(p, took, write, limit)
		}
		return w.bytes
	}
	idle, bulk := proposal{alone: true}, proposal{batch: &batch{commands: make([]byte, 128<<10)}}
	require.Zero(t, run(idle, ms, ms))
	require.Zero(t, run(bulk, 20*ms, 10*ms), "the disk's bandwidth is the limit")
	run(idle, 10*ms, 10*ms)
	require.Equal(t, limit, run(bulk, 20*ms, 10*ms), "every fsync has become slow")
	require.Zero(t, run(bulk, 50*ms, 10*ms), "the CPU is the limit")

	require.Equal(t, limit, run(bulk, 30*ms, 10*ms), "only bulk publishers wait longer")
	small := proposal{batch: &batch{ops: []op{{Request: Request{Kind: command.KindPublish}, bytes: 100}}}}
	run(small, 30*ms, 10*ms)
	require.Zero(t, run(bulk, 30*ms, 10*ms), "a small publisher would wait longer")
	bulk.since += int64(windowStrict)
	require.Equal(t, limit, run(bulk, 30*ms, 10*ms), "it has stopped")
}
