package fsm

import (
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
)

// One blocked message group hardly shows in the counts of a busy queue, so an explanation names the groups
// that have waited longest.

const waitingGroupsMax = 5

// WaitingGroup is a message group whose ready messages cannot be delivered.
type WaitingGroup struct {
	Name        string
	Kind        string // api.ExplainGroupsBusy, ExplainGroupsBlocked or ExplainGroupsParked
	Messages    uint64 // in any state
	SinceMillis int64  // wall clock since which its first ready message has waited

	Holder Holder // of a busy group

	// Of a blocked group: the message that waits for its retry. Zero if the search has not reached it.
	Failed      api.MessageID
	Attempts    uint32
	Error       string
	RetryMillis int64 // wall clock
}

// groupWait is a candidate for a WaitingGroup.
type groupWait struct {
	group *subqueue
	kind  string
	since int64
}

// noteWait keeps a group if it is among those that have waited longest.
func (e *explainer) noteWait(l *subqueue, kind string) {
	_, m, ok := l.readyList.front()
	if !ok {
		return
	}
	since, _ := m.waitsSince()
	since = max(since, m.more.movedAt())
	at := len(e.waits)
	for at > 0 && since < e.waits[at-1].since {
		at--
	}
	e.waits = slices.Insert(e.waits, at, groupWait{l, kind, since})
	e.waits = e.waits[:min(len(e.waits), waitingGroupsMax)]
}

// longestWaits describes the groups that noteWait has kept.
func (e *explainer) longestWaits() (all []WaitingGroup) {
	for _, w := range e.waits {
		g := WaitingGroup{Name: w.group.group, Kind: w.kind, Messages: w.group.messages, SinceMillis: w.since}
		if w.kind == api.ExplainGroupsBlocked {
			e.findRetry(w.group, &g)
		} else if c, ok := e.s.consumers.Get(w.group.last); ok && w.kind == api.ExplainGroupsBusy {
			g.Holder = e.s.holder(c)
		}
		all = append(all, g)
	}
	return all
}

// findRetry adds the first message of a blocked group that waits for its retry. Scheduled messages may be before it.
func (e *explainer) findRetry(l *subqueue, g *WaitingGroup) {
	looked := 0
	l.waits.Scan(func(sequence uint64, _ struct{}) bool {
		m, _ := e.q.waiting.Get(sequence)
		if !m.retries() {
			looked++
			return looked < explainMax/waitingGroupsMax
		}
		g.Failed = api.MessageID{Group: e.s.group, Index: m.index, Position: m.position}
		g.Attempts, g.RetryMillis = m.attempts, e.s.clock.OnWall(m.at.int64())
		// The user may have no right on another queue in which the message has failed.
		if text := m.lastError(); text != "" && m.more.history[len(m.more.history)-1].Queue == "" {
			g.Error = text
		}
		return false
	})
}
