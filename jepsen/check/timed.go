package check

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// Timed checks delays and times to live on the wall clock. The Value of a publish
// is the delay or the time to live of its message in milliseconds, from its call
// on: a message is not delivered before its delay or after its time to live, and
// does not become a dead letter before its time to live is over. A message without
// a time to live does not expire.
//
// No client's clock can bound how late a message becomes ready or expires, because the
// machine may be slow and the cluster without a leader. But that happens with the first
// log entry after its time, and a message that was published later proves such an entry.
type Timed struct {
	Workload string
	Later    []string // queues with delayed messages
	Expiring []string // queues with messages that expire
	Idle     string   // a queue without consumers whose messages all expire, and whose counts are read

	Floors TimedFloors
}

// TimedFloors is how many messages the run must have.
type TimedFloors struct {
	Later   int64 // delivered after a delay
	Plain   int64 // delivered from those queues, without a delay
	InTime  int64 // delivered, with a time to live
	Expired int64 // dead letters of those
	Reads   int64 // of the idle queue
}

const (
	// wallSlack is the accuracy of wall clocks, corrections by a time service
	// included.
	wallSlack = 100 * time.Millisecond
	// wallSkew is the possible error of the cluster's wall clock while a node's
	// clock is set wrong: the nodes use the clock of the majority, to two seconds.
	wallSkew = 2500 * time.Millisecond
	// skewFault is part of the names of faults that set clocks wrong.
	skewFault = "clock"

	// steadyLost is how much time the steady clock may lose when leaders are killed: the
	// delay with which the other nodes received their last entries, and 100 ms at a restart of all. No such
	// bound holds for faults other than killFault, so late delays are not checked in runs with them.
	steadyLost = 250 * time.Millisecond
	killFault  = "kill"
)

func (t Timed) Name() string { return "timed" }

// Check takes time linear in the operations, except for sorting.
func (t Timed) Check(run *history.Run) Verdict {
	v := NewVerdict(t.Name(), t.Workload)
	slack := clockSlack(run)
	punctual := !slices.ContainsFunc(run.Faults, func(f history.Fault) bool { return f.Name != killFault })
	t.delayed(v, run, slack, punctual)
	t.expiring(v, run, slack)
	t.idle(v, run, slack, punctual)
	return v.Done()
}

// clockSlack returns by how much the cluster's wall clock may differ from that of the clients.
func clockSlack(run *history.Run) int64 {
	if slices.ContainsFunc(run.Faults, func(f history.Fault) bool { return strings.Contains(f.Name, skewFault) }) {
		return int64(wallSkew)
	}
	return int64(wallSlack)
}

// delayed checks that messages are not delivered before their time. If punctual is true, a
// message that is due is also granted before those that are published afterwards.
func (t Timed) delayed(v *Verdict, run *history.Run, slack int64, punctual bool) {
	later, plain := int64(0), int64(0)
	for _, queue := range t.Later {
		var granted []*message // whose first lease is known
		for _, m := range newLedger(run, t.Workload, []string{queue}).messages {
			if m.publish == nil || !m.delivered() {
				continue
			}
			d := first(m)
			if m.publish.Value == 0 {
				plain++
			} else {
				later++
				if d.Call < due(m.publish)-slack {
					v.Add(KindTooSoon, d.Call, "due %.3fs: %s", float64(due(m.publish))/1e9, d)
				}
			}
			if d.Attempt == 1 {
				granted = append(granted, m)
			}
		}
		if punctual {
			overtaken(v, granted)
		}
	}
	v.Saw("later", later, t.Floors.Later)
	v.Saw("plain", plain, t.Floors.Plain)
}

// overtaken finds messages that were granted after one that was published when they were due.
func overtaken(v *Verdict, granted []*message) {
	slices.SortFunc(granted, func(a, b *message) int { return cmp.Compare(first(a).Token, first(b).Token) })
	newest := int64(0)
	for _, m := range granted {
		p := m.publish
		if p.Outcome == history.OK && newest > overdue(p) {
			v.Add(KindOverdue, first(m).Call, "due at %.3fs, and granted after a message of %.3fs: %s", seconds(overdue(p)), seconds(newest), first(m))
		}
		newest = max(newest, p.Call)
	}
}

// idle checks each count of expired messages against the messages that may have expired by
// then, and if punctual is true, against those that must have.
func (t Timed) idle(v *Verdict, run *history.Run, slack int64, punctual bool) {
	var may, must []int64
	var confirmed, reads []*history.Op
	for _, o := range pick(run, t.Workload, []string{t.Idle}) {
		switch {
		case o.Kind == history.Read && o.Counts != nil:
			reads = append(reads, o)
		case o.Kind == history.Publish && o.Outcome == history.OK:
			must, confirmed = append(must, overdue(o)), append(confirmed, o)
			fallthrough
		case o.Kind == history.Publish && maybe(o):
			may = append(may, due(o)-slack)
		}
	}
	slices.Sort(may)
	slices.Sort(must)
	slices.SortFunc(confirmed, func(a, b *history.Op) int { return cmp.Compare(a.Return, b.Return) })
	slices.SortFunc(reads, func(a, b *history.Op) int { return cmp.Compare(a.Call, b.Call) })
	newest := int64(0) // call of the latest publish that was confirmed before the read
	for _, r := range reads {
		for ; len(confirmed) > 0 && confirmed[0].Return < r.Call; confirmed = confirmed[1:] {
			newest = max(newest, confirmed[0].Call)
		}
		least, _ := slices.BinarySearch(must, newest)
		most, _ := slices.BinarySearch(may, r.Return+1)
		switch expired := int(r.Counts.Expired); {
		case expired > most:
			v.Add(KindTooSoon, r.Call, "%d messages have expired, and the time of %d is over: %s", expired, most, r)
		case expired < least && punctual:
			v.Add(KindOverdue, r.Call, "%d messages have expired, and the time of %d was over at the last publish: %s", expired, least, r)
		}
	}
	v.Saw("reads", int64(len(reads)), t.Floors.Reads)
}

// overdue returns the latest time at which a confirmed message is due.
func overdue(p *history.Op) int64 { return due(p) + p.Return - p.Call + int64(steadyLost) }

// due returns the earliest time at which a message is due.
func due(p *history.Op) int64 { return p.Call + int64(p.Value)*int64(time.Millisecond) }

// expiring checks messages with a time to live. A message was granted after every
// message with a lower token was published, so an old lease that is seen late is
// not one that was granted late.
func (t Timed) expiring(v *Verdict, run *history.Run, slack int64) {
	grants := newGrants(run)
	inTime, expired, late := int64(0), int64(0), slack
	if len(run.Faults) > 0 {
		late += int64(steadyLost)
	}
	for _, m := range newLedger(run, t.Workload, t.Expiring).messages {
		p := m.publish
		if p == nil {
			continue
		}
		if p.Value == 0 {
			if p.Outcome == history.OK && len(m.source.deliveries) == 0 && run.Drained != 0 {
				v.Add(KindLost, p.Call, "it has no time to live, and was never delivered: %s", p)
			}
			continue
		}
		if len(m.source.deliveries) > 0 {
			inTime++
		}
		for _, d := range m.source.deliveries {
			if over := due(p) - p.Call; p.Outcome == history.OK && grants.earliest(d) > p.Return+over+late {
				v.Add(KindTooLate, d.Call, "its time was over at %.3fs, and it was granted after %.3fs: %s",
					float64(p.Return+over)/1e9, float64(grants.earliest(d))/1e9, d)
			}
		}
		for _, d := range m.dead.deliveries {
			if d.Dead != "expired" {
				continue
			}
			expired++
			if d.Call < due(p)-slack {
				v.Add(KindTooSoon, d.Call, "its time is over at %.3fs: %s", float64(due(p))/1e9, d)
			}
		}
	}
	v.Saw("in time", inTime, t.Floors.InTime)
	v.Saw("expired", expired, t.Floors.Expired)
}
