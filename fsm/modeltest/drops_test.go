package modeltest

import (
	"fmt"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// dropCounts has a count for each reason.
type dropCounts [api.DropReasons + 1]uint64

var deathDrops = map[string]api.DropReason{
	api.DeathRejected: api.DropRejected, api.DeathExpired: api.DropExpired, api.DeathOverflow: api.DropOverflow,
}

// discardDrops has the reasons by the detail of the trace events of a deleted queue.
var discardDrops = map[string]api.DropReason{
	"": api.DropQueueDeleted, "with its topic": api.DropQueueDeleted,
	"with its session": api.DropQueueUnused, "because it was unused": api.DropQueueUnused,
}

// drop counts stored messages that end without an ack.
func (m *Model) drop(q *queue, reason api.DropReason, n int) {
	for range n {
		q.dropped++
		m.count(q, reason)
	}
}

// count counts a message that is dropped, or not stored. q is nil if it has reached no queue.
func (m *Model) count(q *queue, reason api.DropReason) {
	m.drops[reason]++
	if q != nil && m.version >= 4 {
		q.drops[reason]++
	}
}

// whyUnrouted returns why a routed message has no queue.
func (m *Model) whyUnrouted(d Draft) api.DropReason {
	d.Address.Except = nil
	switch {
	case !d.Address.DeadLetter:
		return api.DropUnroutable
	case len(m.allDestinations(d)) > 0:
		return api.DropCircle
	}
	return api.DropNoRoute
}

// conserved reports whether each message that a queue has stored is still there, was acked, has moved to
// another queue, or was dropped for a reason.
func (q *queue) conserved() bool {
	return q.published == uint64(len(q.messages))+q.acked+q.moved+q.dropped
}

// checkBooks checks that no message of any queue, also of a deleted one, has vanished, and that the machine
// has counted the drops of the model. The other numbers of the balance are compared by same.
func checkBooks(m *Model, s fsm.State) error {
	for _, q := range m.queuesByID {
		if !q.conserved() {
			return fmt.Errorf("queue %s has stored %d messages: %d wait, %d were acked, %d moved and %d dropped",
				q.name, q.published, len(q.messages), q.acked, q.moved, q.dropped)
		}
		var got dropCounts
		counts, exists := s.QueueCounts(q.id)
		for _, d := range counts.Drops {
			got[d.Reason] = d.Messages
		}
		if exists && got != q.drops {
			return fmt.Errorf("queue %s has the drops %v, want %v", q.name, got, q.drops)
		}
	}
	if m.drops[0] > 0 {
		return fmt.Errorf("%d drops have no reason", m.drops[0])
	}
	for _, d := range s.DropTotals() {
		if d.Messages != m.drops[d.Reason] {
			return fmt.Errorf("%d drops for the reason %v, want %d", d.Messages, d.Reason, m.drops[d.Reason])
		}
	}
	return nil
}

// lookAtDrops notes the version of an entry, and the reasons that its history has had so far.
func (c *coverage) lookAtDrops(m *Model) {
	c.seen[fmt.Sprint("entries of version ", m.version)]++
	for reason, n := range m.drops {
		c.see(n > 0, "dropped: "+api.DropReason(reason).String())
	}
}

// sinceVersion3 returns the newest version, or one that a cluster has during its upgrade.
func sinceVersion3(t *rapid.T) command.Version {
	return choose(t, "version", 3, 4, 5, 6, 7, 8, 9, 10, command.VersionCurrent)
}
