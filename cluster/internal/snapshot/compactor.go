package snapshot

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
)

// compactor maintains the files in which a replica stores message bodies, with or without traffic. It
// writes bodies from memory to files, repairs damaged files, shrinks sparse files, and removes unused
// ones.
//
// A file (a body.Segment) never changes. So the body of a removed message stays in it as waste, and a file
// with much waste is sparse. To shrink or repair a file, the compactor writes its live bodies to a new
// file. The old file stays until no snapshot names it. So shrinking first costs disk space, and frees
// space only later.
//
// The files that a damaged snapshot names count as needed too, because that snapshot is still on the disk.
//
// One goroutine uses it at a time, and the replica must not take a snapshot meanwhile.
type compactor struct {
	*writer // has the options, the state, the files, and growth, which decides when a snapshot is due

	// damaged has the damaged files of the state and of the newest snapshot. The value is why the last
	// repair failed, or nil.
	damaged map[*body.Segment]*body.LostError

	// waitsUntil is the count of snapshots (writer.taken) at which nextRound stops waiting for
	// snapshots to free space. It is 0 while nextRound does not wait.
	waitsUntil int64

	live    uint64    // bytes of all bodies at the last call of noteTraffic
	changed time.Time // when noteTraffic first saw that value
}

// keepEvery is how often a compactor looks at the files if nothing wakes it.
const keepEvery = 5 * time.Second

// Some waste is allowed, so that files are not rewritten all the time. There are two kinds:
//
//   - Removed bodies in the files of the state may take 1/sparseShare of the size of the live bodies.
//   - Files that only snapshots need may take 1/snapshotsShare of the size of the state's files.
//
// Each kind may take bodyBytes instead, if that is more. bodyBytes grows with the node's memory, and
// spares the rewriting of a file that consumers are about to empty. So all files together take at most
// 1.35 times the live bodies (6/5 times 9/8), plus 2.2 times bodyBytes (once for each kind, and 1/8 of the first).
//
// When the bodies have not changed for idleAfter, idleWaste takes the place of a larger bodyBytes. On a
// disk that fills up, each kind may take only its slack (budget.Slack), and during the alarm wasteMin.
const (
	sparseShare    = 5
	snapshotsShare = 8
	wasteMin       = 256 << 10
	idleWaste      = 2 << 20
	idleAfter      = 3 * keepEvery
)

// snapshotReserve keeps shrinking from filling the disk. A round leaves 1/snapshotReserve of the free
// space to the snapshots, without which the old files would never be freed.
const snapshotReserve = 8

// keep does the work that is due.
func (cp *compactor) keep() error {
	cp.noteTraffic()
	if err := cp.removeUnused(); err != nil { // first, because the other steps need disk space
		return err
	}
	var err error
	if cp.bodiesDue() {
		err = cp.save()
	}
	// Each step runs even if the one before has failed.
	return errors.Join(err, cp.repair(), cp.shrink(), cp.removeUnused())
}

// noteTraffic records when the bytes of the bodies have last changed.
func (cp *compactor) noteTraffic() {
	was := cp.live
	cp.State.View(func(s fsm.View) { cp.live = s.Bodies().Bytes() })
	if cp.live != was || cp.changed.IsZero() {
		cp.changed = time.Now()
	}
}

func (cp *compactor) segments() (all []*body.Segment) {
	cp.State.View(func(s fsm.View) { all = s.Bodies().Segments() })
	return all
}

// stateFiles returns the files that the live state needs.
func (cp *compactor) stateFiles() filesOf { return filesOfSegments(cp.segments()) }

func (cp *compactor) removeUnused() error {
	return cp.files.removeUnused(cp.Snapshots.List, cp.stateFiles)
}

// rewrite writes the live bodies of a range of entries to one new file, which replaces the files of that
// range. of is the state from which the range was chosen. If the replica has another state by now, rewrite
// returns errReplaced.
func (cp *compactor) rewrite(of fsm.State, r body.Range) error {
	state, v := cp.look()
	if state != of {
		return errReplaced
	}
	segment, err := v.Write(pacedFiles{cp.files, cp.writer}, r.From, r.Until)
	if err != nil || segment == nil { // nil: the range has no live bodies
		return err
	}
	return cp.changer(state).adopt(segment, r.From, r.Until) // the state now reads these bodies from the new file
}

// allowedWaste returns how many bytes of waste are allowed beside so many live bytes. share is sparseShare
// or snapshotsShare.
func (cp *compactor) allowedWaste(live, share int64) int64 {
	least := cp.bodyBytes()
	if time.Since(cp.changed) >= idleAfter {
		least = min(least, idleWaste)
	}
	return min(max(least, live/share), cp.slack().Bytes, max(cp.files.freeDisk().BeforeAlarm, wasteMin))
}

// shrink rewrites sparse files. One call is a round. The next two snapshots free the old files, so on a
// nearly full disk each round frees the space for a larger round. The smallest round needs space for the
// live bodies of one file.
//
// After its first file, a round ends early if bodies in memory or a snapshot are due to be written.
func (cp *compactor) shrink() error {
	state, v := cp.look()
	for i, r := range cp.nextRound(v) {
		if (i > 0 && (cp.bodiesDue() || cp.growth.stillDue())) || cp.isClosing() {
			break
		}
		if err := cp.rewrite(state, r); err != nil && !errors.Is(err, body.ErrSegment) { // repair deals with damage
			return err
		}
	}
	return nil
}

// nextRound returns the ranges of entries whose files shrink rewrites now.
//
// The new files need disk space before the old ones are freed, and all shards of the node share the disk.
// If a round raises the disk alarm, the publishers of all shards have to wait. So nextRound takes the
// first of these choices that is possible:
//
//  1. Rewrite the files that fit in half (1/copiesPart) of this replica's own space before the alarm.
//     They also stay within twice the slack, or two files, because workers need that space too.
//  2. Rewrite nothing, if new snapshots would free much space. This wait ends after snapshotsKept
//     snapshots, because with traffic there is always something that the next snapshot would free.
//  3. If the alarm is on already, rewrite all files that fit on the disk.
//  4. Use the space of the other shards too: rewrite the files that fit in half of the node's space before
//     the alarm, or else in all of it.
//  5. Rewrite a single range, although that may raise the alarm.
//
// For example, the only sparse file has 30 MiB of live bodies. The node has 100 MiB before its alarm, of
// which this replica may use 40. The file does not fit in 20 MiB (1). If snapshots have nothing to free
// (2), it is rewritten, because it fits in 50 MiB (4).
func (cp *compactor) nextRound(v *body.View) []body.Range {
	endOfWait := cmp.Or(cp.waitsUntil, cp.taken.Load()+snapshotsKept) // of the running wait, or of one that begins now
	cp.waitsUntil = 0                                                 // only choice 2 continues a wait

	free := cp.files.freeDisk()
	allowed := uint64(cp.allowedWaste(int64(v.Stored()), sparseShare))
	// fitIn returns the sparse ranges whose new files fit in so many bytes together.
	fitIn := func(bytes int64) []body.Range { return v.Sparse(allowed, uint64(bytes), cp.fileMax()) }

	fitOnDisk := fitIn(free.BeforeFull - free.BeforeFull/snapshotReserve)
	if len(fitOnDisk) == 0 { // the waste is allowed, or no sparse file fits
		return nil
	}
	spare := 2 * max(cp.slack().Bytes, int64(cp.fileMax()))
	if ranges := fitIn(min(free.BeforeAlarm/copiesPart, spare)); len(ranges) > 0 { // choice 1
		return ranges
	}
	if cp.taken.Load() < endOfWait && cp.snapshotsWaste() { // choice 2
		cp.waitsUntil = endOfWait
		return nil
	}
	nodeBeforeAlarm := free.BeforeAlarm + free.OfOthers
	if nodeBeforeAlarm == 0 { // choice 3
		return fitOnDisk
	}
	for _, bytes := range []int64{nodeBeforeAlarm / copiesPart, nodeBeforeAlarm} { // choice 4
		if ranges := fitIn(bytes); len(ranges) > 0 {
			return ranges
		}
	}
	return fitOnDisk[:1] // choice 5
}

// snapshotsWaste reports whether a new snapshot would help to free much space. Old snapshots may name files
// whose messages were consumed or deleted since, or contain all their bodies instead of naming files. They also
// keep the directories of those files in memory.
func (cp *compactor) snapshotsWaste() bool {
	snapshots, err := cp.Snapshots.List()
	if err != nil {
		return false // the next snapshot returns the error
	}
	files := cp.stateFiles()
	disk, memory := cp.files.wasted(snapshots, files)
	return disk > cp.allowedWaste(files.size(), snapshotsShare) || memory > cp.Share.HeapSlack()
}

// repair rewrites damaged files, and gets the damaged records from other nodes. A file counts as repaired
// only when the newest snapshot no longer needs the old file, because the next start would find the damage
// again.
func (cp *compactor) repair() (err error) {
	state, v := cp.look()
	segments := v.Segments()
	if err := cp.findMissing(segments); err != nil {
		return err
	}
	cp.report()
	for _, g := range segments {
		if g.Damage() == nil || cp.stillLost(cp.damaged[g]) || cp.isClosing() {
			continue
		}
		if cp.files.freeDisk().BeforeFull < int64(g.Range().Bytes) { // no space; until there is, reads get the damaged records from other nodes
			continue
		}
		if cp.bodiesDue() { // many files may be damaged, and the bodies in memory must not wait for them
			if err := cp.save(); err != nil {
				return err
			}
			cp.files.wake() // saving may have changed the ranges, so the next run starts over
			break
		}
		var lost *body.LostError
		switch failed := cp.rewrite(state, g.Range()); {
		case errors.As(failed, &lost): // no node has sent one of the damaged records
			if cp.damaged[g] == nil { // log only the first failure
				cp.Logger.Error("a file with message bodies is damaged, and no other node has sent all of them. Start the other nodes if there are any",
					"file", g.Name(), "error", lost)
			}
			cp.damaged[g] = lost
		case failed != nil:
			err = errors.Join(err, failed)
		}
	}
	cp.report()
	return err
}

// stillLost reports whether another repair of a file would fail like the last one: the record that was
// missing then is still needed, and still no other node has it. lost is nil if no repair has failed.
func (cp *compactor) stillLost(lost *body.LostError) bool {
	if lost == nil {
		return false
	}
	var ref body.Ref
	var gone error
	cp.State.View(func(s fsm.View) { ref, gone = s.Bodies().Get(lost.ID.Index, lost.ID.Position) })
	if gone != nil { // the message was removed, so its record is no longer needed
		return false
	}
	_, err := ref.Load() // asks the other nodes
	return err != nil
}

// findMissing marks the segments as damaged whose files were deleted.
func (cp *compactor) findMissing(segments []*body.Segment) error {
	names, err := cp.files.Names()
	if err != nil {
		return err
	}
	slices.Sort(names)
	for _, g := range segments {
		if _, found := slices.BinarySearch(names, g.Name()); !found && g.Damage() == nil {
			_ = g.CheckDirectory(cp.files) // fails to open the file, and the segment remembers that as damage
		}
	}
	return nil
}

// report logs which files were damaged or repaired since the last call, and makes the replica report itself as
// unfit while any is damaged. It asks for a snapshot if a damaged file is no longer in the state, but the newest
// snapshot still needs it.
func (cp *compactor) report() {
	now := make(map[*body.Segment]*body.LostError) // the next value of cp.damaged
	add := func(segments []*body.Segment) {
		for _, g := range segments {
			if g.Damage() != nil {
				now[g] = cp.damaged[g]
			}
		}
	}
	add(cp.segments())
	inState := len(now)
	if metas, err := cp.Snapshots.List(); err == nil && len(metas) > 0 { // the newest is first
		if x, _ := cp.files.of(metas[0].ID); x.bodies != nil {
			add(x.bodies.Segments())
		}
	}
	if len(now) > inState && !cp.growth.stillDue() {
		cp.growth.require()
	}
	all := slices.SortedFunc(maps.Keys(now), func(a, b *body.Segment) int { return strings.Compare(a.Name(), b.Name()) })
	all = slices.DeleteFunc(all, cp.awaits) // all now has only the files with real damage
	for _, g := range all {
		if _, known := cp.damaged[g]; !known {
			cp.Logger.Error("a file with message bodies is damaged: writing it again, with the damaged messages from other nodes", "file", g.Name(), "error", g.Damage())
		}
	}
	repaired := 0
	for g := range cp.damaged {
		if _, still := now[g]; !still && !cp.awaits(g) {
			repaired++
		}
	}
	if repaired > 0 {
		cp.Logger.Warn("damaged files with message bodies were repaired", "files", repaired, "left", len(all))
	}
	cp.damaged = now
	if len(all) == 0 && len(now) > 0 { // files are missing only because the replica catches up
		cp.files.damaged.Store(&errCatchingUp)
	} else {
		cp.files.setDamage(all)
	}
	cp.Metrics.FilesDamaged(len(all), repaired)
}

// awaits reports whether a file is missing only because the replica catches up: it got the snapshot
// without this file, and is going to fetch the records. Such a file counts as damaged only after no other
// node could send them.
func (cp *compactor) awaits(g *body.Segment) bool { return g.LeftOut() && cp.damaged[g] == nil }
