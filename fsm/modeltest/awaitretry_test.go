package modeltest

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestQueuesThatWaitForRetriesAgreeWithTheModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	c := newCoverage()
	floors := []string{api.ExplainAwaitsRetry, api.ExplainAloneWaits}
	reached := func() bool { return c.seen[floors[0]] >= seenMin && c.seen[floors[1]] > 0 }
	checkUntil(t, reached, func(t *rapid.T) {
		h := newHistory(t, c)
		h.generate.newest, h.generate.crashes, h.generate.ordered = command.VersionCurrent, true, true
		h.apply(t, []Command{{Command: &command.SetVersion{Version: command.VersionCurrent}}})
		for range entries {
			h.step(t)
			var all reasons
			for _, q := range h.generate.m.queueList() {
				q.orderCauses(&all)
			}
			for _, y := range all {
				c.seen[y.Kind]++
			}
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if !reached() && !t.Failed() {
		t.Errorf("the run did not reach all of %v", floors)
	}
}

func (q *queue) keepsOrder() bool { return q.settings.Exclusive && q.options.rules.WaitForRetry }

func (q *queue) awaitsRetry() bool { return q.keepsOrder() && q.count(retrying) > 0 }

// orderCauses adds the causes why a queue holds back ready messages to keep their order.
func (q *queue) orderCauses(all *reasons) {
	if q.awaitsRetry() {
		all.some(api.ExplainAwaitsRetry, q.count(ready))
	}
	if next := q.nextMessage(); q.keepsOrder() && q.active != nil && next != nil && next.suspect {
		leases := uint64(len(q.active.leased))
		all.add(leases > 0, fsm.ExplainedCause{Kind: api.ExplainAloneWaits, Count: 1, Held: leases})
	}
}
