package broker

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
)

// The memory of a wideStage has room for about 2,400 copies with a group of their own, which are 48 messages.
const wideLimit, wideQueues = 2_000_000, 50

// wideStage has queues that subscribe to the topic events, and are bound to amq.fanout.
type wideStage struct {
	*takeStage
	queues []string
	peak   atomic.Uint64 // of the memory of messages
}

// wideTest fails if the copies ever take more than the room, from where they could raise the alarm.
func wideTest(t *testing.T, test func(*testing.T, *wideStage), change ...func(*Options)) {
	lettersTest(t, command.VersionCurrent, func(t *testing.T, stage *takeStage) {
		s := &wideStage{takeStage: stage}
		require.NoError(t, s.near.CreateTopic(t.Context(), "events", client.TopicSettings{}))
		for i := range wideQueues {
			s.queues = append(s.queues, fmt.Sprint("sub", i))
			require.NoError(t, s.near.Subscribe(t.Context(), client.Subscription{Topic: "events", Queue: s.queues[i]}))
		}
		s.bindTo("amq.fanout", "", s.queues...)
		ctx, stop := context.WithCancel(t.Context())
		var watching sync.WaitGroup
		defer watching.Wait()
		defer stop()
		watching.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(commitTime) {
				s.g.View(func(v fsm.View) { s.peak.Store(max(s.peak.Load(), v.MessageMemory())) })
			}
		})
		test(t, s)
		time.Sleep(time.Second)
		require.Less(t, s.peak.Load(), uint64(wideLimit+wideLimit/16))
	}, append(change, func(o *Options) { o.BacklogLimit = wideLimit })...)
}

// grouped returns messages that each begin a group. Their bodies are their positions.
func grouped(prefix string, n int) []client.Message {
	all := make([]client.Message, n)
	for i := range all {
		all[i] = client.Message{Subject: "a", GroupKey: fmt.Sprint(prefix, "-", i), Body: []byte(strconv.Itoa(i))}
	}
	return all
}

func commitAll(ctx context.Context, c *client.Conn, messages []client.Message) error {
	tx := c.NewTx()
	for _, m := range messages {
		tx.Route(client.Route{Exchange: "amq.fanout", Message: m})
	}
	_, err := tx.Commit(ctx)
	return err
}

// wantFilled checks that the publishers have got most of the room, and that another queue goes on.
func (s *wideStage) wantFilled() {
	s.t.Helper()
	time.Sleep(time.Second)
	require.Greater(s.t, s.peak.Load(), uint64(wideLimit/2))
	s.declare("other", client.QueueSettings{}, client.QueueOptions{})
	s.put("other", "hello")
}

// consumeAll acks the messages of all queues, and returns a function that returns the bodies of the first queue.
func (s *wideStage) consumeAll() (bodies func() []string) {
	var mu sync.Mutex
	var first []string
	conn := s.dial(s.a)
	for _, queue := range s.queues {
		_, err := conn.Stream(s.t.Context(), queue, client.StreamOptions{Credit: 100}, func(all []*client.Delivery) {
			mu.Lock()
			defer mu.Unlock()
			for _, d := range all {
				if queue == s.queues[0] {
					first = append(first, string(d.Body))
				}
				d.AckAsync(nil)
			}
		}, func(error) {})
		require.NoError(s.t, err)
	}
	return func() []string {
		time.Sleep(time.Second)
		mu.Lock()
		defer mu.Unlock()
		return first
	}
}

func TestPublishesToManyQueuesCountWithTheirCopies(t *testing.T) {
	route := func(ctx context.Context, c *client.Conn, r client.Route, messages []client.Message) {
		for _, r.Message = range messages {
			_ = c.RouteAsync(ctx, r, func(client.Receipt, error) {})
		}
		_ = c.Flush(ctx)
	}
	// Most of the messages are refused.
	for name, publish := range map[string]func(context.Context, *wideStage, *client.Conn, []client.Message){
		"topic": func(ctx context.Context, _ *wideStage, c *client.Conn, all []client.Message) {
			_, _ = c.PublishBatch(ctx, "events", all)
		},
		"exchange": func(ctx context.Context, _ *wideStage, c *client.Conn, all []client.Message) {
			route(ctx, c, client.Route{Exchange: "amq.fanout"}, all)
		},
		"further keys": func(ctx context.Context, s *wideStage, c *client.Conn, all []client.Message) {
			route(ctx, c, client.Route{Keys: s.queues}, all)
		},
		"transaction": func(ctx context.Context, _ *wideStage, c *client.Conn, all []client.Message) {
			_ = commitAll(ctx, c, all[:30]) // one fits, and two do not
		},
	} {
		t.Run(name, func(t *testing.T) {
			wideTest(t, func(t *testing.T, s *wideStage) {
				var publishers sync.WaitGroup
				for p, c := range []*client.Conn{s.near, s.far, s.near, s.far} {
					publishers.Go(func() { publish(t.Context(), s, c, grouped(strconv.Itoa(p), 200)) })
				}
				publishers.Wait()
				s.wantFilled()
			})
		})
	}
}

func TestABatchWhoseCopiesExceedTheMemoryPassesInParts(t *testing.T) {
	messages := grouped("order", 200)
	var want []string
	for _, m := range messages {
		want = append(want, string(m.Body))
	}
	t.Run("in order", func(t *testing.T) {
		wideTest(t, func(t *testing.T, s *wideStage) {
			bodies := s.consumeAll()
			results, err := s.far.PublishBatch(t.Context(), "events", messages)
			require.NoError(t, err)
			for _, r := range results {
				require.NoError(t, r.Err)
			}
			require.Equal(t, want, bodies())
		})
	})
	t.Run("of many callers", func(t *testing.T) {
		wideTest(t, func(t *testing.T, s *wideStage) {
			bodies := s.consumeAll()
			var callers sync.WaitGroup
			for _, m := range messages {
				callers.Go(func() {
					_, err := s.far.Publish(t.Context(), "events", m)
					assert.NoError(t, err)
				})
			}
			callers.Wait()
			require.ElementsMatch(t, want, bodies())
		})
	})
}

func TestATransactionWaitsOnlyForRoomThatCanCome(t *testing.T) {
	wideTest(t, func(t *testing.T, s *wideStage) {
		for _, c := range []*client.Conn{s.near, s.far} {
			err := commitAll(t.Context(), c, grouped("huge", 60))
			require.ErrorIs(t, err, client.ErrTooLarge)
			require.ErrorContains(t, err, "--memory-limit")
		}
		require.NoError(t, commitAll(t.Context(), s.far, grouped("first", 40)))
		require.ErrorIs(t, commitAll(t.Context(), s.far, grouped("second", 40)), client.ErrMemory)
		s.consumeAll()()
		require.NoError(t, commitAll(t.Context(), s.far, grouped("second", 40)))
	})
}

func TestSchedulesOfAWideTopicWaitForItsQueues(t *testing.T) {
	wideTest(t, func(t *testing.T, s *wideStage) {
		s.declare("q", client.QueueSettings{}, client.QueueOptions{})
		for i, m := range grouped("tenant", 100) {
			_, err := s.near.Schedules().Create(t.Context(), client.Schedule{Target: "events", Name: strconv.Itoa(i), Cron: "* * * * *", Message: m})
			require.NoError(t, err)
		}
		_, err := s.near.Schedules().Create(t.Context(), client.Schedule{Target: "q", Name: "tick", Every: 10 * time.Second})
		require.NoError(t, err)
		time.Sleep(95 * time.Second)
		s.wantFilled()
		require.EqualValues(t, 9, s.queue().Published, "other schedules go on")
		last, err := s.near.Schedules().Get(t.Context(), "events", "99")
		require.NoError(t, err)
		require.Contains(t, last.Refused, "is held")

		bodies := s.consumeAll()
		time.Sleep(10 * time.Second)
		require.Len(t, bodies(), 100)
	})
}

func TestDeadLettersForManyQueuesCountWithTheirCopies(t *testing.T) {
	wideTest(t, func(t *testing.T, s *wideStage) {
		s.declare("q", client.QueueSettings{}, routeThrough("amq.fanout"))
		_, err := s.near.PublishBatch(t.Context(), "q", grouped("order", 100))
		require.NoError(t, err)
		s.reject(100)
		s.wantFilled()

		bodies := s.consumeAll()
		time.Sleep(10 * time.Second)
		require.Len(t, bodies(), 100)
	})
}

func TestAFanOutIsHeldForTheIDsOfAllItsQueues(t *testing.T) {
	idsTest(t, 1, func(t *testing.T, s *takeStage, heap func(int64)) {
		send := func(id int) error {
			_, err := s.far.Route(t.Context(), client.Route{Exchange: "amq.fanout", Message: client.Message{DedupID: strconv.Itoa(id)}})
			return err
		}
		for i := range 20 {
			s.declare(fmt.Sprint("sub", i), remembering, client.QueueOptions{})
			s.bindTo("amq.fanout", "", fmt.Sprint("sub", i))
		}
		for id := range 10 {
			require.NoError(t, send(id))
		}
		heap(120_000 - 92*fsm.IDBytes) // less than half the memory of the IDs is left
		require.ErrorContains(t, send(10), "is held, because its deduplication IDs")
		s.put("other", "hello")
		time.Sleep(remembering.Dedup + time.Second)
		require.NoError(t, send(10))
	})
}

func TestATransactionForEmptyQueuesPassesAHeldQueue(t *testing.T) {
	wideTest(t, func(t *testing.T, s *wideStage) {
		s.declare("big", client.QueueSettings{}, client.QueueOptions{})
		for i, err := 0, error(nil); err == nil; i++ {
			_, err = s.near.Publish(t.Context(), "big", grouped(strconv.Itoa(i), 1)[0])
		}
		require.NoError(t, commitAll(t.Context(), s.far, grouped("order", 2)), "its copies take more than a reserve")
	})
}

func TestAHeapThatHasJustBeenEmptiedRefusesNoTransactionForGood(t *testing.T) {
	wideTest(t, func(t *testing.T, s *wideStage) {
		share := s.a.o.Budget.NewShare(0, false, budget.Sizes{})
		share.Join()
		require.NoError(t, commitAll(t.Context(), s.far, grouped("first", 40)))
		s.consumeAll()()
		s.a.monitor.noteHeap(func(int64, int64) (int64, int64) { return wideLimit, 2 * wideLimit }, false)
		share.Update(budget.Usage{FreeDisk: 1 << 40})
		require.ErrorIs(t, commitAll(t.Context(), s.far, grouped("second", 40)), client.ErrMemory)
		time.Sleep(time.Minute)
		require.ErrorIs(t, commitAll(t.Context(), s.far, grouped("second", 40)), client.ErrTooLarge)
	}, func(o *Options) { o.Budget = budget.New(budget.Options{Memory: 2 * wideLimit}) })
}
