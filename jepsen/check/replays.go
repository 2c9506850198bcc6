package check

import (
	"slices"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// The operations on the history of a queue. A Replay lasts from its first call to the one that succeeds.
const (
	Keep       history.Kind = "keep"        // the event that the history exists
	Replay     history.Kind = "replay"      // of Range into a new queue; Value is the number of messages that it reports
	ReplayCall history.Kind = "replay_call" // one call of a Replay; Value is 1 if it has continued an earlier one

	// These events list the history and the queues of the replays, in their order. ID is that of the first publish.
	Kept     history.Kind = "kept" // with Stored
	Replayed history.Kind = "replayed"

	// NoHistories is the event that the cluster is too old for a history.
	NoHistories history.Kind = "no_histories"
)

// CodeStopped is the code of a ReplayCall whose replay the cluster has stopped for a failure.
const CodeStopped = "stopped"

// KindStopped is the problem that a replay did not go on by itself.
const KindStopped = "stopped"

// damaging is the nemesis that may stop a replay, because a node cannot read a body until it has repaired it.
const damaging = "bit-rot"

// Replays checks that the history of a queue has each confirmed message once, and that each replay has published
// exactly its range of that history.
type Replays struct {
	Workload string
	// Floors of the kept messages, of the replayed ones, and of the calls that have continued a replay.
	Kept, Replayed, Continued int64
}

func (Replays) Name() string { return "replays" }

// replaysCheck is a check in progress.
type replaysCheck struct {
	v         *Verdict
	keep      *history.Op
	publishes []*history.Op
	published map[history.Key]*history.Op
	delivered map[history.Key]bool
	kept      []*history.Op
	replays   []*history.Op
	copies    map[string][]*history.Op // by queue
}

// Check takes time linear in the kept messages for each replay.
func (c Replays) Check(run *history.Run) Verdict {
	v := NewVerdict(c.Name(), c.Workload)
	x := replaysCheck{v: v, published: map[history.Key]*history.Op{}, delivered: map[history.Key]bool{}, copies: map[string][]*history.Op{}}
	var replayed, continued, inFaults int64
	for _, o := range pick(run, c.Workload, nil) {
		switch o.Kind {
		case NoHistories:
			v.Notes["cluster too old"] = 1
			return v.Done()
		case Keep:
			x.keep = o
		case history.Publish:
			x.publishes = append(x.publishes, o)
			x.published[o.Key] = o
		case history.Deliver:
			x.delivered[o.Key] = true
		case Kept:
			x.kept = append(x.kept, o)
		case Replay:
			x.replays = append(x.replays, o)
		case Replayed:
			x.copies[o.Queue] = append(x.copies[o.Queue], o)
			replayed++
		case ReplayCall:
			continued += int64(o.Value)
			if slices.ContainsFunc(run.Faults, func(f history.Fault) bool { return o.Call < f.To && o.Return > f.From }) {
				inFaults++
			}
			if o.Code == CodeStopped && run.Nemesis != damaging {
				v.Add(KindStopped, o.Return, "%s: %s", o, o.Error)
			}
		}
	}
	if x.keep == nil || run.Drained == 0 {
		v.Undecided("the history and the replays were not listed")
		return v.Done()
	}
	x.history()
	for _, o := range x.replays {
		x.replay(o)
	}
	faultsFloor := int64(min(1, len(run.Faults)))
	if len(x.publishes) > 0 && x.publishes[0].Call < x.keep.Return {
		v.Notes["kept only after an upgrade"] = 1
		c.Kept, c.Replayed, c.Continued, faultsFloor = 0, 0, 0, 0
	}
	v.Saw("kept", int64(len(x.kept)), c.Kept)
	v.Saw("replays", int64(len(x.replays)), 1)
	v.Saw("replayed", replayed, c.Replayed)
	v.Saw("continued", continued, c.Continued)
	v.Saw("calls in faults", inFaults, faultsFloor)
	return v.Done()
}

// history compares the history with the publishes.
func (x *replaysCheck) history() {
	has := map[history.Key]bool{}
	for i, m := range x.kept {
		switch p := x.published[m.Key]; {
		case has[m.Key]:
			x.v.Add(KindDoubled, m.Call, "the history has %s twice", m.Key)
		case p == nil:
			x.v.Add(KindUnexpected, m.Call, "the history has %s, which no client has published", m.Key)
		case p.Outcome == history.Fail:
			x.v.Add(KindGhost, p.Call, "the history has it: %s", p)
		case p.Outcome == history.OK && p.At != m.ID:
			x.v.Add(KindIdentity, p.Call, "the history has it as %s: %s", m.ID, p)
		case i > 0 && !x.kept[i-1].ID.Before(m.ID):
			x.v.Add(KindOrder, p.Call, "the history has it behind %s: %s", x.kept[i-1].ID, p)
		}
		has[m.Key] = true
	}
	for _, p := range x.publishes {
		if !has[p.Key] && p.Call > x.keep.Return && (p.Outcome == history.OK || x.delivered[p.Key]) {
			x.v.Add(KindLost, p.Call, "the history lacks it: %s", p)
		}
	}
}

// replay compares the queue of a replay with its range. The range ends when the replay starts, so the queue may lack
// its last messages, unless they were confirmed before the first call.
func (x *replaysCheck) replay(r *history.Op) {
	copies := x.copies[r.Queue]
	if r.Outcome != history.OK {
		x.v.Add(KindStopped, r.Call, "it has not ended: %s", r)
		return
	}
	if r.Value != uint64(len(copies)) {
		x.v.Add(KindTotals, r.Return, "%s: it reports %d messages, and the queue has %d", r, r.Value, len(copies))
	}
	var wanted []*history.Op
	places, due := map[history.Key]int{}, 0 // the first due of wanted must be there
	for _, m := range x.kept {
		if m.Stored < r.Range.Since || m.Stored >= r.Range.Until {
			continue
		}
		places[m.Key] = len(wanted)
		wanted = append(wanted, m)
		if p := x.published[m.Key]; p != nil && p.Outcome == history.OK && p.Return < r.Call {
			due = len(wanted)
		}
	}
	has, last := map[history.Key]bool{}, -1
	for _, m := range copies {
		place, inRange := places[m.Key]
		switch {
		case !inRange:
			x.v.Add(KindUnexpected, r.Call, "%s has %s, which is not in its range", r.Queue, m.Key)
			continue
		case has[m.Key]:
			x.v.Add(KindDoubled, r.Call, "%s has %s twice", r.Queue, m.Key)
		case place < last:
			x.v.Add(KindOrder, r.Call, "%s has %s behind %s", r.Queue, m.Key, wanted[last].Key)
		case m.ID != wanted[place].ID:
			x.v.Add(KindIdentity, r.Call, "%s has %s as a replay of %s, not of %s", r.Queue, m.Key, m.ID, wanted[place].ID)
		}
		has[m.Key] = true
		last = max(last, place)
	}
	for _, m := range wanted[:max(due, last+1)] {
		if !has[m.Key] {
			x.v.Add(KindSkipped, r.Call, "%s lacks %s", r.Queue, m.Key)
		}
	}
}
