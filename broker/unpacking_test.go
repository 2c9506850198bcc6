package broker

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
)

const packedLetters = 3000

// packedTest runs a test with letters in "jobs.dlq" that fit into memory only while they are packed.
func packedTest(t *testing.T, groups int, test func(*testing.T, *takeStage)) {
	lettersTest(t, command.VersionCurrent, func(t *testing.T, s *takeStage) {
		s.declare("jobs", client.QueueSettings{MaxMessages: 100, Overflow: client.OverflowDropOldest}, client.QueueOptions{})
		s.declare("to", client.QueueSettings{}, client.QueueOptions{})
		batch := make([]client.Message, 100)
		for i := range batch {
			if groups > 0 {
				batch[i].GroupKey = strconv.Itoa(i % groups)
			}
		}
		for range 1 + packedLetters/len(batch) {
			_, err := s.near.PublishBatch(t.Context(), "jobs", batch)
			require.NoError(t, err)
		}
		require.EqualValues(t, packedLetters, s.readyIn("jobs.dlq"))
		test(t, s)
	}, func(o *Options) { o.BacklogLimit = 340_000 })
}

func (s *takeStage) readyIn(queue string) uint64 {
	q, err := s.near.Queue(s.t.Context(), queue)
	require.NoError(s.t, err)
	return q.Ready
}

func (s *takeStage) redriveJobs(c *client.Conn) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
	defer cancel()
	_, err := c.Redrive(ctx, client.RedriveOptions{From: "jobs.dlq", To: "to"})
	return err
}

func TestARedriveIntoMessageGroupsWaitsForMemory(t *testing.T) {
	packedTest(t, 20, func(t *testing.T, s *takeStage) {
		for _, c := range []*client.Conn{s.near, s.far} {
			require.ErrorContains(t, s.redriveJobs(c), "the target to is busy (memory)")
			require.Empty(t, s.a.Alarms(0))
		}
		first, err := s.near.PurgeQueue(t.Context(), "to")
		require.NoError(t, err)
		require.NoError(t, s.redriveJobs(s.far))
		require.EqualValues(t, packedLetters, first+s.readyIn("to"))
	})
}

func TestAnAlarmStopsOnlyTheLettersThatWouldBeUnpacked(t *testing.T) {
	forward := func(change client.QueueChange) func(*takeStage) {
		return func(s *takeStage) {
			require.NoError(s.t, s.near.ChangeQueue(s.t.Context(), "jobs", change))
			time.Sleep(10 * time.Second)
		}
	}
	route := routeTo("to")
	for name, move := range map[string]func(*takeStage){
		"redrive":  func(s *takeStage) { _ = s.redriveJobs(s.far) }, // with groups it times out
		"target":   forward(client.QueueChange{OptionsChange: client.OptionsChange{DeadLetterTarget: new("to")}}),
		"exchange": forward(client.QueueChange{OptionsChange: client.OptionsChange{SetRules: route.Rules()}}),
	} {
		for _, groups := range []int{0, 20} {
			packedTest(t, groups, func(t *testing.T, s *takeStage) {
				batch := make([]client.Message, 500)
				for i := range batch {
					batch[i].GroupKey = strconv.Itoa(i)
				}
				s.declare("large", client.QueueSettings{}, client.QueueOptions{})
				_, err := s.near.PublishBatch(t.Context(), "large", batch)
				require.NoError(t, err)
				time.Sleep(time.Second)
				require.NotEmpty(t, s.a.Alarms(0))
				move(s)
				require.Equal(t, groups > 0, s.readyIn("jobs.dlq") > 0, "%s with %d groups", name, groups)
			})
		}
	}
}

func TestAFewLettersReturnToAHeldQueue(t *testing.T) {
	packedTest(t, 20, func(t *testing.T, s *takeStage) {
		var err error
		for i := 0; err == nil; i++ {
			_, err = s.near.Publish(t.Context(), "to", client.Message{GroupKey: strconv.Itoa(i)})
		}
		require.ErrorContains(t, err, "queue to is held")
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err = s.far.Redrive(ctx, client.RedriveOptions{From: "jobs.dlq", To: "to", Limit: 1})
		require.NoError(t, err)
		require.EqualValues(t, packedLetters-1, s.readyIn("jobs.dlq"))
	})
}
