package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// watching is a leader and a follower with the empty queue q.
type watching struct {
	*pair
	t         *testing.T
	publisher *testClient
	node      *Broker // to which the watchers connect
}

// onBothNodes runs a test with watchers at the leader, and again with watchers at a follower.
func onBothNodes(t *testing.T, test func(t *testing.T, w *watching)) {
	for _, name := range []string{"leader", "follower"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPair(t)
				w := &watching{pair: p, t: t, publisher: attached(t, p.a, 1), node: p.a}
				w.publisher.create("q")
				if name == "follower" {
					w.node = p.b
				}
				test(t, w)
			})
		})
	}
}

// sentWatch is a Watch that a client has sent.
type sentWatch struct {
	c      *testClient
	stream uint32
}

func (w *watching) client() *testClient {
	c := connectTo(w.t, w.node)
	c.hello()
	return c
}

func (c *testClient) watch(queue string, want uint32, wait time.Duration) sentWatch {
	defer synctest.Wait()
	return sentWatch{c, c.send(transport.OpWatch, transport.Watch{Queue: queue, Want: want, WaitMs: uint32(wait.Milliseconds())})}
}

func (w sentWatch) isAnswer(f transport.Frame) bool { return f.Stream == w.stream }

// answered reports whether the answer has arrived, without letting time pass.
func (w sentWatch) answered() bool {
	synctest.Wait()
	pong := w.c.send(transport.OpPing, nil)
	w.c.next("a pong", func(f transport.Frame) bool { return f.Stream == pong })
	return slices.ContainsFunc(w.c.early, w.isAnswer)
}

func (w sentWatch) reply() (r transport.WatchReply) {
	w.c.t.Helper()
	f := w.c.next("the answer to a watch", w.isAnswer)
	require.Equal(w.c.t, transport.OpQueryReply, f.Op, "%q", f.Payload)
	var reply transport.QueryReply
	require.NoError(w.c.t, reply.Decode(f.Payload))
	require.NoError(w.c.t, transport.Unmarshal(reply.Body, &r))
	return r
}

func (w sentWatch) refusal() api.Code {
	w.c.t.Helper()
	var e transport.Error
	require.NoError(w.c.t, e.Decode(w.c.next("the refusal of a watch", w.isAnswer).Payload))
	return e.Code
}

func (w *watching) publish(n int) {
	w.publisher.wantCode(w.publisher.publish("q", slices.Repeat([]string{"m"}, n)...), api.CodeOK)
}

func TestWatchEndsEmptyAndWritesNoEntry(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		c, began := w.client(), time.Now()
		before, _ := w.g.counted()
		require.Zero(t, c.watch("q", 1, 0).reply())
		require.Zero(t, c.watch("q", 1, 2*time.Second).reply())
		require.Equal(t, 2*time.Second, time.Since(began))
		after, _ := w.g.counted()
		require.Equal(t, before, after)
	})
}

func TestLeaderWakesTheOldestWatchesAndNoMoreThanThereAreMessages(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		var all []sentWatch
		for _, want := range []uint32{1, 3, 5, 1} {
			all = append(all, w.client().watch("q", want, time.Minute))
		}
		began := time.Now()
		w.publish(1)
		require.Equal(t, transport.WatchReply{Messages: 1}, all[0].reply())
		require.False(t, all[1].answered())
		w.publish(5) // the first message is still there, but promised
		require.Equal(t, transport.WatchReply{Messages: 3}, all[1].reply())
		require.Equal(t, transport.WatchReply{Messages: 2}, all[2].reply())
		require.False(t, all[3].answered())
		w.publish(10)
		require.Equal(t, transport.WatchReply{Messages: 1}, all[3].reply())
		require.Zero(t, time.Since(began))
	})
}

func TestNextWatchIsWokenIfAClientTakesNothing(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		first, second := w.client().watch("q", 1, time.Minute), w.client().watch("q", 1, time.Minute)
		began := time.Now()
		w.publish(1)
		require.EqualValues(t, 1, first.reply().Messages)
		require.EqualValues(t, 1, w.client().watch("q", 1, 0).reply().Messages, "a watch without a wait ignores promises")
		require.EqualValues(t, 1, second.reply().Messages)
		require.Equal(t, 100*time.Millisecond, time.Since(began))
	})
}

func TestWatchWaitsForAPausedQueueAndEndsWithIt(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		p, c := w.publisher, w.client()
		p.ok(transport.OpQueuePause, transport.QueuePause{OpHeader: p.header(), Queue: "q", Paused: true})
		w.publish(1)
		paused := c.watch("q", 1, time.Minute)
		time.Sleep(time.Second)
		require.False(t, paused.answered())
		p.ok(transport.OpQueuePause, transport.QueuePause{OpHeader: p.header(), Queue: "q"})
		require.EqualValues(t, 1, paused.reply().Messages)

		letters, began := c.watch("q.dlq", 1, time.Minute), time.Now()
		p.ok(transport.OpQueueDelete, transport.QueueDelete{OpHeader: p.header(), Queue: "q"})
		require.True(t, letters.reply().Gone)
		require.True(t, c.watch("q", 1, time.Minute).reply().Gone)
		require.True(t, c.watch("q", 1, 0).reply().Gone)
		require.Zero(t, time.Since(began))
	})
}

func TestEndedWatchIsNotWokenInsteadOfAnother(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		closed, withdrawn, replacing := w.client(), w.client(), w.client()
		closed.watch("q", 1, time.Minute)
		first, second := withdrawn.watch("q", 1, time.Minute), replacing.watch("q", 1, time.Minute)
		last := replacing.watch("q", 1, time.Minute)
		closed.close()
		require.Zero(t, withdrawn.watch("q", 0, 0).reply())
		require.Zero(t, first.reply())
		require.Zero(t, second.reply())
		synctest.Wait()
		began := time.Now()
		w.publish(1)
		require.EqualValues(t, 1, last.reply().Messages)
		require.Zero(t, time.Since(began))
	})
}

func TestDeposedLeaderDoesNotCallAQueueEmpty(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		waiting := w.client().watch("q", 1, time.Minute)
		w.g.mu.Lock()
		w.g.verify = transport.Errorf(api.CodeNotLeader, "deposed")
		w.g.mu.Unlock()
		require.Equal(t, api.CodeNoLeader, w.client().watch("q", 1, 0).refusal())
		w.a.LeaderChanged(0, transport.GroupInfo{Term: 2}, false)
		require.Equal(t, api.CodeNoLeader, waiting.refusal())
		require.Equal(t, api.CodeNoLeader, w.client().watch("q", 1, time.Minute).refusal())
	})
}

func TestWatchesEndOnBothSidesOfALostLink(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		far := connectTo(t, w.b)
		far.hello()
		lost := far.watch("q", 1, time.Minute)
		disconnect(w.pa, w.pb, w.a, w.b)
		require.Equal(t, api.CodeNoLeader, lost.refusal())
		next := w.client().watch("q", 1, time.Minute) // at the follower, it waits a moment for a leader
		connect(w.pa, w.pb, w.a, w.b)
		synctest.Wait()
		began := time.Now()
		w.publish(1)
		require.EqualValues(t, 1, next.reply().Messages)
		require.Zero(t, time.Since(began))
	})
}

func TestWatchesOfAConnectionAreLimitedAndLeaveRoomForQueries(t *testing.T) {
	onBothNodes(t, func(t *testing.T, w *watching) {
		c := w.client()
		for i := range api.MaxWatches / 2 {
			name := fmt.Sprint("q", i)
			h := w.publisher.header()
			h.AnsweredThrough = h.Number - 1
			w.publisher.ok(transport.OpQueueCreate, transport.QueueCreate{OpHeader: h, Queue: name})
			for _, queue := range []string{name, name + api.DeadLetterSuffix} {
				c.send(transport.OpWatch, transport.Watch{Queue: queue, Want: 1, WaitMs: 60_000})
			}
		}
		require.Equal(t, api.CodeBusy, c.watch("q", 1, time.Minute).refusal())
		var all limit.Uses
		w.node.NoteLimits(t.Context(), &all)
		require.True(t, all[limit.Watches].Reached())
		require.Contains(t, all[limit.Watches].Of, "connection "+w.node.o.Node+"/")
		c.ok(transport.OpQuery, transport.Query{Kind: transport.QueryQueue, Name: "q"})
		require.Zero(t, c.watch("q0", 0, 0).reply())
		require.Zero(t, c.watch("q", 1, time.Second).reply())
		require.Equal(t, api.CodeInvalid, c.watch(strings.Repeat("q", 201), 1, 0).refusal())
	})
}

func TestWatchFindsTheLeaderOfItsShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		watcher, _ := s.dial("c", "", true) // the node has no replica
		for group, queue := range []string{"q", "billing.q"} {
			c := s.session("a", "", uint32(group), 1)
			c.create(queue)
			w := watcher.watch(queue, 5, time.Minute)
			require.False(t, w.answered())
			c.wantCode(c.publish(queue, "m"), api.CodeOK)
			require.Equal(t, transport.WatchReply{Messages: 1}, w.reply())
		}
	})
}

func TestWatchEndsWithItsRight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("consume:q", "consume:r"))
		s.root.create("q")
		s.root.create("r")
		c := s.greet(s.b, "u")
		c.nextOp(transport.OpHelloOK)
		revoked, kept := c.watch("q", 1, time.Minute), c.watch("r", 1, time.Minute)
		s.users.User("u").Consume = []string{"r"}
		s.root.ok(transport.OpControl, s.change())
		require.Equal(t, api.CodeDenied, revoked.refusal())
		require.Len(t, s.audited("user=u", "op=watch", "outcome=denied"), 1)
		require.False(t, kept.answered())
	})
}

func TestWatchEndsWithItsUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("consume:q"))
		s.root.create("q")
		c := s.greet(s.b, "u")
		c.nextOp(transport.OpHelloOK)
		c.watch("q", 1, time.Minute)
		synctest.Wait()
		conns := s.b.conns.all()
		s.users.Remove("u")
		rules, err := access.Compile(99, s.users.Encode())
		require.NoError(t, err)
		endRevokedWatches(conns, rules) // as if before the connection is closed
		require.Len(t, s.audited("user=u", "op=watch", "outcome=denied"), 1)
	})
}
