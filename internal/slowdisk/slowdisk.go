// Package slowdisk decides whether a replica's disk is much slower than those of the other replicas,
// and defines the request with which nodes ask for each other's measurements. It does no I/O and reads
// no clock: the log measures, and the broker asks and moves the leadership. Start with Comparison.
package slowdisk

import (
	"cmp"
	"slices"
	"time"
)

// RequestWrites asks a node about its disk: Request -> Reply.
const RequestWrites = "log-writes"

// Request is the body of RequestWrites.
type Request struct {
	Group uint32
}

// Reply answers RequestWrites.
type Reply struct {
	Node   string
	Slow   bool   // any replica of the node has the warning slow_disk
	Period Period // the last one of the group's log; zero without one
}

// Write is one write of a log, with its sync.
type Write struct {
	Took  time.Duration
	Bytes int64
}

// Period describes the writes of a log during some seconds.
type Period struct {
	First, Last uint64 // indexes of the entries
	Fast        Write  // nine of ten writes took at least as long
	Median      Write
}

const (
	// A write is much slower than another one if it takes factor times as long, and margin more.
	factor = 3
	margin = 10 * time.Millisecond

	// smallWrite is the size up to which a write's time is mostly that of its sync.
	smallWrite = 256 << 10

	// wakeups is about how often a write waits for a CPU.
	wakeups = 4

	// periodsMin is the number of slower periods in a row that begin the warning. The periods of the
	// nodes end at different times, so if all disks slow down, one seems to be the only one at first.
	periodsMin = 3

	recoverAfter = time.Minute // the warning ends after normal writes for this long
	forgetAfter  = time.Hour   // or after this time without a comparison

	// A disk that recovers once its node follows may have been slow from the leader's work, which would
	// slow the next leader too. So the node makes no such transfer during a pause, which grows each time.
	pauseMin    = 10 * time.Minute
	pauseMax    = 24 * time.Hour
	pauseGrowth = 4
)

// muchSlower reports whether w is much slower than the other write would be with as many bytes.
func (w Write) muchSlower(other Write) bool {
	larger := max(1, float64(w.Bytes)/float64(max(other.Bytes, smallWrite)))
	expected := time.Duration(larger * float64(other.Took))
	return w.Took >= max(factor*expected, expected+margin)
}

// Comparison compares the periods of one replica with those of the others. The replica is slower if
// a majority is much faster, because only then can another leader commit without waiting for such a disk.
// The zero value is ready. It is not safe for concurrent use.
type Comparison struct {
	last    Period
	periods int       // slower ones in a row, up to periodsMin
	seen    time.Time // of the last slower period
	faster  []string  // the majority that was faster in the last period, fastest first

	transferred bool // during this warning
	pause       time.Duration
	pauseEnds   time.Time
}

// Observe takes the replica's last period, and the time that a goroutine waits for a CPU. If the period is
// new and may be slower, it calls ask for one reply of each other voter, zero if the node did not answer.
func (c *Comparison) Observe(now time.Time, own Period, cpuWait time.Duration, ask func() []Reply) {
	if now.Sub(c.seen) >= forgetAfter {
		c.periods, c.transferred = 0, false
	}
	if own == c.last {
		return
	}
	c.last, c.faster = own, nil
	write := own.Median
	if !c.Slower() { // a slow disk delays even the fast writes, and by more than a lack of CPU explains
		write = Write{own.Fast.Took - wakeups*cpuWait, own.Fast.Bytes}
	}
	var others []Reply
	if write.Took >= margin {
		others = ask()
	}
	faster, unknown := fasterThan(write, own.First, others)
	switch majority := (len(others)+1)/2 + 1; {
	case len(faster) >= majority:
		c.periods, c.seen, c.faster = min(c.periods+1, periodsMin), now, faster
	case len(faster)+unknown >= majority: // undecided
	case !c.Slower() || now.Sub(c.seen) >= recoverAfter:
		c.recovered(now)
	}
}

// fasterThan returns the nodes whose median is much faster than a write, fastest first. It also
// counts those whose measurement is missing, or does not reach up to the entry first.
func fasterThan(w Write, first uint64, others []Reply) (nodes []string, unknown int) {
	slices.SortStableFunc(others, func(a, b Reply) int { return cmp.Compare(a.Period.Median.Took, b.Period.Median.Took) })
	for _, r := range others {
		if r.Period.Last == 0 || r.Period.Last+1 < first {
			unknown++
		} else if w.muchSlower(r.Period.Median) {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes, unknown
}

func (c *Comparison) recovered(now time.Time) {
	if c.transferred {
		if now.Sub(c.pauseEnds) >= pauseMax {
			c.pause = 0
		}
		c.pause = min(max(pauseGrowth*c.pause, pauseMin), pauseMax)
		c.pauseEnds = now.Add(c.pause)
	}
	c.periods, c.transferred = 0, false
}

// Slower reports whether the replica's disk is much slower than those of a majority.
func (c *Comparison) Slower() bool { return c.periods == periodsMin }

// Successors returns the nodes that should lead instead of this one, fastest first.
func (c *Comparison) Successors(now time.Time) []string {
	if !c.Slower() || now.Before(c.pauseEnds) {
		return nil
	}
	return c.faster
}

// Transferred records that the replica has given up its leadership.
func (c *Comparison) Transferred() { c.transferred = c.Slower() }
