package broker

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// newJobs returns a stage whose queue q has these options.
func newJobs(t *testing.T, o client.QueueOptions) *takeStage {
	s := newTakeStage(t, client.QueueSettings{})
	require.NoError(t, s.far.ChangeQueue(t.Context(), "q", client.QueueChange{OptionsChange: client.OptionsChange{SetRules: o.Rules()}}))
	return s
}

func (s *takeStage) job(queue, id, body string) client.Receipt {
	s.t.Helper()
	r, err := s.far.Publish(s.t.Context(), queue, client.Message{DedupID: id, Body: []byte(body)})
	require.NoError(s.t, err)
	return r
}

func TestUniqueJobIsADuplicateUntilItIsAcked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobs(t, client.QueueOptions{Unique: true})
		first := s.job("q", "a", "one")
		taken := s.take(s.far, client.TakeOptions{}, "one")
		again := s.job("q", "a", "two")
		require.Equal(t, client.Receipt{ID: again.ID, Duplicate: true, First: first.ID}, again)
		require.NoError(t, s.settle(s.far, taken[0].Handle.Ack()))
		require.False(t, s.job("q", "a", "three").Duplicate)
		require.Equal(t, []string{"three"}, s.contents("q"))
	})
}

func TestSuccessorIsReplacedAndRunsAfterTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobs(t, client.QueueOptions{UniqueReplace: true})
		s.job("q", "a", "one")
		taken := s.take(s.far, client.TakeOptions{}, "one")
		kept, newer := s.job("q", "a", "two"), s.job("q", "a", "three")
		require.Equal(t, client.Receipt{ID: kept.ID}, kept)
		require.Equal(t, client.Receipt{ID: newer.ID, Replaced: true, First: kept.ID}, newer)

		s.take(s.far, client.TakeOptions{})
		require.True(t, browseAll(t, s.far, "q", client.Filter{})[1].Successor)
		require.Contains(t, s.reasons("q")[api.ExplainSuccessors], "1 unique job must wait")
		q := s.queue()
		require.Equal(t, []uint64{3, 1, 1, 1, 1}, []uint64{q.Published, q.Leased, q.Scheduled, q.Replaced, q.UniqueIDs})

		require.NoError(t, s.settle(s.far, taken[0].Handle.Ack()))
		s.take(s.far, client.TakeOptions{}, "three")
	})
}

func TestRedriveLeavesLettersWithTakenIDsAndGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobs(t, client.QueueOptions{Unique: true})
		for _, c := range []*client.Conn{s.near, s.far} { // the leader adds the IDs to its own and to forwarded moves
			s.job("q", "a", "dead a")
			s.job("q", "b", "dead b")
			dead := s.reject(2)
			s.job("q", "a", "new a")
			result, err := c.Redrive(t.Context(), client.RedriveOptions{From: "q.dlq", IDs: dead})
			require.NoError(t, err)
			require.Equal(t, []int{1, 1}, []int{result.Moved, result.Failed})
			require.ErrorIs(t, result.Errors[dead[0]], client.ErrIDTaken)
			require.Equal(t, []string{"new a", "dead b"}, s.contents("q"))
			require.Equal(t, dead[1], s.job("q", "b", "again").First)
			_, err = c.PurgeQueue(t.Context(), "q")
			require.NoError(t, err)
		}
		require.Equal(t, []string{"dead a", "dead a"}, s.contents("q.dlq"))
	})
}

// The leader finds other IDs for the repetition, because the record is gone.
func TestRepeatedMoveOfAUniqueJobGetsItsFirstResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobs(t, client.QueueOptions{Unique: true})
		id := s.job("q", "a", "one").ID
		s.reject(1)
		c := attached(t, s.b, 1)
		move := transport.Amend{OpHeader: c.header(), Queue: "q.dlq", Action: api.AmendMove, Items: []api.AmendItem{{Place: 1, Index: id.Index, Position: id.Position}}}
		first := c.wantCode(c.send(transport.OpAmend, move), api.CodeOK)
		require.NoError(t, s.settle(s.far, s.take(s.far, client.TakeOptions{}, "one")[0].Handle.Ack()))
		require.Equal(t, first.Index, c.wantCode(c.send(transport.OpAmend, move), api.CodeOK).Index)
	})
}

func TestLettersWithTakenIDsHoldUpNoOthersAndCostNoEntries(t *testing.T) {
	for _, limit := range []uint64{0, 2} { // with 2, the target has room for one letter only
		synctest.Test(t, func(t *testing.T) {
			const blocked = 250 // more than one move has
			s := newForwarding(t)
			s.declare("failed", client.QueueSettings{MaxMessages: limit}, client.QueueOptions{Unique: true})
			s.job("failed", "a", "there")
			for i := range blocked {
				s.job("q", "a", fmt.Sprint(i))
			}
			s.job("q", "b", "free")
			s.reject(blocked + 1)
			time.Sleep(refusedWait)
			require.Equal(t, []string{"there", "free"}, s.contents("failed"))
			s.wantNoEntries()
			if limit == 0 {
				require.Contains(t, s.reasons("q")[api.ExplainTargetTaken], "250 dead letters cannot be moved to the target failed")
			}

			_, err := s.near.PurgeQueue(t.Context(), "failed")
			require.NoError(t, err)
			time.Sleep(rereadWait)
			require.Equal(t, []string{"0"}, s.contents("failed"))
			require.False(t, slices.Contains(s.contents("q.dlq"), "0"))
		})
	}
}

func TestLettersWithTakenIDsAreReadLessOftenUntilANewOneComes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const longWait = 40 * time.Second // the letters were read after 31 s, and the next pause is 30 s
		s := newForwarding(t)
		s.declare("failed", client.QueueSettings{}, client.QueueOptions{Unique: true})
		s.job("failed", "a", "there")
		s.job("q", "a", "blocked")
		s.reject(1)
		time.Sleep(longWait)
		s.job("q", "b", "free")
		s.reject(1)
		time.Sleep(refusedWait)
		require.Equal(t, []string{"there", "free"}, s.contents("failed"))

		time.Sleep(longWait)
		_, err := s.near.PurgeQueue(t.Context(), "failed")
		require.NoError(t, err)
		time.Sleep(refusedWait)
		require.Empty(t, s.contents("failed"))
		time.Sleep(rereadWait)
		require.Equal(t, []string{"blocked"}, s.contents("failed"))
	})
}

// refusedWait is longer than the pause of the forwarder after letters that it could not move.
const refusedWait = 2 * time.Second

// rereadWait is longer than its longest pause after letters whose IDs were taken.
const rereadWait = 31 * time.Second
