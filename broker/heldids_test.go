package broker

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
)

var remembering = client.QueueSettings{Dedup: 30 * time.Second, DedupCapacity: 1000}

func heapOf(live int64) func(int64, int64) (int64, int64) {
	return func(int64, int64) (int64, int64) { return live, 160_000 }
}

// idsTest runs a test on a node of 160,000 bytes, whose alarm begins at 120,000. heap sets its live data.
func idsTest(t *testing.T, replicas uint32, test func(t *testing.T, s *takeStage, heap func(live int64))) {
	lettersTest(t, command.VersionCurrent, func(t *testing.T, s *takeStage) {
		for group := range replicas {
			share := s.a.o.Budget.NewShare(group, false, budget.Sizes{})
			share.Join()
		}
		s.declare("payments", remembering, client.QueueOptions{})
		s.declare("other", remembering, client.QueueOptions{})
		s.publishIDs("other", 10)
		test(t, s, func(live int64) {
			for range time.Minute / sampleEvery {
				s.a.monitor.noteHeap(heapOf(live), false)
			}
		})
	}, func(o *Options) { o.BacklogLimit = 80_000 })
}

func (s *takeStage) publishIDs(to string, n int) {
	for i := range n {
		_, err := s.near.Publish(s.t.Context(), to, client.Message{Subject: "s", DedupID: fmt.Sprint(i)})
		require.NoError(s.t, err)
	}
}

func TestAQueueIsHeldShortlyBeforeItsIDsRaiseTheAlarm(t *testing.T) {
	for replicas, alarm := range map[uint32]int64{1: 120_000, 2: 140_000} {
		idsTest(t, replicas, func(t *testing.T, s *takeStage, heap func(int64)) {
			send := func(queue string) error {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				_, err := s.far.Publish(ctx, queue, client.Message{DedupID: time.Now().String()})
				return err
			}
			s.publishIDs("payments", 200)
			use := func(live int64) limit.Use {
				heap(live)
				var uses limit.Uses
				s.a.NoteLimits(t.Context(), &uses)
				return uses[limit.BacklogMemory]
			}
			require.False(t, use(alarm/2).High())
			near := use(alarm - 138*fsm.IDBytes)
			require.Greater(t, near.Part(), 0.8, "the operator hears of it first")
			require.Regexp(t, "payments.*dedup-window", near.Of+near.Remedy)
			s.a.monitor.noteHeap(heapOf(alarm-2000), false)
			require.NoError(t, send("payments"), "a brief peak holds nobody")
			_, err := s.near.PurgeQueue(t.Context(), "payments")
			require.NoError(t, err)

			heap(alarm - 92*fsm.IDBytes) // less than half the memory of the IDs is left
			require.ErrorContains(t, send("payments"), "queue payments is held, because its deduplication IDs")
			require.NoError(t, send("other"))
			for _, text := range []string{fmt.Sprint(s.a.HeldQueues(0)), s.reasons("payments")[api.ExplainHeld]} {
				require.Regexp(t, "(?s)201 deduplication IDs.*Wait .*--memory-limit.*queue purge payments --dedup-ids", text)
				require.Regexp(t, "permanently deletes.*duplicates", text)
			}

			time.Sleep(remembering.Dedup + time.Second)
			require.NoError(t, send("payments"))
			require.Empty(t, s.a.HeldQueues(0))
		})
	}
}

func TestAFIFOTopicOfSNSIsHeldShortlyBeforeItsIDsRaiseTheAlarm(t *testing.T) {
	const alarm = 120_000
	idsTest(t, 1, func(t *testing.T, s *takeStage, heap func(int64)) {
		_, err := s.near.CreateExchange(t.Context(), "events.fifo", client.Exchange{Labels: map[string]string{snstopic.Label: "true"}})
		require.NoError(t, err)
		require.NoError(t, s.near.Bind(t.Context(), client.Binding{Source: "events.fifo", Destination: "payments", Key: "k"}))
		send := func(id any, mark routed.Mark) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			r, tx := client.Route{Exchange: "events.fifo", Keys: []string{"k"}, Message: client.Message{DedupID: fmt.Sprint(id)}}, s.far.NewTx()
			client.Internal{}.MarkRoute(&r, mark)
			tx.Route(r)
			_, err := tx.Commit(ctx)
			return err
		}
		for i := range 200 {
			require.NoError(t, send(i, routed.Filtered))
		}
		heap(alarm - 138*fsm.IDBytes)
		var uses limit.Uses
		s.a.NoteLimits(t.Context(), &uses)
		require.Greater(t, uses[limit.BacklogMemory].Part(), 0.8, "the operator hears of it first")
		require.Equal(t, "events.fifo", uses[limit.BacklogMemory].Of)
		require.NoError(t, send("early", routed.First))

		heap(alarm - 92*fsm.IDBytes)
		for _, mark := range []routed.Mark{routed.First, routed.Filtered} {
			require.ErrorContains(t, send("late", mark), "topic events.fifo is held, because its deduplication IDs")
		}
		s.publishIDs("payments", 1)
		require.Contains(t, s.reasons("payments")[api.ExplainSiblingHeld], "an SNS topic of this queue is held")
		for _, live := range []int64{alarm - 92*fsm.IDBytes, alarm + 10_000} {
			heap(live)
			require.Len(t, s.a.HeldQueues(0), 1)
			require.Regexp(t, "Name:events.fifo .*201 deduplication IDs.*five minutes.*SNS:true", fmt.Sprintf("%+v", s.a.HeldQueues(0)))
		}

		heap(0)
		time.Sleep(5*time.Minute + time.Second)
		heap(alarm - 92*fsm.IDBytes)
		require.NoError(t, send("late", routed.First))
		require.Empty(t, s.a.HeldQueues(0))
	})
}

func TestTheMemoryAlarmNamesTheLargestOwnerOfIDs(t *testing.T) {
	idsTest(t, 1, func(t *testing.T, s *takeStage, heap func(int64)) {
		duringAlarm := func() string {
			require.Empty(t, s.a.HeldQueues(0))
			heap(130_000)
			defer heap(0)
			return fmt.Sprintf("%+v", s.a.HeldQueues(0))
		}
		require.Equal(t, "[]", duringAlarm(), "a few IDs are not the cause")
		s.publishIDs("other", 50)
		s.publishIDs("payments", 60)
		require.Regexp(t, "Name:payments .* 60 deduplication IDs.*Wait .*--dedup-ids", duringAlarm())

		require.NoError(t, s.near.CreateTopic(t.Context(), "news", client.TopicSettings{Dedup: time.Hour, DedupCapacity: 1000}))
		require.NoError(t, s.near.Subscribe(t.Context(), client.Subscription{Topic: "news", Queue: "reader"}))
		s.publishIDs("news", 70)
		require.Regexp(t, "Name:news .* 70 deduplication IDs.*Wait .*Topic:true", duringAlarm())
		require.NotContains(t, duringAlarm(), "--dedup-ids")
	})
}

func TestAPurgeOfIDsIsOfferedOnlyForALargeShare(t *testing.T) {
	idsTest(t, 1, func(t *testing.T, s *takeStage, heap func(int64)) {
		for i := range 5 {
			s.declare(fmt.Sprint("q", i), remembering, client.QueueOptions{})
			s.publishIDs(fmt.Sprint("q", i), 100+i)
			_, err := s.near.PurgeQueue(t.Context(), fmt.Sprint("q", i))
			require.NoError(t, err)
		}
		heap(130_000)
		alarm := fmt.Sprint(s.a.HeldQueues(0))
		heap(0)
		heap(115_000) // less than half the memory of q4's IDs is left before the alarm
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := s.far.Publish(ctx, "q4", client.Message{DedupID: "new"})
		require.ErrorContains(t, err, "queue q4 is held, because its deduplication IDs")
		require.Empty(t, s.a.Alarms(0))
		for _, text := range []string{alarm, fmt.Sprint(s.a.HeldQueues(0)), s.reasons("q4")[api.ExplainHeld]} {
			require.Regexp(t, "(?s)104 deduplication IDs.*Wait .*--memory-limit", text)
			require.NotContains(t, text, "--dedup-ids")
		}
	})
}

func TestTheHeapAlarmSeesNewIDsBeforeTheNextRegularCheck(t *testing.T) {
	lettersTest(t, command.VersionCurrent, func(t *testing.T, s *takeStage) {
		require.NoError(t, s.near.CreateTopic(t.Context(), "news", client.TopicSettings{Dedup: time.Hour, DedupCapacity: 1000}))
		awaitSample()
		require.Empty(t, s.a.Alarms(0))
		s.publishIDs("news", 100)
		time.Sleep(sampleEvery / 10)
		require.Equal(t, []string{"memory"}, s.a.Alarms(0))
	}, func(o *Options) {
		o.Heap = func(counted, _ int64) (int64, int64) { return 750_000 - 100*fsm.IDBytes + counted, 1_000_000 }
	})
}

func TestTheHeapLeavesRoomForCopiesOfQueuesOnlyBesideIDs(t *testing.T) {
	idsTest(t, 1, func(t *testing.T, s *takeStage, _ func(int64)) {
		room := func() (queues int64) {
			s.a.monitor.noteHeap(func(_, q int64) (int64, int64) { queues = q; return 0, 160_000 }, false)
			return queues
		}
		require.EqualValues(t, 10*fsm.IDBytes, room(), "no more than the few IDs take")
		s.publishIDs("payments", 200)
		few := room()
		s.declare("third", remembering, client.QueueOptions{})
		require.Greater(t, room(), few)
	})
}

func TestNoLossIsOfferedForASmallQueueThatIDsHaveCrowdedOut(t *testing.T) {
	idsTest(t, 1, func(t *testing.T, s *takeStage, _ func(int64)) {
		report := func(queue string) *heldReport {
			sh, h := s.a.replicas.get(0).shard, dispatch.HeldQueue{}
			h.Name, h.Cause = queue, api.CauseMemory
			sh.group.View(func(v fsm.View) {
				q, _ := v.Queue(queue)
				h.ID, h.Backlog = q.Incarnation, v.Backlog(q.Incarnation)
			})
			return readHeld(t.Context(), sh, h, nil)
		}
		advice := func(queue string) string { return fmt.Sprint(report(queue).summary()) }
		require.Contains(t, advice("other"), "queue purge", "a few IDs are not the cause")
		s.publishIDs("payments", 200)
		require.Regexp(t, "Deduplication IDs .*consumers.*Wait until IDs expire", advice("other"))
		require.NotContains(t, advice("other"), "deletes")
		require.Contains(t, advice("payments"), "queue purge", "its messages are worth it")

		dead := report("other")
		dead.mostlyLetters = true // on so small a node, one real letter would be a large backlog
		require.Equal(t, []api.Remedy{waitForIDs}, dead.remedies(), "consumers do not get dead letters")
	})
}
