package broker

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

func acceptsLarge(o *Options) { o.MessageMax = api.MaxMessageBytesV4 }

// newLargeStage returns a stage with the queue q. It checks in the end that all memory was given back.
func newLargeStage(t *testing.T, v command.Version, change ...func(*Options)) *takeStage {
	s := &takeStage{stage: newStage(t, v, append([]func(*Options){acceptsLarge, smallBudget}, change...)...)}
	s.near, s.far = s.dial(s.a), s.dial(s.b)
	require.NoError(t, s.near.CreateQueue(t.Context(), "q", client.QueueSettings{}))
	t.Cleanup(func() {
		synctest.Wait()
		for _, b := range []*Broker{s.a, s.b} {
			require.Zero(t, b.o.Budget.LargeIn.Used())
			require.Zero(t, b.o.Budget.LargeOut.Used())
			require.Zero(t, b.o.Budget.LargeReads.Used())
			require.Zero(t, b.o.Budget.Deliveries.Used())
		}
	})
	return s
}

func messageOfSize(size int) client.Message {
	body := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(size)}).Read(body) // it never fails
	return client.Message{Body: body}
}

func (s *takeStage) publishAt(c *client.Conn, queue string, m client.Message) {
	s.t.Helper()
	_, err := c.Publish(s.t.Context(), queue, m)
	require.NoError(s.t, err)
}

func (s *takeStage) takeSame(c *client.Conn, queue string, want client.Message) client.Taken {
	s.t.Helper()
	taken, err := c.Take(s.t.Context(), queue, client.TakeOptions{Wait: time.Second, Lease: time.Hour})
	require.NoError(s.t, err)
	require.True(s.t, len(taken) == 1 && bytes.Equal(want.Body, taken[0].Body), "the message from %s", queue)
	return taken[0]
}

func TestTheLargestMessagePassesAFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newLargeStage(t, command.VersionServed), messageOfSize(api.MaxMessageBytesV4)
		s.publishAt(s.far, "q", m)
		s.takeSame(s.far, "q", m)
	})
}

func TestNodeDeliversMessagesThatItWouldNotAccept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newLargeStage(t, command.VersionServed, func(o *Options) {
			if o.Node == "b" {
				o.MessageMax = 1 << 10
			}
		}), messageOfSize(3<<20)
		_, err := s.far.Publish(t.Context(), "q", m)
		require.ErrorContains(t, err, "--message-max")
		_, err = s.far.Request(t.Context(), "q", m)
		require.ErrorContains(t, err, "--message-max")
		s.publishAt(s.near, "q", m)
		s.takeSame(s.far, "q", m)
	})
}

func TestLargeMessageGoesEveryWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newLargeStage(t, command.VersionServed), t.Context()
		m, edited := messageOfSize(3<<20), messageOfSize(3<<20+1)
		require.NoError(t, s.near.CreateTopic(ctx, "t", client.TopicSettings{}))
		require.NoError(t, s.near.Subscribe(ctx, client.Subscription{Topic: "t", Queue: "sub"}))
		s.declare("first", client.QueueSettings{}, routeTo("q"))
		s.publishAt(s.far, "t", m)

		tx := s.far.NewTx()
		tx.Settle(s.takeSame(s.far, "sub", m).Handle.Ack())
		tx.Route(client.Route{Keys: []string{"first"}, Message: m})
		_, err := tx.Commit(ctx)
		require.NoError(t, err)

		require.NoError(t, s.settle(s.near, s.takeSame(s.near, "first", m).Handle.Reject("bad")))
		letter := s.takeSame(s.far, "q", m)
		require.Contains(t, letter.Header.Get("x-death"), "first")
		require.NoError(t, s.settle(s.far, letter.Handle.Reject("bad")))

		for dead, err := range s.far.BrowseMessages(ctx, "q.dlq", client.Filter{}) {
			require.NoError(t, err)
			require.True(t, bytes.Equal(m.Body, dead.Message.Body))
			_, err = s.far.EditMessage(ctx, "q.dlq", dead.MessageRef, edited)
			require.NoError(t, err)
		}
		_, err = s.far.Redrive(ctx, client.RedriveOptions{From: "q.dlq"})
		require.NoError(t, err)
		s.takeSame(s.far, "q", edited)

		_, err = s.near.Consume(ctx, "q", func(ctx context.Context, d *client.Delivery) error {
			require.ErrorIs(t, d.Reply(ctx, m), client.ErrTooLarge)
			return d.Reply(ctx, client.Message{Body: d.Body[len(d.Body)-8:]})
		})
		require.NoError(t, err)
		response, err := s.far.Request(ctx, "q", m)
		require.NoError(t, err)
		require.Equal(t, m.Body[len(m.Body)-8:], response.Body)
	})
}

func TestBatchWithLargeMessagesKeepsItsOrderForBrowsingAndALimitedConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLargeStage(t, command.VersionServed)
		var batch []client.Message
		var want []string
		for _, size := range []int{1, 5 << 20, 4 << 20, 2, 1<<20 + 1, 3} {
			m := messageOfSize(size)
			batch, want = append(batch, m), append(want, string(m.Body))
		}
		_, err := s.far.PublishBatch(t.Context(), "q", batch)
		require.NoError(t, err)
		require.True(t, slices.Equal(want, s.contents("q")))

		got := make(chan string, len(want))
		_, err = s.far.Consume(t.Context(), "q", func(_ context.Context, d *client.Delivery) error {
			got <- string(d.Body)
			return nil
		}, client.WithoutAcks(), client.WithLimit(5))
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		require.Equal(t, 5, len(got))
		for _, body := range want[:5] {
			require.True(t, body == <-got)
		}
	})
}

func TestReleasedClientGetsTheSmallMessagesBehindLargeOnes(t *testing.T) {
	for _, noAck := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, first := newLargeStage(t, command.VersionServed), messageOfSize(1<<20+1) // it would fit into the frame
			for _, m := range []client.Message{first, messageOfSize(9 << 20), {Body: []byte("small")}} {
				s.publishAt(s.near, "q", m)
			}
			ok := connectTo(t, s.b).hello()
			require.Equal(t, []uint32{2 << 20, 1 << 20}, []uint32{ok.FrameMax, ok.MessageMax})
			old := attached(t, s.b, 1)
			old.wantCode(old.publish("q", string(first.Body)), api.CodeTooLarge)
			var page transport.BrowseReply
			old.ask(transport.Query{Kind: transport.QueryBrowse, Body: transport.BrowseQuery{Queue: "q", Bodies: true}.AppendTo(nil)}, &page)
			require.Zero(t, len(page.Messages[0].Record))

			old.ok(transport.OpConsume, transport.Consume{OpHeader: old.header(), Consumer: 1, Queue: "q", NoAck: noAck})
			require.Equal(t, "small", bodyOf(t, old.delivery()))
			time.Sleep(time.Second)
			if noAck {
				require.Equal(t, 2, countOf(t, s.b.metrics.unsent))
				return
			}
			require.Contains(t, s.reasons("q")[api.ExplainTooLarge], "2 messages cannot be delivered: the client test (connection b")
			old.close()
			time.Sleep(31 * time.Second)
			require.Zero(t, s.takeSame(s.far, "q", first).Failures)
		})
	}
}

func TestReleasedClientGetsADeadLetterOfOneMiB(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newLargeStage(t, command.VersionServed), messageOfSize(api.MaxMessageBytes)
		s.declare("first", client.QueueSettings{}, routeTo("q"))
		s.publishAt(s.near, "first", m)
		require.NoError(t, s.settle(s.near, s.takeSame(s.near, "first", m).Handle.Reject("bad")))
		old := attached(t, s.b, 1)
		old.consume("q", 1)
		require.True(t, string(m.Body) == bodyOf(t, old.delivery()))
	})
}

func attachedForLarge(t *testing.T, b *Broker) *testClient {
	c := connectTo(t, b)
	c.send(transport.OpHello, transport.Hello{VersionMin: 1, VersionMax: 1, FrameMax: transport.LargeFrameMax})
	c.ok(transport.OpOpen, transport.Open{Session: sessionID(1)})
	c.attach(1, 1)
	return c
}

func TestLargeCommitIsToldToWaitWhileItsNodeCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newLeading(t, "a")
		c := attachedForLarge(t, startBroker(t, "a", g, nil, acceptsLarge, func(o *Options) { o.Heartbeat = time.Minute }))
		g.hold()
		defer g.release(nil)
		time.Sleep(staleState + time.Second)
		g.mu.Lock()
		g.lag = 1
		g.mu.Unlock()
		body := strings.Repeat("x", api.MaxMessageBytes)
		require.Equal(t, api.CauseLag, c.wantCode(c.commit(nil, "q", body, body), api.CodeBusy).Cause)
		// The same holds for every feature of a later machine version.
		consume := transport.Consume{OpHeader: c.header(), Queue: "q", Priority: 1}
		require.Equal(t, api.CauseLag, c.wantCode(c.send(transport.OpConsume, consume), api.CodeBusy).Cause)
	})
}

func TestOnlyALargeMessageAllowsALargeOperation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := attachedForLarge(t, newLargeStage(t, command.VersionServed).b)
		c.result(c.publish("q", strings.Repeat("x", 3<<20))) // it must not count for the next operation

		to := routed.Address{Keys: slices.Repeat([]string{strings.Repeat("k", 250)}, 12)}
		one, err := record.Append(to.AppendTo(nil), &record.Message{})
		require.NoError(t, err)
		route := transport.Route{OpHeader: c.header(), Count: api.MaxItems, Records: bytes.Repeat(wire.AppendBytes(nil, one), api.MaxItems)}
		r := c.wantCode(c.send(transport.OpRoute, route), api.CodeTooLarge)
		require.Contains(t, r.Detail, "belong to no large message")
	})
}

// commitCopies commits a message n times to the queue q.
func commitCopies(ctx context.Context, c *client.Conn, m client.Message, n int) error {
	tx := c.NewTx()
	for range n {
		tx.Publish("q", m)
	}
	_, err := tx.Commit(ctx)
	return err
}

func TestLargeCommitPassesAFollowerOnceTheVersionHasRisen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newLargeStage(t, command.VersionServed), messageOfSize(400_000)
		err := commitCopies(t.Context(), s.far, m, 3)
		require.ErrorIs(t, err, client.ErrTooLarge)
		require.ErrorContains(t, err, "needs machine version 11")
		require.Equal(t, 1, strings.Count(err.Error(), "too large"), err)

		s.g.raise(command.VersionLargeCommits)
		old := attached(t, s.b, 1)
		old.consume("q", 1)
		for _, n := range []int{3, 15} { // the second has an oversized frame
			require.NoError(t, commitCopies(t.Context(), s.far, m, n))
			for range n {
				require.True(t, string(m.Body) == bodyOf(t, old.delivery()), "a client without large messages gets them")
			}
		}
	})
}

func TestLargeCommitHasTheLimitAndTheMemoryOfALargeMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newLargeStage(t, command.VersionLargeCommits, func(o *Options) { o.MessageMax = 4 << 20 }), messageOfSize(1<<20)
		require.ErrorContains(t, commitCopies(t.Context(), s.far, m, 5), "--message-max")
		c, half := attachedForLarge(t, s.b), strings.Repeat("x", 2<<20+1)
		require.Contains(t, c.wantCode(c.commit(nil, "q", half, half), api.CodeTooLarge).Detail, "--message-max")

		pool := &s.b.o.Budget.LargeIn
		others, done := usedUp(pool), make(chan error, 1)
		go func() { done <- commitCopies(t.Context(), s.far, m, 4) }()
		time.Sleep(time.Second)
		require.Equal(t, 1, pool.Waiting())
		others.Close()
		require.NoError(t, <-done)
		require.Len(t, s.contents("q"), 4)
	})
}

func TestMemoryQueueNamesItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t)
		s.edit(func(l *layout.Layout) { l.Shards[web].Durability = api.DurabilityMemory })
		s.groups[web].raise(command.VersionLargeCommits)
		acceptsLarge(&s.nodes["b"].o)
		c := connectTo(t, s.nodes["b"].Broker)
		c.send(transport.OpHello, transport.Hello{VersionMin: 1, VersionMax: 1, FrameMax: transport.LargeFrameMax, Routes: true})
		c.ok(transport.OpOpen, transport.Open{Group: web, Session: sessionID(1)})
		c.ok(transport.OpAttach, transport.Attach{Group: web, Handle: 1, Session: sessionID(1), Epoch: 1})
		r := c.wantCode(c.publish("web.q", strings.Repeat("x", 1<<20+1)), api.CodeTooLarge)
		require.Contains(t, r.Detail, "a memory queue takes at most 1 MiB")
		r = c.wantCode(c.commit(nil, "web.q", strings.Repeat("x", 1<<20), "x"), api.CodeTooLarge)
		require.Contains(t, r.Detail, "a memory queue takes at most 1 MiB")
	})
}

func TestLargeMessagesWaitForTheirOwnMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, medium := newLargeStage(t, command.VersionServed), messageOfSize(1<<20)
		s.declare("other", client.QueueSettings{}, client.QueueOptions{})
		var arrived atomic.Bool
		_, err := s.dial(s.b).Consume(t.Context(), "q", func(context.Context, *client.Delivery) error {
			arrived.Store(true)
			return nil
		})
		require.NoError(t, err)
		pools := s.b.o.Budget
		in, out := usedUp(&pools.LargeIn), usedUp(&pools.LargeOut)
		require.NoError(t, s.dial(s.b).PublishAsync(t.Context(), "q", messageOfSize(3<<20), nil))
		othersGoOn := func() {
			time.Sleep(time.Second)
			s.publishAt(s.far, "other", medium)
			s.takeSame(s.far, "other", medium)
			require.False(t, arrived.Load())
		}
		othersGoOn()
		require.Equal(t, 1, pools.LargeIn.Waiting())
		time.Sleep(commitTime / 2)
		in.Close()
		synctest.Wait()
		require.InDelta(t, 3<<20, pools.LargeIn.Used(), 1000, "until the answer")
		othersGoOn()
		require.Equal(t, 1, pools.LargeOut.Waiting())
		out.Close()
		time.Sleep(time.Second)
		require.True(t, arrived.Load())
	})
}

// dialAsDoor returns a connection like the one that the HTTP requests of a caller share.
func dialAsDoor(t *testing.T, b *Broker) *client.Conn { return dialAs(t, b, ProtocolHTTP) }

func dialAs(t *testing.T, b *Broker, protocol Protocol) *client.Conn {
	c, err := client.Dial(t.Context(), "ferry://node:7700", client.WithFollowLeader(false), client.WithoutRetryBusy(),
		client.WithDialer(func(context.Context, string) (net.Conn, error) {
			ours, theirs := transport.Pipe()
			go b.ServeAs(theirs, access.Principal{User: access.AdminUser}, protocol, "127.0.0.1:1", AMQPClient{})
			return ours, nil
		}))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

func TestLargeMessagesWithoutMemoryHoldUpNoOtherRequestOfADoor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newLargeStage(t, command.VersionServed), t.Context()
		protocol, large, small := dialAsDoor(t, s.b), messageOfSize(3<<20), messageOfSize(1)
		s.declare("other", client.QueueSettings{}, client.QueueOptions{})
		s.publishAt(protocol, "q", large)
		others := usedUp(&s.b.o.Budget.LargeOut)
		var waiting sync.WaitGroup
		var refusal error
		waiting.Go(func() { _, refusal = protocol.Take(ctx, "q", client.TakeOptions{}) })
		for range 2 * s.b.o.QueriesMax {
			waiting.Go(func() {
				for range protocol.BrowseMessages(ctx, "q", client.Filter{}) {
				}
			})
		}
		time.Sleep(time.Second)
		began := time.Now()
		s.publishAt(protocol, "other", small)
		s.takeSame(protocol, "other", small)
		require.Less(t, time.Since(began), time.Second)
		waiting.Wait()
		require.ErrorIs(t, refusal, client.ErrBusy)

		s.publishAt(protocol, "q", small)
		time.AfterFunc(time.Second, others.Close)
		taken, err := protocol.Take(ctx, "q", client.TakeOptions{Max: 2})
		require.NoError(t, err)
		require.True(t, len(taken) == 2 && bytes.Equal(large.Body, taken[0].Body) && bytes.Equal(small.Body, taken[1].Body))
		require.Zero(t, taken[0].Failures)
	})
}

func TestNodeReservesMemoryBeforeItReadsALargeMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx, m := newLargeStage(t, command.VersionServed), t.Context(), messageOfSize(3<<20)
		s.declare("jobs", client.QueueSettings{}, client.QueueOptions{Unique: true})
		s.declare("first", client.QueueSettings{}, client.QueueOptions{DeadLetterTarget: "jobs"})
		waits := func(name string, reader *Broker, read func()) {
			began := time.Now()
			time.AfterFunc(time.Second/2, usedUp(&reader.o.Budget.LargeReads).Close)
			read()
			require.GreaterOrEqual(t, time.Since(began), time.Second/2, name)
		}
		for c, node := range map[*client.Conn]*Broker{s.near: s.a, s.far: s.b} {
			s.publishAt(c, "q", m)
			require.NoError(t, s.settle(c, s.takeSame(c, "q", m).Handle.Reject("bad")))
			waits("edit", s.a, func() {
				_, err := c.EditMessage(ctx, "q.dlq", browseAll(t, s.near, "q.dlq", client.Filter{})[0].MessageRef, m)
				require.NoError(t, err)
			})
			waits("move", node, func() {
				_, err := c.Redrive(ctx, client.RedriveOptions{From: "q.dlq", To: "jobs"})
				require.NoError(t, err)
			})
			s.takeSame(c, "jobs", m)
		}
		s.publishAt(s.near, "first", m)
		taken := s.takeSame(s.near, "first", m)
		waits("browse of another node", s.a, func() {
			for _, err := range s.far.BrowseMessages(ctx, "first", client.Filter{}) {
				require.NoError(t, err)
			}
		})
		waits("record for another node", s.a, func() {
			x := transport.PeerDelivery{RecordBytes: 3 << 20, Delivery: transport.Delivery{Index: taken.ID.Index}}
			q := transport.PeerEvents{Deliveries: []transport.PeerDelivery{x}}
			record, err := s.b.o.Peers.Request(ctx, "a", dispatch.RequestRecord, q.AppendTo(nil))
			require.NoError(t, err)
			require.True(t, bytes.HasSuffix(record, m.Body))
		})

		others := usedUp(&s.a.o.Budget.LargeReads)
		require.NoError(t, s.settle(s.near, taken.Handle.Reject("bad")))
		time.Sleep(7 * time.Second) // the first wait has failed
		require.Equal(t, 1, len(s.contents("first.dlq")))
		others.Close()
		s.takeSame(s.near, "jobs", m)
	})
}

func TestForwardedMoveDoesNotHoldUpItsLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newLargeStage(t, command.VersionServed), messageOfSize(3<<20)
		s.declare("jobs", client.QueueSettings{}, client.QueueOptions{Unique: true})
		m.DedupID = "job"
		s.publishAt(s.near, "q", m)
		ref := browseAll(t, s.near, "q", client.Filter{})[0].MessageRef
		defer usedUp(&s.a.o.Budget.LargeReads).Close()
		began := time.Now()

		withoutIDs := &command.Amend{Queue: "q", Action: api.AmendMove, To: "jobs", Items: []api.AmendItem{{Place: ref.Place, Index: ref.ID.Index}}}
		require.Nil(t, s.a.shards.main.prepareAmend(withoutIDs))
		require.Empty(t, withoutIDs.DedupIDs, "so the state machine answers busy")

		errs, err := s.far.MoveMessages(t.Context(), "q", client.Move{To: "jobs"}, ref)
		require.NoError(t, errors.Join(append(errs, err)...))
		require.Less(t, time.Since(began), time.Second)
		again, err := s.near.Publish(t.Context(), "jobs", client.Message{DedupID: "job"})
		require.NoError(t, err)
		require.True(t, again.Duplicate)
	})
}

func TestClientThatStallsInALargeFrameIsEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLargeStage(t, command.VersionServed)
		frame := transport.AppendFrame(nil, transport.Frame{Op: transport.OpPublish, Stream: 9, Payload: make([]byte, 7<<20)})
		_, err := attachedForLarge(t, s.b).c.NetConn().Write(frame[:1<<20])
		require.NoError(t, err)
		synctest.Wait()
		began := time.Now()
		s.publishAt(s.far, "q", messageOfSize(3<<20))
		require.Less(t, time.Since(began), 2*time.Second)
		require.EqualValues(t, 1, s.b.o.Budget.LargeIn.Evictions())
	})
}

func TestMessageThatWaitsForMemoryNeitherFailsNorIsLost(t *testing.T) {
	for name, option := range map[string]client.ConsumeOption{"lease": client.WithLease(3 * time.Second), "no acks": client.WithoutAcks()} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, failures := newLargeStage(t, command.VersionServed), make(chan int, 100)
				s.declare("other", client.QueueSettings{}, client.QueueOptions{})
				_, err := s.far.Consume(t.Context(), "q", func(_ context.Context, d *client.Delivery) error {
					failures <- d.Failures
					return nil
				}, option)
				require.NoError(t, err)
				time.AfterFunc(2*time.Minute, usedUp(&s.b.o.Budget.LargeOut).Close)
				s.publishAt(s.near, "q", messageOfSize(3<<20))
				require.NoError(t, s.far.PublishAsync(t.Context(), "other", messageOfSize(1), nil)) // its answer waits too
				time.Sleep(10 * time.Second)
				if name == "lease" {
					require.Contains(t, s.reasons("q")[api.ExplainSendMemory], "large_out of node b had no room")
				}
				time.Sleep(3 * time.Minute)
				require.Len(t, failures, 1)
				require.Zero(t, <-failures)
				require.Zero(t, len(s.contents("q.dlq")))
			})
		})
	}
}

func TestAWaitForMemoryHasItsOwnReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLargeStage(t, command.VersionCurrent)
		_, err := s.far.Consume(t.Context(), "q", func(context.Context, *client.Delivery) error { return nil }, client.WithLease(3*time.Second))
		require.NoError(t, err)
		defer usedUp(&s.b.o.Budget.LargeOut).Close()
		s.publishAt(s.near, "q", messageOfSize(3<<20))
		time.Sleep(10 * time.Second)
		require.Len(t, s.reasons("q"), 1)
		require.Contains(t, s.reasons("q")[api.ExplainSendMemory], "large_out of node b had no room")
	})
}

func TestLargeBroadcastWithoutAcksCrossesALinkOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx, m := newLargeStage(t, command.VersionServed), t.Context(), messageOfSize(3<<20)
		s.b.o.Peers.(*fakePeers).announceNoRepeats() // this works with the last release too
		require.NoError(t, s.near.CreateTopic(ctx, "t", client.TopicSettings{}))
		var intact atomic.Int32
		for _, queue := range []string{"x", "y", "z"} {
			require.NoError(t, s.near.Subscribe(ctx, client.Subscription{Topic: "t", Queue: queue}))
			_, err := s.dial(s.b).Consume(ctx, queue, func(_ context.Context, d *client.Delivery) error {
				if bytes.Equal(m.Body, d.Body) {
					intact.Add(1)
				}
				return nil
			}, client.WithoutAcks())
			require.NoError(t, err)
		}
		link := s.a.o.Peers.(*fakePeers)
		link.record()
		s.publishAt(s.near, "t", m)
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 3, intact.Load())
		require.InDelta(t, len(m.Body), relayedBytes(s), 1000)
	})
}

// slowLink carries 128 KiB a second in each direction.
type slowLink struct{ net.Conn }

const slowStep = 16 << 10

func (slowLink) pause(n int) { time.Sleep(time.Duration(n) * time.Second / (128 << 10)) }

func (l slowLink) Read(b []byte) (int, error) {
	n, err := l.Conn.Read(b[:min(len(b), slowStep)])
	l.pause(n)
	return n, err
}

func TestLargeMessagePassesASlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newLeading(t, "a")
		b, m := startBroker(t, "a", g, nil, acceptsLarge), messageOfSize(6<<20)
		var dials atomic.Int32
		c, err := client.Dial(t.Context(), "ferry://a:7700", client.WithFollowLeader(false), client.WithRequestTimeout(time.Minute),
			client.WithDialer(func(context.Context, string) (net.Conn, error) {
				dials.Add(1)
				ours, theirs := net.Pipe()
				go func() {
					if preface, err := transport.ReadPreface(theirs); err == nil {
						b.Serve(slowLink{theirs}, preface)
					}
				}()
				return slowLink{ours}, nil
			}))
		require.NoError(t, err)
		defer c.Close()
		require.NoError(t, c.CreateQueue(t.Context(), "q", client.QueueSettings{}))
		s := &takeStage{stage: &stage{t: t}}
		s.publishAt(c, "q", m)
		s.takeSame(c, "q", m)
		require.EqualValues(t, 1, dials.Load())
	})
}
