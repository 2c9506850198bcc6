package client

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

var inMemory = QueueSettings{Durability: DurabilityMemory}

func (s *fakeShards) placements() int { return locked(s, func() int { return len(s.controls) }) }

func TestMemoryQueueIsPlacedAndThenCreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newFakeShards(t), t.Context()
		s.pending = 2
		conn := s.connect()
		defer conn.Close()
		succeed(t, conn.CreateQueue(ctx, "clicks", inMemory))
		succeed(t, conn.PublishAsync(ctx, "clicks", Message{Body: []byte("a")}, nil))
		succeed(t, conn.Flush(ctx))
		equal(t, "memory", s.shard(memory).bodies(), []string{"a"})
		if s.placements() != 3 || len(s.view().seen) != 0 {
			t.Errorf("%d placements, %d operations in main", s.placements(), len(s.view().seen))
		}

		s.setLeader("") // finding it again does not need main
		succeed(t, conn.CreateQueue(ctx, "clicks", inMemory))
		failWith(t, conn.CreateQueue(ctx, "clicks", QueueSettings{}), ErrOtherSettings)
		if got, err := conn.CreateQueueIfMissing(ctx, "clicks", QueueSettings{}); got != ExistedWithOtherSettings {
			t.Error(got, err)
		}
		failWith(t, conn.CreateQueue(ctx, "views", inMemory), ErrTimeout, "no leader")
	})
}

func TestNameChangesItsDurabilityOnlyWhileItIsUnused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newFakeShards(t), t.Context()
		conn := s.connect()
		defer conn.Close()
		succeed(t, conn.CreateQueue(ctx, "q", QueueSettings{}))
		failWith(t, conn.CreateQueue(ctx, "q", inMemory), ErrOtherSettings)
		for i, settings := range []QueueSettings{inMemory, inMemory, {}, inMemory} {
			succeed(t, conn.DeleteQueue(ctx, "q"))
			if i == 1 { // the cluster releases the name by itself
				s.change(false, func() { s.release("q") })
			}
			succeed(t, conn.CreateQueue(ctx, "q", settings))
			if r := publish(t, conn, "a"); (r.ID.Group == memory) != (settings == inMemory) {
				t.Errorf("queue %d is in group %d", i, r.ID.Group)
			}
		}

		s.assign("fast.>", memory)
		before := s.placements()
		failWith(t, conn.CreateQueue(ctx, "fast.q", QueueSettings{}), ErrOtherDurability)
		succeed(t, conn.CreateQueue(ctx, "fast.q", inMemory))
		if s.placements() != before {
			t.Error("a name that an operator has assigned was placed")
		}
	})
}

func TestAnUnknownDurabilityIsNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		failWith(t, conn.CreateQueue(t.Context(), "q", QueueSettings{Durability: 2}), ErrInvalid)
		if n := len(c.view().seen); n != 0 {
			t.Errorf("%d operations were sent", n)
		}
	})
}

func TestUpdateKeepsTheDurability(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newFakeShards(t), t.Context()
		creator, conn := s.connect(), s.connect()
		defer creator.Close()
		defer conn.Close()
		succeed(t, creator.CreateQueue(ctx, "clicks", inMemory))
		succeed(t, creator.CreateQueue(ctx, "orders", QueueSettings{}))
		succeed(t, conn.ChangeQueue(ctx, "clicks", QueueChange{Named: api.AllSettings})) // the zero value names no durability
		failWith(t, conn.ChangeQueue(ctx, "orders", QueueChange{Named: api.AllSettings, Settings: inMemory}), ErrOtherDurability, "is disk", "cannot be changed")
		info, err := conn.Queue(ctx, "clicks")
		succeed(t, err)
		if info.Durability != DurabilityMemory || info.Shard != api.MemoryShard {
			t.Errorf("%+v", info)
		}
		info.Settings.MaxMessages = 5
		succeed(t, conn.ChangeQueue(ctx, "clicks", QueueChange{Named: api.AllSettings, Settings: info.Settings}))
		m := s.shard(memory)
		equal(t, "applied", read(m.fakeCluster, func() []transport.Op { return m.ops }), []transport.Op{transport.OpQueueCreate, transport.OpQueueChange, transport.OpQueueChange})
	})
}

func TestSubscriptionIsInTheShardOfItsTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := withBilling(t)
		ctx := t.Context()
		conn := s.connect()
		defer conn.Close()
		subscribe := func(topic, queue string, settings QueueSettings) error {
			return conn.Subscribe(ctx, Subscription{Topic: topic, Queue: queue, Settings: settings})
		}
		succeed(t, conn.CreateTopic(ctx, "clicks", TopicSettings{Durability: DurabilityMemory}))
		succeed(t, conn.CreateTopic(ctx, "billing.events", TopicSettings{}))
		succeed(t, conn.CreateTopic(ctx, "orders", TopicSettings{}))
		before := s.placements()
		failWith(t, subscribe("billing.events", "audit", QueueSettings{}), ErrOtherShard, "shard billing", "shard main", "give the subscription a name")
		failWith(t, subscribe("clicks", "audit", QueueSettings{}), ErrOtherShard, "durability memory")
		failWith(t, subscribe("orders", "audit", inMemory), ErrOtherShard, "durability disk")
		failWith(t, subscribe("missing", "audit", inMemory), ErrNotFound, `topic "missing"`)
		if s.placements() != before {
			t.Error("a refused subscription was placed")
		}
		succeed(t, subscribe("billing.events", "billing.audit", QueueSettings{}))
		succeed(t, subscribe("clicks", "audit", inMemory))
		succeed(t, conn.DeleteQueue(ctx, "audit"))
		succeed(t, subscribe("orders", "audit", QueueSettings{})) // the name still belongs to memory
	})
}

func TestNothingSpansShards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		ctx := t.Context()
		conn := s.connect()
		defer conn.Close()
		tx := conn.NewTx()
		tx.Publish("q", Message{})
		tx.Publish(invoices, Message{})
		failWith(t, errorOf(tx.Commit(ctx)), ErrOtherShard, "shard billing", "deduplication ID")
		failWith(t, errorOf(conn.Request(ctx, invoices, Message{}, WithDurableReply("replies"))), ErrOtherShard, "reply queue in the shard")
		failWith(t, errorOf(conn.MoveMessages(ctx, "q", Move{To: invoices}, MessageRef{Place: 1})), ErrOtherShard, "within a shard")
		failWith(t, errorOf(conn.Redrive(ctx, RedriveOptions{From: "q.dlq", To: invoices, DryRun: true})), ErrOtherShard, "within a shard")
		if n := len(s.view().seen) + len(b.view().seen); n != 0 {
			t.Errorf("%d operations were sent", n)
		}

		s.assign("q", billing) // old routes refuse nothing
		succeed(t, errorOf(tx.Commit(ctx)))
	})
}

func TestHandlerWhoseTxSpansShardsDoesNotAck(t *testing.T) {
	for name, k := range map[string]struct {
		handle func(context.Context, *Conn, *Delivery) error
		want   string
	}{
		"it ignores the error": {func(ctx context.Context, conn *Conn, d *Delivery) error {
			tx := conn.NewTx()
			tx.Ack(d)
			tx.Publish(invoices, Message{})
			_, _ = tx.Commit(ctx)
			return nil
		}, "nack 1"},
		"it responds": {func(ctx context.Context, _ *Conn, d *Delivery) error {
			d.ReplyTo = invoices
			err := d.Respond(ctx, Message{})
			if !errors.Is(err, ErrOtherShard) || !strings.Contains(err.Error(), "shard billing: set ReplyTo") {
				t.Error(err)
			}
			return err
		}, "reject 1"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, b := withBilling(t)
				conn := s.connect()
				defer conn.Close()
				consume(t, conn, func(ctx context.Context, d *Delivery) error { return k.handle(ctx, conn, d) })
				s.deliver(1, 1, false, "a")
				synctest.Wait()
				equal(t, "settles", actions(s.settles()), []string{k.want})
				equal(t, "billing", b.bodies(), nil)
			})
		})
	}
}

func TestRevocationNamesTheShardsThatAreBehind(t *testing.T) {
	for name, behind := range map[string]bool{"still behind": true, "caught up": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, b := withBilling(t)
				b.about.Behind = behind
				stored := transport.AccessDocument{Revision: 1, Document: (&access.Document{Users: []access.User{{Name: "a"}, {Name: "b"}}}).Encode()}
				s.setHook(func(fc *fakeConn, f transport.Frame) bool {
					switch {
					case f.Op == transport.OpControl && stored.Revision == 1:
						s.must(stored.Decode(decoded[transport.Control](s, f.Payload).Body))
						stored.Revision++
						fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeUnknownOutcome, "a shard is behind"))
					case f.Op == transport.OpControl:
						fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeConflict, "another revision"))
					case f.Op == transport.OpQuery && decoded[transport.Query](s, f.Payload).Kind == transport.QueryAccess:
						fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: stored.AppendTo(nil)})
					default:
						return s.take(fc, f)
					}
					return true
				})
				conn := s.connect()
				defer conn.Close()
				now, err := conn.ChangeAccess(t.Context(), func(d *access.Document) error { d.Users = d.Users[:1]; return nil })
				if behind {
					failWith(t, err, ErrUnknownOutcome, "were changed", "shard billing")
				} else {
					succeed(t, err)
				}
				if now.Revision != 2 || len(now.Users) != 1 {
					t.Errorf("%+v", now)
				}
			})
		})
	}
}

func TestSpanIsNotRepeatedUntilTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		ctx, start := t.Context(), time.Now()
		conn := s.connect()
		defer conn.Close()
		failWith(t, errorOf(conn.Request(ctx, invoices, Message{ReplyTo: "replies"})), ErrOtherShard, "reply queue in the shard")

		succeed(t, conn.CreateTopic(ctx, "clicks", TopicSettings{Durability: DurabilityMemory}))
		succeed(t, conn.CreateQueue(ctx, "audit", QueueSettings{}))
		before := s.placements()
		failWith(t, conn.Subscribe(ctx, Subscription{Topic: "clicks", Queue: "audit", Settings: inMemory}), ErrOtherShard, "another name")
		if n := s.placements() - before; n != 1 {
			t.Errorf("%d placements", n)
		}

		revision := locked(s, func() uint64 { return s.revision })
		b.setVerdict(func(transport.Op, []byte) *transport.Result {
			return &transport.Result{Code: api.CodeUnsupported, Cause: api.CauseOtherShard, Value: revision, Detail: "it cannot span"}
		})
		failWith(t, errorOf(conn.PurgeQueue(ctx, invoices)), ErrOtherShard, "it cannot span")
		if took := time.Since(start); took > 2*second {
			t.Errorf("the refusals took %v", took)
		}
	})
}

func TestLookupThatTimesOutIsNoOtherShard(t *testing.T) {
	for kind, call := range map[string]func(context.Context, *Conn) error{
		transport.QueryExchange: func(ctx context.Context, c *Conn) error {
			return c.Bind(ctx, Binding{Source: "x", Destination: "clicks"})
		},
		transport.QueryQueue: func(ctx context.Context, c *Conn) error {
			return c.Bind(ctx, Binding{Source: "clicks", Destination: "x"})
		},
		transport.QueryTopic: func(ctx context.Context, c *Conn) error {
			return c.Subscribe(ctx, Subscription{Topic: "x", Queue: invoices})
		},
		transport.QueryShards: func(ctx context.Context, c *Conn) error { return c.Internal().CheckSameShard(ctx, "x", "clicks") },
	} {
		synctest.Test(t, func(t *testing.T) {
			s, _ := withBilling(t)
			conn := s.connect()
			defer conn.Close()
			succeed(t, conn.CreateQueue(t.Context(), "clicks", inMemory))
			s.setHook(func(fc *fakeConn, f transport.Frame) bool {
				return (f.Op == transport.OpQuery && decoded[transport.Query](s, f.Payload).Kind == kind) || s.take(fc, f)
			})
			if err := call(t.Context(), conn); !errors.Is(err, ErrTimeout) || errors.Is(err, ErrOtherShard) {
				t.Errorf("without an answer to %s: %v", kind, err)
			}
		})
	}
}

func TestRedriveFailsIfItsShardListsNoHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := withBilling(t)
		conn := s.connect()
		defer conn.Close()
		replies := map[string]transport.QueryReply{
			transport.QueryQueue:    {Body: transport.Marshal(&api.QueueInfo{Name: invoices, Shard: "billing", DeadLetterTarget: "billing.failed"})},
			transport.QueryQueues:   {Body: transport.Marshal(&transport.QueueList{}), Missing: []string{"billing"}},
			transport.QueryIdentity: {Body: transport.Marshal(&transport.Identity{})},
			transport.QueryBrowse:   {Body: transport.Marshal(&transport.BrowseReply{})},
		}
		s.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op == transport.OpQuery {
				if reply, ok := replies[decoded[transport.Query](s, f.Payload).Kind]; ok {
					fc.send(transport.OpQueryReply, f.Stream, reply)
					return true
				}
			}
			return s.take(fc, f)
		})
		failWith(t, errorOf(conn.Redrive(t.Context(), RedriveOptions{From: invoices + ".dlq", Follow: true})), ErrTimeout, "shard billing")
	})
}
