package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const invoices = "billing.invoices"

func publishTo(t *testing.T, conn *Conn, queue, body string) Receipt {
	t.Helper()
	r, err := conn.Publish(t.Context(), queue, Message{Body: []byte(body)})
	if err != nil {
		t.Fatalf("publish %s to %s: %v", body, queue, err)
	}
	return r
}

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// failWith checks that err is the wanted one, and that its text has the words.
func failWith(t *testing.T, err, want error, words ...string) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
	for _, word := range words {
		if !strings.Contains(err.Error(), word) {
			t.Errorf("%q lacks %q", err, word)
		}
	}
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestWithoutALayoutNothingMoreIsAskedOrDialled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFakeShards(t)
		conn := s.connect()
		defer conn.Close()
		succeed(t, conn.CreateQueue(t.Context(), invoices, QueueSettings{}))
		succeed(t, conn.ChangeQueue(t.Context(), invoices, QueueChange{Named: api.AllSettings, Settings: QueueSettings{}}))
		publishTo(t, conn, invoices, "a")
		time.Sleep(time.Minute)
		if asked := locked(s, func() int { return len(s.queries) + len(s.controls) }); asked != 0 || s.dials("n1")+s.dials("n2") != 1 {
			t.Errorf("%d queries and controls, %d+%d dials", asked, s.dials("n1"), s.dials("n2"))
		}
	})
}

func TestOperationsGoToTheLeaderOfTheirShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		conn := s.connect()
		defer conn.Close()
		publishTo(t, conn, "q", "main")
		if s.dials("n2") != 0 {
			t.Error("a shard connection was opened before its first use")
		}
		if r := publishTo(t, conn, invoices, "a"); r.ID.Group != billing {
			t.Errorf("ID %v", r.ID)
		}
		succeed(t, conn.PublishAsync(t.Context(), invoices, Message{Body: []byte("b")}, nil))
		succeed(t, conn.Flush(t.Context()))
		succeed(t, conn.PublishUnconfirmed(t.Context(), invoices, Message{Body: []byte("c")}))
		synctest.Wait()
		equal(t, "main", s.bodies(), []string{"main"})
		equal(t, "billing", b.bodies(), []string{"a", "b", "c"})
		if fc, _ := b.attached(); fc.node.name != "n2" || conn.Node() != "n1" {
			t.Errorf("billing is attached at %s, main at %s", fc.node.name, conn.Node())
		}
		conn.Close()
		synctest.Wait()
		if s.view().ended != 1 || b.view().ended != 1 {
			t.Errorf("%d and %d sessions were ended", s.view().ended, b.view().ended)
		}
		failWith(t, errorOf(conn.Publish(t.Context(), invoices, Message{})), ErrClosed)
	})
}

func TestAnnouncedLayoutIsLoaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFakeShards(t)
		conn := s.connect()
		defer conn.Close()
		b := s.createBilling(true)
		synctest.Wait()
		succeed(t, conn.PublishAsync(t.Context(), invoices, Message{Body: []byte("a")}, nil))
		succeed(t, conn.Flush(t.Context()))
		equal(t, "billing", b.bodies(), []string{"a"})
		if n := len(s.asked(transport.QueryShards)); n != 1 {
			t.Errorf("the routes were loaded %d times", n)
		}
	})
}

func TestWaitingCallsFollowANameToItsNewShard(t *testing.T) {
	calls := map[string]func(context.Context, *Conn) error{
		"publish": func(ctx context.Context, c *Conn) error { return errorOf(c.Publish(ctx, invoices, Message{})) },
		"create":  func(ctx context.Context, c *Conn) error { return c.CreateQueue(ctx, invoices, QueueSettings{}) },
		"update": func(ctx context.Context, c *Conn) error {
			return c.ChangeQueue(ctx, invoices, QueueChange{Named: api.AllSettings, Settings: QueueSettings{}})
		},
		"purge":   func(ctx context.Context, c *Conn) error { return errorOf(c.PurgeQueue(ctx, invoices)) },
		"consume": func(ctx context.Context, c *Conn) error { return errorOf(c.Consume(ctx, invoices, new(gather).handle)) },
		"delete messages": func(ctx context.Context, c *Conn) error {
			return errorOf(c.DeleteMessages(ctx, invoices, MessageRef{Place: 1}))
		},
		"commit": func(ctx context.Context, c *Conn) error {
			tx := c.NewTx()
			tx.Publish(invoices, Message{})
			return errorOf(tx.Commit(ctx))
		},
		"request": func(ctx context.Context, c *Conn) error {
			if _, err := c.Request(ctx, invoices, Message{}, WithRequestDeadline(second)); !errors.Is(err, ErrExpired) {
				return errors.Join(errors.New("it has not expired"), err)
			}
			return nil
		},
	}
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newFakeShards(t)
				conn := s.connect()
				defer conn.Close()
				b := s.createBilling(false)
				succeed(t, call(t.Context(), conn))
				if s, b := len(s.view().seen), len(b.view().seen); s != 1 || b != 1 {
					t.Errorf("%d operations in main, %d in billing", s, b)
				}
			})
		})
	}
}

func TestBatchKeepsItsOrderWhenItsNameHasMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFakeShards(t)
		conn := s.connect()
		defer conn.Close()
		b := s.createBilling(false)
		ms, want := make([]Message, 3*batchMessages), make([]string, 3*batchMessages)
		for i := range ms {
			want[i] = time.Duration(i).String()
			ms[i].Body = []byte(want[i])
		}
		results, err := conn.PublishBatch(t.Context(), invoices, ms)
		succeed(t, err)
		for _, r := range results {
			succeed(t, r.Err)
		}
		equal(t, "billing", b.bodies(), want)
	})
}

func TestAsynchronousPublishReportsTheOtherShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFakeShards(t)
		conn := s.connect()
		defer conn.Close()
		b := s.createBilling(false)
		results := make(chan error, 2)
		for _, body := range []string{"refused", "stored"} {
			succeed(t, conn.PublishAsync(t.Context(), invoices, Message{Body: []byte(body)}, func(_ Receipt, err error) { results <- err }))
			synctest.Wait()
		}
		failWith(t, <-results, ErrOtherShard)
		succeed(t, <-results)
		equal(t, "billing", b.bodies(), []string{"stored"})
	})
}

func TestCallWaitsForAShardThatLagsBehindTheLayout(t *testing.T) {
	for name, refusal := range map[string]transport.Result{
		"other shard": {Code: api.CodeUnsupported, Cause: api.CauseOtherShard},
		"handover":    {Code: api.CodeBusy, Cause: api.CauseLayout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, b := withBilling(t)
				conn := s.connect()
				defer conn.Close()
				b.setVerdict(func(transport.Op, []byte) *transport.Result { return new(refusal) })
				failWith(t, conn.CreateQueue(within(t, 5*second), invoices, QueueSettings{}), causes[refusal.Cause], "deadline")
				failWith(t, errorOf(conn.Publish(within(t, 5*second), invoices, Message{})), causes[refusal.Cause], "deadline")
				if n := len(b.view().seen); n > 30 {
					t.Errorf("%d attempts in 10 s", n)
				}
				time.AfterFunc(second, func() { b.setVerdict(nil) })
				succeed(t, conn.CreateQueue(t.Context(), invoices, QueueSettings{}))
			})
		})
	}
}

func TestOtherShardsServeWhileMainHasNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		s.setLeader("")
		start := time.Now()
		conn := s.connect()
		defer conn.Close()
		stuck := make(chan error, 1)
		go func() { stuck <- errorOf(conn.Publish(t.Context(), "q", Message{})) }()
		synctest.Wait()
		s.assign("late", billing)
		succeed(t, errorOf(conn.CreateQueueIfMissing(t.Context(), invoices, QueueSettings{})))
		publishTo(t, conn, invoices, "a")
		succeed(t, errorOf(conn.Consume(t.Context(), invoices, new(gather).handle)))
		succeed(t, errorOf(conn.Ping(t.Context())))
		if took := time.Since(start); took > 0 {
			t.Errorf("it waited for %v", took)
		}
		equal(t, "billing", b.bodies(), []string{"a"})
		failWith(t, <-stuck, ErrNoLeader)
	})
}

func TestShardWithoutALeaderDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		b.setLeader("")
		conn := s.connect(WithMaxInFlight(4, 1<<20))
		defer conn.Close()
		var stuck, confirmed atomic.Int32
		for range 4 {
			succeed(t, conn.PublishAsync(t.Context(), invoices, Message{}, func(_ Receipt, err error) {
				if errors.Is(err, ErrNoLeader) && strings.Contains(err.Error(), "shard billing") {
					stuck.Add(1)
				}
			}))
		}
		start := time.Now()
		for range 20 {
			succeed(t, conn.PublishAsync(t.Context(), "q", Message{}, func(Receipt, error) { confirmed.Add(1) }))
		}
		synctest.Wait()
		if confirmed.Load() != 20 || time.Since(start) > 0 {
			t.Errorf("%d callbacks after %v", confirmed.Load(), time.Since(start))
		}
		failWith(t, conn.PublishAsync(within(t, second), invoices, Message{}, nil), ErrTimeout)
		failWith(t, errorOf(conn.Queue(within(t, 5*second), invoices)), ErrNoLeader)
		failWith(t, conn.Flush(within(t, second)), ErrUnknownOutcome)
		succeed(t, conn.Flush(t.Context()))
		if stuck.Load() != 4 || len(s.view().attaches) != 1 {
			t.Errorf("%d timeouts that name the shard; main was attached %d times", stuck.Load(), len(s.view().attaches))
		}
	})
}

func TestWindowFlushAndDrainCoverAllShards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		conn := s.connect(WithMaxInFlight(3, 1<<20))
		defer conn.Close()
		g := &gather{gate: make(chan struct{})}
		succeed(t, errorOf(conn.Consume(t.Context(), invoices, g.handle)))
		b.deliver(1, 1, false, "leased")
		b.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op == transport.OpPublish {
				time.AfterFunc(second, func() { fc.take(f) })
			}
			return f.Op == transport.OpPublish
		})
		var inCallback atomic.Int32
		done := func(_ Receipt, err error) {
			if inCallback.Add(1) != 1 || err != nil {
				t.Errorf("callbacks overlap, or %v", err)
			}
			time.Sleep(time.Millisecond)
			inCallback.Add(-1)
		}
		start := time.Now()
		for _, queue := range []string{invoices, invoices, invoices, "q"} {
			succeed(t, conn.PublishAsync(t.Context(), queue, Message{}, done))
			synctest.Wait()
		}
		if took := time.Since(start); took < second {
			t.Errorf("the fourth message got room after %v", took)
		}
		succeed(t, conn.PublishAsync(t.Context(), invoices, Message{}, done))
		succeed(t, conn.Flush(t.Context()))
		if len(b.bodies()) != 4 || len(s.bodies()) != 1 {
			t.Errorf("after Flush: %d and %d messages", len(b.bodies()), len(s.bodies()))
		}
		time.AfterFunc(second, func() { close(g.gate) })
		succeed(t, conn.Drain(t.Context()))
		if settles := actions(b.settles()); !slices.Contains(settles, "ack 1") {
			t.Errorf("after Drain: %v", settles)
		}
	})
}

func TestStateCoversAllShards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := withBilling(t)
		var mu sync.Mutex
		var states []State
		var reasons error
		conn := s.connect(WithStateFunc(func(state State, err error) {
			mu.Lock()
			defer mu.Unlock()
			reasons = errors.Join(reasons, err)
			if len(states) == 0 || states[len(states)-1] != state {
				states = append(states, state)
			}
		}))
		publishTo(t, conn, invoices, "a")
		time.Sleep(second)
		s.setDown("n2", true)
		synctest.Wait()
		if conn.State() != Reconnecting || conn.Node() != "n1" {
			t.Errorf("%v at %q", conn.State(), conn.Node())
		}
		publishTo(t, conn, invoices, "b") // through n1
		conn.Close()
		equal(t, "states", states, []State{Connected, Reconnecting, Connected, Closed})
		if !strings.Contains(reasons.Error(), "shard billing") {
			t.Error(reasons)
		}
	})
}

func TestExpiredSessionKeepsTheIdentityOfAllShards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		conn := s.connect()
		defer conn.Close()
		publishTo(t, conn, "q", "a")
		publishTo(t, conn, invoices, "a")
		id, _ := conn.Session()
		before := b.view()
		b.expire()
		failWith(t, errorOf(conn.Publish(t.Context(), invoices, Message{})), ErrSessionExpired)
		publishTo(t, conn, invoices, "b")
		publishTo(t, conn, "q", "b")
		now, after := b.view().lastAttach(), b.view().lastSeen()
		if same, _ := conn.Session(); same != id || now.Session != id || len(s.view().attaches) != 1 {
			t.Errorf("session %x became %x, and %x in billing", id, same, now.Session)
		}
		if now.Epoch <= before.lastAttach().Epoch || after.Number <= before.lastSeen().Number+1 {
			t.Errorf("epoch %d and operation %d were used before", now.Epoch, after.Number)
		}
	})
}

func TestTakeoverFencesAllShards(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T, *fakeShards, *Conn) (successor *Conn){
		"a shard that it has used": func(t *testing.T, s *fakeShards, old *Conn) *Conn {
			s.createBilling(true)
			publishTo(t, old, invoices, "a")
			return s.connect(WithSession(old.Session()))
		},
		"a shard that it has not used": func(t *testing.T, s *fakeShards, old *Conn) *Conn {
			s.createBilling(true)
			return s.connect(WithSession(old.Session()))
		},
		"a shard in which its session has expired": func(t *testing.T, s *fakeShards, old *Conn) *Conn {
			b := s.createBilling(true)
			publishTo(t, old, invoices, "a")
			b.expire()
			failWith(t, errorOf(old.Publish(t.Context(), invoices, Message{})), ErrSessionExpired)
			publishTo(t, old, invoices, "b")
			return s.connect(WithSession(old.Session()))
		},
		"a shard that is created later": func(t *testing.T, s *fakeShards, old *Conn) *Conn {
			successor := s.connect(WithSession(old.Session()))
			synctest.Wait()
			s.createBilling(true)
			return successor
		},
	} {
		for kind, opts := range map[string][]Option{"": nil, ", after its own takeover": {WithSession([16]byte{1}, [16]byte{2})}} {
			t.Run(name+kind, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newFakeShards(t)
					old := s.connect(opts...)
					defer old.Close()
					k := consume(t, old, new(gather).handle)
					time.Sleep(second)
					successor := prepare(t, s, old)
					defer successor.Close()
					synctest.Wait()
					failWith(t, errorOf(old.Publish(t.Context(), invoices, Message{})), ErrFenced)
					<-k.Done()
					failWith(t, k.Err(), ErrFenced)
					publishTo(t, successor, invoices, "new")
					publishTo(t, successor, "q", "new")
				})
			})
		}
	}
}

func TestRunningConsumerFollowsItsQueueAfterARecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		conn := s.connect()
		defer conn.Close()
		consume(t, conn, new(gather).handle) // has the number 1 in main
		g := new(gather)
		k, err := conn.Consume(t.Context(), invoices, g.handle, WithPrefetch(4))
		succeed(t, err)
		s.assign(invoices, 0)
		b.expire()
		s.cut("n2")
		time.Sleep(5 * second)
		s.deliver(2, 1, false, "a")
		synctest.Wait()
		equal(t, "handled", g.bodies(), []string{"a"})
		equal(t, "settles in main", actions(s.settles()), []string{"ack 1"})
		succeed(t, k.Stop(t.Context()))
		if cancels := s.view().cancels; len(cancels) != 1 || cancels[0].Consumer != 2 {
			t.Errorf("cancelled: %+v", cancels)
		}
	})
}

func TestShardConnEndsWithItsShard(t *testing.T) {
	for name, announce := range map[string]bool{"announced": true, "found by an attach": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, b := withBilling(t)
				conn := s.connect()
				defer conn.Close()
				k, err := conn.Consume(t.Context(), invoices, new(gather).handle)
				succeed(t, err)
				b.setLeader("")
				s.cut("n2")
				synctest.Wait()
				waiting := make(chan error, 1)
				go func() { waiting <- errorOf(conn.Publish(t.Context(), invoices, Message{Body: []byte("a")})) }()
				time.Sleep(second)
				s.change(announce, func() { s.release("billing.>"); delete(s.shards, billing) })
				b.setHook(func(fc *fakeConn, f transport.Frame) bool {
					fc.answer(f.Stream, transport.Result{Code: api.CodeNotFound})
					return true
				})
				succeed(t, <-waiting)
				equal(t, "main", s.bodies(), []string{"a"})
				<-k.Done()
				failWith(t, k.Err(), ErrNotFound)
				time.Sleep(second)
				if len(s.conns()) != 1 || conn.State() != Connected {
					t.Errorf("%d connections, %v", len(s.conns()), conn.State())
				}
			})
		})
	}
}

func TestMessageIDsAndListsNameTheirShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFakeShards(t)
		conn := s.connect()
		defer conn.Close()
		b := s.createBilling(false)
		b.fill(2)
		ctx := t.Context()
		for m, err := range conn.Browse(ctx, invoices, Filter{}) { // the node routes it
			if err != nil || m.ID.Group != billing {
				t.Errorf("%v, %v", m.ID, err)
			}
		}
		s.change(true, func() {})
		synctest.Wait()
		for m, err := range conn.Browse(ctx, invoices, Filter{ID: MessageID{Index: 1}}) {
			t.Errorf("an ID of main finds %v, %v", m.ID, err)
		}
		errs, err := conn.DeleteMessages(ctx, invoices, MessageRef{1, MessageID{0, 1, 0}}, MessageRef{ID: MessageID{billing, 2, 0}})
		succeed(t, errors.Join(err, errs[1]))
		failWith(t, errs[0], ErrNotFound)
		if trace, err := conn.TimelineOf(ctx, MessageID{billing, 1, 0}); err != nil || trace.FromIndex != billing {
			t.Errorf("%+v, %v", trace, err)
		}

		for _, err := range conn.Consumers(ctx, "") {
			succeed(t, err)
		}
		if pages := s.asked(transport.QueryConsumers); len(pages) != 3 || pages[1].After != "9" || pages[2].After != "1/4" {
			t.Errorf("pages %+v", pages)
		}
		var missing []string
		for _, err := range conn.Queues(ctx, "", MissingShards(&missing)) {
			succeed(t, err)
		}
		equal(t, "missing", missing, []string{"billing"})

		succeed(t, conn.TransferShardLeader(ctx, "billing", "n1"))
		failWith(t, conn.TransferShardLeader(ctx, "other", ""), ErrNotFound)
		if sent := locked(s, func() []transport.Control { return s.controls }); len(sent) != 1 || sent[0].Group != billing {
			t.Errorf("controls %+v", sent)
		}
	})
}

func TestOnlyANewClusterTakesTheRoutesBack(t *testing.T) {
	for name, k := range map[string]struct {
		id   [16]byte
		want uint32
	}{
		"a node that lags behind":           {[16]byte{1}, billing},
		"a node that has joined no cluster": {[16]byte{}, billing},
		"a new cluster":                     {[16]byte{2}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, _ := withBilling(t)
				conn := s.connect()
				defer conn.Close()
				publishTo(t, conn, invoices, "a")
				locked(s, func() bool { s.id, s.revision, s.names = k.id, 0, nil; return true })
				s.cut("")
				time.Sleep(5 * second)
				conn.router.reload(t.Context())
				if got := conn.shardConnOf(invoices).group; got != k.want {
					t.Errorf("%s goes to group %d", invoices, got)
				}
			})
		})
	}
}

func TestRefusedPartOfABatchIsNotStoredBehindTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		conn := s.connect()
		defer conn.Close()
		refusal := &transport.Result{Code: api.CodeUnsupported, Cause: api.CauseOtherShard}
		b.setVerdict(func(transport.Op, []byte) (r *transport.Result) { // the shard applies the layout after one frame
			r, refusal = refusal, nil
			return r
		})
		ms := make([]Message, 2*batchMessages)
		for i := range ms {
			ms[i].Body = []byte(time.Duration(i).String())
		}
		results, err := conn.PublishBatch(t.Context(), invoices, ms)
		succeed(t, err)
		var confirmed []string
		for i, r := range results {
			if r.Err == nil {
				confirmed = append(confirmed, string(ms[i].Body))
			} else {
				failWith(t, r.Err, ErrOtherShard)
			}
		}
		if len(confirmed) == 0 || !slices.Equal(b.bodies(), confirmed) {
			t.Errorf("%d messages are confirmed, and the first stored one is %v", len(confirmed), b.bodies()[:1])
		}
	})
}

func TestUnknownOutcomeInADeletedShardIsNoRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		conn := s.connect()
		defer conn.Close()
		errs := make(chan error, 2)
		go func() { errs <- errorOf(conn.Request(t.Context(), invoices, Message{})) }()
		synctest.Wait()
		b.setHook(func(_ *fakeConn, f transport.Frame) bool { return f.Op == transport.OpPublish })
		go func() { errs <- errorOf(conn.Publish(t.Context(), invoices, Message{})) }()
		synctest.Wait()
		s.change(true, func() { s.release("billing.>"); delete(s.shards, billing) })
		for range 2 {
			err := <-errs
			failWith(t, err, ErrUnknownOutcome, "was deleted")
			if errors.Is(err, ErrOtherShard) {
				t.Errorf("%v says that nothing was applied", err)
			}
		}
	})
}

func TestCreationInADeletedShardIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		conn := s.connect()
		defer conn.Close()
		b.setHook(func(_ *fakeConn, f transport.Frame) bool { return f.Op == transport.OpQueueCreate })
		time.AfterFunc(second, func() { s.change(true, func() { s.release("billing.>"); delete(s.shards, billing) }) })
		succeed(t, conn.CreateQueue(t.Context(), invoices, QueueSettings{}))
		if n := len(s.view().seen); n != 1 {
			t.Errorf("%d operations in main", n)
		}
	})
}

func TestRoutesAreLoadedDespiteOneNode(t *testing.T) {
	for name, answer := range map[string]func(*fakeConn, transport.Frame){
		"that does not answer": func(*fakeConn, transport.Frame) {},
		"that lags behind": func(fc *fakeConn, f transport.Frame) {
			fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: transport.Marshal(transport.ShardList{})})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, _ := withBilling(t)
				conn := s.connect()
				defer conn.Close()
				publishTo(t, conn, invoices, "a")
				s.setHook(func(fc *fakeConn, f transport.Frame) bool {
					if f.Op == transport.OpQuery && fc.node.name == "n1" {
						answer(fc, f)
						return true
					}
					return s.take(fc, f)
				})
				s.assign("late", billing)
				conn.router.announced(conn.main, 2)
				time.Sleep(5 * second)
				if got := conn.shardConnOf("late").group; got != billing {
					t.Errorf("the name goes to group %d", got)
				}
			})
		})
	}
}
