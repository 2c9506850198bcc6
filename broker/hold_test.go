package broker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// tightStage has room for a few hundred of its messages, on the disk or in memory. An alarm fails its test.
type tightStage struct {
	*takeStage
	message client.Message
	full    error        // of a held publisher
	added   atomic.Int64 // to the size of the disk

	ctx     context.Context // of the programs
	running sync.WaitGroup
}

// tightTest runs a test once with a small disk, and once with little memory. It creates the queues.
func tightTest(t *testing.T, queues []string, test func(*testing.T, *tightStage)) {
	tightTestWith(t, 72_000, queues, test)
}

// tightTestWith is tightTest with a limit for the memory of messages.
func tightTestWith(t *testing.T, memory int64, queues []string, test func(*testing.T, *tightStage)) {
	run := func(name string, s *tightStage, disk, memory int64) {
		t.Run(name, func(t *testing.T) {
			lettersTest(t, command.VersionCurrent, func(t *testing.T, stage *takeStage) {
				ctx, stop := context.WithCancel(t.Context())
				defer time.Sleep(time.Second) // the handlers return
				defer s.running.Wait()
				defer stop()
				s.takeStage, s.ctx = stage, ctx
				s.running.Go(func() { s.measure(disk) })
				for _, name := range queues {
					s.declare(name, client.QueueSettings{}, client.QueueOptions{})
				}
				test(t, s)
			}, func(o *Options) { o.BacklogLimit = memory })
		})
	}
	run("disk", &tightStage{message: client.Message{Body: make([]byte, 30_000)}, full: client.ErrDisk}, 28<<20, 0)
	run("memory", &tightStage{message: client.Message{TTL: 24 * time.Hour}, full: client.ErrMemory}, 1<<40, memory)
}

// measure stands in for a disk of this size that frees space at once.
func (s *tightStage) measure(disk int64) {
	share := s.a.o.Budget.NewShare(0, false, budget.Sizes{})
	share.Join()
	for ; s.ctx.Err() == nil; time.Sleep(commitTime) {
		disk := disk + s.added.Load()
		var stored int64
		s.g.View(func(v fsm.View) { stored = int64(v.Bodies().Bytes()) })
		share.Update(budget.Usage{Stored: stored, FreeDisk: max(0, disk-stored)})
		if alarms := s.a.Alarms(0); stored >= disk || len(alarms) > 0 {
			s.t.Errorf("%d bytes are stored, with the alarms %v", stored, alarms)
			return
		}
	}
}

type connFrom struct {
	net.Conn
	host byte
}

func (c connFrom) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.IPv4(127, 0, 0, c.host), Port: 1}
}

// from connects a client on a host to the follower.
func (s *tightStage) from(host byte) *client.Conn {
	return s.dialThrough(s.b, func(c net.Conn) net.Conn { return connFrom{c, host} })
}

func (s *tightStage) send(c *client.Conn, queue string) error {
	_, err := c.Publish(s.ctx, queue, s.message)
	return err
}

// fill publishes until that is refused because of a queue, and returns the number of stored messages.
func (s *tightStage) fill(held string, publish func() error) (stored int) {
	s.t.Helper()
	err := publish()
	for ; err == nil && stored < 2000; err = publish() {
		stored++
	}
	require.ErrorIs(s.t, err, s.full)
	require.ErrorContains(s.t, err, "queue "+held+" is held")
	return stored
}

func (s *tightStage) fillQueue(name string) int {
	s.t.Helper()
	return s.fill(name, func() error { return s.send(s.far, name) })
}

// patiently repeats a call while it is refused as busy.
func (s *tightStage) patiently(call func() error) error {
	for {
		if err := call(); !errors.Is(err, client.ErrBusy) {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// produce publishes until the test ends. It takes freed room sooner than any worker.
func (s *tightStage) produce(c *client.Conn, queue string) {
	s.running.Go(func() {
		for ; s.ctx.Err() == nil; time.Sleep(2 * commitTime) {
			_ = s.send(c, queue) // it is refused most of the time
		}
	})
}

// work runs a worker that acks after its job has succeeded. It returns the count of these jobs.
func (s *tightStage) work(c *client.Conn, queue string, job func(*client.Delivery) error) *atomic.Int64 {
	done := new(atomic.Int64)
	_, err := c.Consume(s.ctx, queue, func(_ context.Context, d *client.Delivery) error {
		time.Sleep(5 * commitTime)
		err := s.patiently(func() error { return job(d) })
		if err == nil {
			done.Add(1)
		}
		return err
	}, client.WithConcurrency(1), client.WithPrefetch(1))
	require.NoError(s.t, err)
	return done
}

// hang is a handler that never acks.
func (s *tightStage) hang(context.Context, *client.Delivery) error {
	<-s.ctx.Done()
	return s.ctx.Err()
}

func (s *tightStage) forwardTo(c *client.Conn, queue string) func(*client.Delivery) error {
	return func(*client.Delivery) error { return s.send(c, queue) }
}

func (s *tightStage) await(done *atomic.Int64, want int) {
	s.t.Helper()
	require.Eventually(s.t, func() bool { return done.Load() >= int64(want) }, 2*time.Minute, 100*time.Millisecond, "%d jobs", want)
}

func (s *tightStage) ready(queue string) int {
	s.t.Helper()
	info, err := s.near.Queue(s.ctx, queue)
	require.NoError(s.t, err)
	return int(info.Ready)
}

// wantFlow checks that a new queue takes messages, at the leader and at the follower.
func (s *tightStage) wantFlow() {
	s.t.Helper()
	s.declare("shop", client.QueueSettings{}, client.QueueOptions{})
	for _, c := range []*client.Conn{s.near, s.far, s.near, s.far} {
		require.NoError(s.t, s.send(c, "shop"))
		require.Len(s.t, s.drain("shop"), 1)
	}
}

func (s *tightStage) heldNames() (names []string) {
	for _, q := range s.a.shards.main.dispatcher.Held() {
		names = append(names, q.Name)
	}
	return names
}

func TestForgottenQueueStopsOnlyItsPublishersAndWritesNothing(t *testing.T) {
	tightTest(t, []string{"reports"}, func(t *testing.T, s *tightStage) {
		stored := s.fillQueue("reports")
		require.Greater(t, stored, 130)
		s.wantFlow()
		require.ErrorIs(t, s.send(s.near, "reports"), s.full)
		tx := s.near.NewTx()
		tx.Publish("shop", s.message)
		tx.Publish("reports", s.message)
		_, err := tx.Commit(s.ctx)
		require.ErrorIs(t, err, s.full)
		_, err = s.far.Request(s.ctx, "reports", client.Message{})
		require.ErrorIs(t, err, s.full)
		require.Zero(t, s.ready("shop"))
		require.Equal(t, []string{"reports"}, s.heldNames())
		time.Sleep(61 * time.Second)
		require.Empty(t, s.heldNames())

		s.produce(s.far, "reports")
		s.wantNoEntries()
		require.Equal(t, stored, s.ready("reports"))
	})
}

func TestForgottenQueueIsNamedWhenItCrowdsOutASmallOne(t *testing.T) {
	tightTest(t, []string{"reports", "photos"}, func(t *testing.T, s *tightStage) {
		s.fillQueue("reports")
		time.Sleep(61 * time.Second)
		s.fillQueue("photos")
		held := s.a.HeldQueues(0)
		require.Len(t, held, 2)
		require.Equal(t, "reports", held[0].Name)
		require.Contains(t, held[0].Remedies[1].Command, map[error]string{client.ErrDisk: "--max-ready-bytes 1MiB", client.ErrMemory: "--max-ready 300"}[s.full])
		require.Len(t, held[1].Remedies, 1)
		require.Empty(t, held[1].Remedies[0].Loss)
	})
}

func TestTwoHeldQueuesInARowDrainBesideTheirProducer(t *testing.T) {
	tightTest(t, []string{"payment", "shipping", "done"}, func(t *testing.T, s *tightStage) {
		stored := s.fill("shipping", func() error {
			_ = s.send(s.far, "payment") // either may be held first
			return s.send(s.far, "shipping")
		})
		s.produce(s.from(1), "payment")
		paid := s.work(s.from(2), "payment", s.forwardTo(s.from(2), "shipping"))
		shipped := s.work(s.from(3), "shipping", s.forwardTo(s.from(3), "done"))
		s.work(s.near, "done", func(*client.Delivery) error { return nil })
		s.await(paid, stored)
		s.await(shipped, stored)
	})
}

// takeOne publishes a message, and leases it.
func (s *tightStage) takeOne(queue string, m client.Message) client.Handle {
	s.t.Helper()
	_, err := s.near.Publish(s.ctx, queue, m)
	require.NoError(s.t, err)
	taken, err := s.near.Take(s.ctx, queue, client.TakeOptions{Lease: time.Hour})
	require.NoError(s.t, err)
	return taken[0].Handle
}

func (s *tightStage) rejectOne(queue string, m client.Message) {
	s.t.Helper()
	_, err := s.near.Settle(s.ctx, s.takeOne(queue, m).Reject(""))
	require.NoError(s.t, err)
}

func TestMessagesThatNoWorkerCanTakeDoNotStopAFullPipeline(t *testing.T) {
	large := client.Message{Body: make([]byte, 600_000)}
	for name, c := range map[string]struct {
		leave            func(*tightStage)
		producer, worker bool // may publish to the last stage
	}{
		"dead":   {func(s *tightStage) { s.rejectOne("mail", large) }, true, true},
		"parked": {func(s *tightStage) { s.rejectOne("mail", client.Message{}); s.rejectOne("mail", large) }, true, true},
		"delayed": {func(s *tightStage) {
			_, err := s.near.Publish(s.ctx, "mail", client.Message{Body: large.Body, Delay: time.Hour})
			require.NoError(s.t, err)
		}, false, true},
		"leased": {func(s *tightStage) { s.takeOne("mail", large) }, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			tightTest(t, []string{"shipping"}, func(t *testing.T, s *tightStage) {
				s.declare("mail", client.QueueSettings{DLQMessages: 1}, client.QueueOptions{})
				c.leave(s)
				worker := s.from(2)
				s.work(worker, "shipping", func(*client.Delivery) error { <-s.ctx.Done(); return nil })
				s.fill("shipping", func() error { return s.send(worker, "shipping") })
				require.Equal(t, c.worker, s.send(worker, "mail") == nil)
				s.drain("mail")
				require.Equal(t, c.producer, s.send(s.from(1), "mail") == nil)
			})
		})
	}
}

func TestWorkerThatFeedsItsHeldQueueGoesBeforeProducers(t *testing.T) {
	poll := func(s *tightStage, from, to *client.Conn) *atomic.Int64 {
		done := new(atomic.Int64)
		s.running.Go(func() {
			for s.ctx.Err() == nil {
				taken, _ := from.Take(s.ctx, "jobs", client.TakeOptions{Lease: time.Hour})
				time.Sleep(5 * commitTime)
				if len(taken) == 1 && s.patiently(func() error { return s.send(to, "jobs") }) == nil {
					if _, err := from.Settle(s.ctx, taken[0].Handle.Ack()); err == nil {
						done.Add(1)
					}
				}
			}
		})
		return done
	}
	for name, start := range map[string]func(*tightStage) *atomic.Int64{
		"one connection": func(s *tightStage) *atomic.Int64 {
			c := s.from(1)
			return s.work(c, "jobs", s.forwardTo(c, "jobs"))
		},
		"its own host": func(s *tightStage) *atomic.Int64 { return s.work(s.from(2), "jobs", s.forwardTo(s.from(2), "jobs")) },
		"polls on one connection": func(s *tightStage) *atomic.Int64 {
			c := s.from(1)
			return poll(s, c, c)
		},
		"polls on its own host": func(s *tightStage) *atomic.Int64 { return poll(s, s.from(2), s.from(2)) },
	} {
		t.Run(name, func(t *testing.T) {
			tightTest(t, []string{"jobs"}, func(t *testing.T, s *tightStage) {
				s.fillQueue("jobs")
				s.produce(s.from(1), "jobs")
				done := start(s)
				s.await(done, 100)
				s.changeLeader()
				s.await(done, 150)
			})
		})
	}
}

func TestWorkerThatLooksLikeAProducerStallsOnlyItsQueueUntilItGetsSpace(t *testing.T) {
	tightTest(t, []string{"jobs"}, func(t *testing.T, s *tightStage) {
		s.fillQueue("jobs")
		producer := s.from(1)
		s.produce(producer, "jobs")
		done := s.work(s.from(1), "jobs", s.forwardTo(s.from(1), "jobs"))
		time.Sleep(5 * time.Second)
		s.wantFlow()
		require.True(t, s.a.shards.main.dispatcher.Held()[0].Colleague)
		advice := s.a.HeldQueues(0)[0].Remedies[0].Text
		require.Regexp(t, "Stop the producers.*"+map[error]string{client.ErrDisk: "lower --disk-low", client.ErrMemory: "raise --memory-limit"}[s.full], advice)

		require.NoError(t, producer.Close())
		time.Sleep(time.Second)
		stalled := int(done.Load())
		time.Sleep(2 * time.Second)
		require.EqualValues(t, stalled, done.Load(), "the first step is not enough")
		if errors.Is(s.full, client.ErrDisk) { // more memory needs a restart
			s.added.Store(1 << 20)
			s.await(done, stalled+50)
		}
	})
}

func TestDeadSubscriberHoldsAllCopiesUntilItHasALimit(t *testing.T) {
	for _, through := range []string{"exchange", "topic"} {
		t.Run(through, func(t *testing.T) {
			tightTest(t, nil, func(t *testing.T, s *tightStage) {
				require.NoError(t, s.near.CreateTopic(s.ctx, "events", client.TopicSettings{}))
				for _, name := range []string{"alive", "dead"} {
					if through == "topic" {
						require.NoError(t, s.near.Subscribe(s.ctx, client.Subscription{Topic: "events", Queue: name}))
					} else {
						s.declare(name, client.QueueSettings{}, client.QueueOptions{})
						s.bindTo("amq.fanout", "", name)
					}
				}
				s.message.Subject = "a"
				got := 0
				publish := func() (err error) {
					if through == "topic" {
						err = s.send(s.far, "events")
					} else {
						_, err = s.far.Route(s.ctx, client.Route{Exchange: "amq.fanout", Message: s.message})
					}
					got += len(s.drain("alive"))
					return err
				}
				stored := s.fill("dead", publish)
				require.Equal(t, []int{stored, stored}, []int{got, s.ready("dead")})

				var limit client.QueueChange
				if through == "topic" {
					limit.Settings = client.QueueSettings{MaxMessages: uint64(stored), DLQMessages: 1}
				} else {
					limit.SetRules = client.QueueRules{MaxReady: api.LimitOf(uint64(stored)), DropDeadLetters: true}
				}
				require.NoError(t, s.near.ChangeQueue(s.ctx, "dead", limit))
				for range 20 {
					require.NoError(t, publish())
				}
				require.Equal(t, []int{stored + 20, stored}, []int{got, s.ready("dead")})
			})
		})
	}
}

func TestQueueAtItsLengthLimitIsHeldIfItsMessagesGetLarger(t *testing.T) {
	tightTest(t, nil, func(t *testing.T, s *tightStage) {
		s.declare("bounded", client.QueueSettings{}, droppingAt(1000, client.QueueOptions{DropDeadLetters: true}))
		_, err := s.far.PublishBatch(s.ctx, "bounded", make([]client.Message, 1000))
		require.NoError(t, err)
		s.fillQueue("bounded")
		s.wantFlow()
	})
}

// A full queue whose consumer makes a little space is below its limit, but its memory can hardly grow.
func TestSmallQueueThatStaysFullIsNotHeldWhileOthersUseTheReserve(t *testing.T) {
	tightTestWith(t, 2<<20, []string{"jobs", "results"}, func(t *testing.T, s *tightStage) {
		s.added.Store(8 << 20)
		time.Sleep(time.Second)
		publish := func(queue string, n int) error {
			results, err := s.far.PublishBatch(s.ctx, queue, slices.Repeat([]client.Message{s.message}, n))
			require.NoError(t, err)
			return results[n-1].Err
		}
		worker := s.from(7)
		queues := []struct {
			name             string
			limit            uint64
			published, taken int
			held             bool
		}{
			{"drops", 50, 51, 5, s.full == client.ErrDisk}, // its bodies could get larger
			{"keeps", 50, 51, 5, true},
			{"half-full", 50, 51, 25, true},
			{"never-full", 50, 45, 0, true},
			{"leased", 5, 6, 0, true},
		}
		for _, q := range queues {
			s.declare(q.name, client.QueueSettings{}, droppingAt(q.limit, client.QueueOptions{DropDeadLetters: q.name != "keeps"}))
			require.NoError(t, publish(q.name, q.published))
			for d, err := range s.near.Messages(s.ctx, q.name, client.WithPrefetch(1)) {
				require.NoError(t, err)
				if q.taken--; q.taken < 0 {
					break
				}
				require.NoError(t, d.Ack(s.ctx))
			}
		}
		_, err := worker.Consume(s.ctx, "leased", s.hang, client.WithConcurrency(100), client.WithPrefetch(100))
		require.NoError(t, err)
		require.NoError(t, publish("leased", 40))

		s.fill("jobs", func() error { return publish("jobs", map[error]int{client.ErrDisk: 1, client.ErrMemory: 100}[s.full]) })
		s.work(worker, "jobs", func(d *client.Delivery) error { return s.hang(s.ctx, d) })
		s.fill("results", func() error { return s.send(worker, "results") })

		for _, q := range queues {
			if err := s.send(s.far, q.name); q.held {
				require.ErrorIs(t, err, s.full, q.name)
			} else {
				require.NoError(t, err, q.name)
			}
		}
	})
}

func TestOverflowThatIsKeptHoldsItsQueue(t *testing.T) {
	tightTest(t, nil, func(t *testing.T, s *tightStage) {
		s.declare("bounded", client.QueueSettings{}, droppingAt(10, client.QueueOptions{}))
		require.Equal(t, s.fillQueue("bounded")-10, s.ready("bounded.dlq"))
		s.wantFlow()
	})
}

func TestDeadLettersForAForgottenQueueHoldTheirSource(t *testing.T) {
	for name, way := range map[string]client.QueueOptions{"exchange": routeTo("parked"), "target": {DeadLetterTarget: "parked"}} {
		t.Run(name, func(t *testing.T) {
			tightTest(t, []string{"parked"}, func(t *testing.T, s *tightStage) {
				s.declare("source", client.QueueSettings{}, droppingAt(0, way))
				stored := s.fill("source", func() error {
					time.Sleep(3 * commitTime)
					return s.send(s.far, "source")
				})
				time.Sleep(time.Second)
				s.wantNoEntries()
				s.wantFlow()
				waiting := s.ready("source.dlq")
				require.Equal(t, stored, s.ready("parked")+waiting)
				require.Contains(t, s.reasons("source"), api.ExplainTargetHeld)
				require.Equal(t, []string{"parked", "source"}, s.heldNames())

				_, err := s.near.PurgeQueue(s.ctx, "parked")
				require.NoError(t, err)
				time.Sleep(3 * time.Second)
				require.Equal(t, waiting, s.ready("parked"))
			})
		})
	}
}

func TestCommitsToAForgottenQueueHoldTheirSource(t *testing.T) {
	tightTest(t, []string{"source", "forgotten"}, func(t *testing.T, s *tightStage) {
		s.fillQueue("forgotten")
		s.produce(s.from(1), "source")
		c := s.from(2)
		s.work(c, "source", func(d *client.Delivery) error {
			tx := c.NewTx()
			tx.Ack(d)
			tx.Publish("forgotten", s.message)
			_, err := tx.Commit(s.ctx)
			return err
		})
		time.Sleep(20 * time.Second)
		before := s.ready("forgotten")
		time.Sleep(2 * time.Second)
		require.Equal(t, before, s.ready("forgotten"))
		require.Equal(t, []string{"forgotten", "source"}, s.heldNames())
		s.wantFlow()
	})
}

func TestRetryLoopOfHeldQueuesDrains(t *testing.T) {
	tightTest(t, nil, func(t *testing.T, s *tightStage) {
		s.declare("work", client.QueueSettings{ExpiredDead: true}, routeTo("retry"))
		s.declare("retry", client.QueueSettings{TTL: 2 * time.Second, ExpiredDead: true}, routeTo("work"))
		n := 0
		stored := s.fill("work", func() error {
			m := s.message
			n++
			m.CorrelationID = strconv.Itoa(n)
			_, err := s.far.Publish(s.ctx, "work", m)
			return err
		})
		s.produce(s.from(1), "work")
		var retried atomic.Int64
		failed := map[string]bool{}
		s.work(s.from(2), "work", func(d *client.Delivery) error {
			switch id := d.CorrelationID; {
			case failed[id]:
				retried.Add(1)
			case id != "":
				failed[id] = true
				return d.Reject(s.ctx, "later")
			}
			return nil
		})
		s.await(&retried, stored)
	})
}

func TestEmptyQueueFlowsBesideThousandsOfEqualOnes(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	const queues = 2000
	lettersTest(t, command.VersionCurrent, func(t *testing.T, stage *takeStage) {
		s := &tightStage{takeStage: stage, ctx: t.Context()}
		for i := range queues {
			s.running.Go(func() {
				name := fmt.Sprint("q", i)
				err := s.near.CreateQueue(s.ctx, name, client.QueueSettings{})
				for err == nil {
					_, err = s.near.Publish(s.ctx, name, client.Message{TTL: time.Hour})
				}
				if !errors.Is(err, client.ErrMemory) {
					t.Error(err)
				}
			})
		}
		s.running.Wait()
		require.Empty(t, s.a.Alarms(0))
		s.wantFlow()
	}, func(o *Options) { o.BacklogLimit = queues * 5 * 120 })
}

func TestLeakedQueuesWithOneMessageEachAreHeld(t *testing.T) {
	tightTest(t, []string{"orders"}, func(t *testing.T, s *tightStage) {
		require.NoError(t, s.send(s.far, "orders"))
		s.drain("orders")
		var last string
		var err error
		for i := 0; err == nil && i < 2000; i++ {
			last = fmt.Sprint("reply-", i)
			s.declare(last, client.QueueSettings{}, client.QueueOptions{})
			err = s.send(s.far, last)
		}
		require.ErrorIs(t, err, s.full)
		require.ErrorContains(t, err, "queue "+last+" is held")
		held := s.a.HeldQueues(0)
		require.Len(t, held, 1)
		require.Contains(t, held[0].Detail, "It seems leaked")

		require.NoError(t, s.send(s.far, "orders"), "a queue that is in use")
		s.work(s.near, last, func(*client.Delivery) error { return nil })
		require.NoError(t, s.send(s.far, last), "a new queue with a consumer")
	})
}

func TestLeakedQueuesGetNoFirstMessageShortlyBeforeTheHeapAlarm(t *testing.T) {
	tightTest(t, nil, func(t *testing.T, s *tightStage) {
		for i := range 300 {
			s.declare(fmt.Sprint("reply-", i), client.QueueSettings{}, client.QueueOptions{})
		}
		require.NoError(t, s.send(s.far, "reply-0"))
		require.False(t, s.a.o.Budget.NoteHeap(budget.Heap{Live: 70 << 20, Limit: 100 << 20}))
		require.ErrorIs(t, s.send(s.far, "reply-1"), client.ErrMemory)
		require.NoError(t, s.send(s.far, "reply-0"))
		s.a.o.Budget.NoteHeap(budget.Heap{Live: 60 << 20, Limit: 100 << 20})
		require.NoError(t, s.send(s.far, "reply-1"))
	})
}

func TestRepeatedPublishToAHeldQueueGetsItsResult(t *testing.T) {
	p := newPair(t, func(o *Options) { o.BacklogLimit = 1200 })
	c := attached(t, p.b, 1)
	c.create("q")
	first := c.wantCode(c.publish("q", make([]string, 101)...), api.CodeOK)
	c.number--
	require.Equal(t, first.Index, c.wantCode(c.publish("q", make([]string, 101)...), api.CodeOK).Index)
	require.NotZero(t, c.wantCode(c.publish("q", ""), api.CodeBusy).Value)
}

func TestHeldQueueIsNamedOnlyToUsersWithARightOnIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSecured(t, userWith("publish:t"))
		share := s.b.o.Budget.NewShare(0, false, budget.Sizes{})
		share.Join()
		share.Update(budget.Usage{Stored: 1 << 20, FreeDisk: 1})
		s.root.ok(transport.OpTopicCreate, transport.TopicCreate{OpHeader: s.root.header(), Topic: "t"})
		s.root.ok(transport.OpSubscribe, transport.Subscribe{OpHeader: s.root.header(), Topic: "t", Filter: ">", Queue: "secret"})
		s.root.wantCode(s.root.publish("t", ""), api.CodeOK)
		require.Contains(t, s.root.wantCode(s.root.publish("t", ""), api.CodeBusy).Detail, "queue secret is held")
		u := s.attach(s.b, "u", 2)
		require.Contains(t, u.wantCode(u.publish("t", ""), api.CodeBusy).Detail, "queue "+api.HiddenName+" is held")
	})
}
