package clock

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/fsm/command"
)

// The steady clock times delays and times to live, and counts with the uptime of the machine (steady.go).
// So a reboot ends it. If the rebooted node becomes the leader, it does not know the gap: the time since
// the last entry. It finds the gap by these rules, and adds it to the clock:
//
//  1. A voter that has kept its steady clock, because its machine stayed up, knows the gap exactly.
//  2. Otherwise the wall clock gives the gap, if the clocks of a majority agree. Some gaps are only logged
//     and not counted. A gap that is negative or above gapMax means a wrong date. A gap after a recovery
//     or a restore is the age of the copied data, and the operator decides whether that counts.
//     If the date was set back before the last entry, the gap may be only the correction of that date.
//  3. The gap is counted before the leader stamps its first entry, or never. If the clock jumped
//     later, the messages that were published meanwhile would be ready early, or expire early.
const (
	gapMax      = 7 * 24 * time.Hour
	gapBackMax  = time.Minute            // a date that was set back by less only shortens the gap
	gapWait     = 10 * time.Second       // for a majority's wall clocks to agree
	gapAskWait  = 500 * time.Millisecond // for the voters' answers
	gapAskEvery = 50 * time.Millisecond
)

// Reading has the times of a replica's wall clock and steady clock.
type Reading struct {
	WallMillis   int64
	SteadyMillis int64 // 0 unless the replica has kept its steady clock
	OriginMillis int64 // see Saved.Origin

	// Behind is set if the replica lacks entries of the leader. Its steady clock may then be that
	// of an earlier leader.
	Behind bool
}

// Read returns the current times of the clocks.
func (c *Clocks) Read(now time.Time) Reading {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := Reading{WallMillis: c.ownWall(now), OriginMillis: c.steady.origin}
	if c.steady.kept {
		r.SteadyMillis = c.steady.millis()
	}
	return r
}

// NoteDate is called with the clocks of the state when they have changed, so that CountGap can tell whether
// the date was set back.
func (c *Clocks) NoteDate(at command.Clock) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at.SteadyMillis != 0 && setBack(at, c.steady.origin) == 0 {
		c.steady.origin = at.WallMillis - at.SteadyMillis
	}
}

// setBack returns by how much the date of at was set back since the steady clock had this origin. It returns 0
// for more than gapMax, because the correction of such a date never counts as a gap.
func setBack(at command.Clock, originMillis int64) time.Duration {
	back := originMillis + at.SteadyMillis - at.WallMillis
	if originMillis == 0 || back < 0 || back > gapMax.Milliseconds() {
		return 0
	}
	return millisToTime(back)
}

// GapOptions configures CountGap. All fields are required.
type GapOptions struct {
	Voters int // of the group, with this replica
	// Ask returns the readings of the other voters that answer.
	Ask    func(context.Context) []Reading
	Leads  func() bool
	Logger *slog.Logger
}

// CountGap returns the clocks with which a new leader starts. last has those of the state. It returns
// at once if this node has kept its steady clock, and otherwise waits for up to gapWait. ok is false
// if the leadership or ctx has ended meanwhile.
func (c *Clocks) CountGap(ctx context.Context, last command.Clock, o GapOptions) (_ command.Clock, ok bool) {
	if c.Read(time.Now()).SteadyMillis != 0 {
		return last, true
	}
	if c.isCopied(last) {
		o.Logger.Info(gapNotCounted+"its data comes from a restore or a recovery, which memory queues also need after a crash", "gap", millisToTime(c.ownWall(time.Now())-last.WallMillis))
		return last, true
	}
	for end := time.Now().Add(gapWait); ; {
		asking, cancel := context.WithTimeout(ctx, gapAskWait)
		readings := append(o.Ask(asking), c.Read(time.Now()))
		cancel()
		if ctx.Err() != nil || !o.Leads() {
			return last, false
		}
		steady, catchesUp := keptClock(readings)
		wall, agreed := agreedWall(readings, o.Voters)
		late := !time.Now().Before(end)
		switch {
		case steady != 0:
			last.SteadyMillis = max(last.SteadyMillis, steady)
			return last, true
		// A voter that has kept its clock but still lacks entries will soon know the gap exactly, so it is waited
		// for.
		case agreed && (!catchesUp || late):
			return countByWall(last, wall, readings, o), true
		case late:
			o.Logger.Warn(gapNotCounted+"the wall clocks of no majority agree", "gap", millisToTime(c.ownWall(time.Now())-last.WallMillis))
			return last, true
		}
		chans.Pause(ctx, gapAskEvery)
	}
}

const gapNotCounted = "delays and times to live do not count the time in which the cluster was off: "

// keptClock returns the steady clock of a voter that has kept it, or 0. catchesUp reports whether
// such a voter still lacks entries.
func keptClock(readings []Reading) (steadyMillis int64, catchesUp bool) {
	for _, r := range readings {
		switch {
		case r.SteadyMillis == 0: // this voter has not kept its clock
		case r.Behind:
			catchesUp = true
		default:
			steadyMillis = max(steadyMillis, r.SteadyMillis)
		}
	}
	return steadyMillis, catchesUp
}

// agreedWall looks for a majority of the voters whose wall clocks are within wallMaxSkew of each other,
// and returns the earliest of their clocks.
func agreedWall(readings []Reading, voters int) (wallMillis int64, ok bool) {
	var walls []int64
	for _, r := range readings {
		walls = append(walls, r.WallMillis)
	}
	slices.Sort(walls)
	// first to last is a window of voters/2+1 sorted clocks, which is a majority.
	for first, last := 0, voters/2; last < len(walls); first, last = first+1, last+1 {
		if walls[last]-walls[first] <= wallMaxSkew.Milliseconds() {
			return walls[first], true
		}
	}
	return 0, false
}

// countByWall returns last with the time until wallMillis added, unless the date is wrong.
func countByWall(last command.Clock, wallMillis int64, readings []Reading, o GapOptions) command.Clock {
	gap := millisToTime(wallMillis - last.WallMillis)
	var back time.Duration
	for _, r := range readings { // a replica that has got its state as a snapshot knows no earlier date
		back = max(back, setBack(last, r.OriginMillis))
	}
	switch {
	case gap < -wallMaxSkew:
		o.Logger.Warn(gapNotCounted+"the wall clock is before the last entry; check the date", "gap", gap)
	case gap > gapMax:
		o.Logger.Warn(gapNotCounted+"it is more than seven days; check the date", "gap", gap)
	case back > gapBackMax:
		o.Logger.Warn(gapNotCounted+"the date was set back before the last entry", "gap", gap, "set_back", back)
	default:
		// The last leader may have been another node, whose wall clock was slow by up to wallMaxSkew. The gap
		// must never be too long, or messages would be ready early, or expire early.
		if o.Voters > 1 {
			gap -= wallMaxSkew
		}
		gap = max(gap-back, 0)
		o.Logger.Info("delays and times to live count the time in which the cluster was off, by the wall clock", "gap", gap)
		last.WallMillis += gap.Milliseconds()
		last.SteadyMillis += gap.Milliseconds()
	}
	return last
}

// isCopied reports whether the state with these clocks comes from a recovery or a restore, and has applied
// no entry with a time since then.
func (c *Clocks) isCopied(last command.Clock) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.steady.copied == last.WallMillis // copied is the state's wall clock at that recovery or restore
}
