package modeltest

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A new cluster starts with the state that the old one would have if every client had ended
// its session and given its taken messages back. Only the index and the tokens are higher.
func TestNewClusterHasTheStateWithoutSessions(t *testing.T) {
	c := newCoverage()
	rapid.Check(t, func(t *rapid.T) {
		h := newHistory(t, c)
		if percent(t, "raised at once") < 50 {
			h.apply(t, []Command{{Command: &command.SetVersion{Version: h.generate.newest}}})
		}
		for range entries / 4 {
			h.step(t)
		}
		h.keepUnusedQueues(t)
		h.apply(t, nil) // an entry that raises the version does not use the steady clock
		next, again := bounded(h.copied(t, h.state), h.bounds), bounded(h.copied(t, h.state), h.bounds)
		lastIndex := h.index + uint64(percent(t, "entries of raft"))
		const now = 1_800_000_000_000
		for _, s := range []fsm.State{next, again} {
			if err := s.StartNewCluster(lastIndex, now); err != nil {
				t.Fatal(err)
			}
		}
		sameHash(t, next, again, "new cluster")
		if next.Index() < lastIndex+1<<32 || next.Index() >= 1<<53 {
			t.Fatalf("the new cluster starts at %d after %d", next.Index(), lastIndex)
		}
		sameHash(t, next, h.copied(t, next), "new cluster, restored")
		h.endSessions(t)
		h.model.index = next.Index()
		h.model.skipPastTimes(now)
		if err := same(h.model, next); err != nil {
			t.Fatal(err)
		}
	})
}

// keepUnusedQueues removes auto-delete and expiry from all queues. A new cluster keeps such queues, unlike
// one whose clients end their sessions.
func (h *history) keepUnusedQueues(t *rapid.T) {
	head := command.OpHeader{Session: api.SessionID{'k'}}
	commands := []Command{{Command: &command.Open{Session: head.Session}}}
	for _, q := range h.model.queueList() {
		if r := q.options.rules; r.AutoDelete || r.ExpiresAfterMs > 0 {
			head.Number++
			change := api.OptionsChange{RemoveRules: api.RuleAutoDelete | api.RuleExpiresAfter}
			commands = append(commands, Command{Command: &command.QueueOptions{OpHeader: head, Queue: q.name, Change: change}})
		}
	}
	h.apply(t, commands)
}

// endSessions ends all sessions, in the order in which they were opened.
func (h *history) endSessions(t *rapid.T) {
	sessions := slices.SortedFunc(maps.Values(h.model.sessions), func(a, b *session) int { return int(a.serial) - int(b.serial) })
	ends := h.generate.endTakes()
	for _, x := range sessions {
		ends = append(ends, Command{Command: &command.End{Session: x.id, Connection: x.connection, Epoch: x.epoch}})
	}
	h.apply(t, ends)
}
