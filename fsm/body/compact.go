package body

import (
	"cmp"
	"slices"
)

// Segments are immutable, so a removed body keeps its disk space until its file is written again. This
// file decides what to write. It only chooses ranges of log entries, and reads no file:
//
//   - Unstored chooses the bodies in memory that go to the next new file. It adds the last files if they
//     are small, so that frequent snapshots do not leave many tiny files.
//   - Sparse chooses the files that have so much waste that they are worth writing again.
//
// The waste of a file is the bytes of its removed bodies, and the rest is kept. A new file is written
// before the old ones are removed, so both functions get the free disk space that they may use for it.

// Range is a range of entries whose live bodies go to one new segment.
type Range struct {
	From, Until uint64
	Bytes       uint64 // about the size of the new file
}

// mergeMax is the size up to which segments are merged. Larger ones would be written too often.
const mergeMax = 32 << 20

// A merge or a check of a file needs its directory in memory once more. With small messages that each have a group,
// that is most of the file. So merged directories stay within one part in directoryPart of all, or directoryMin.
const (
	directoryPart = 16
	directoryMin  = 1 << 20
)

// directoryMax returns the size up to which directories are merged.
func (v *View) directoryMax() uint64 {
	var all uint64
	v.segments.Scan(func(_ uint64, x *stored) bool {
		all += x.keptDirectory()
		return true
	})
	return max(directoryMin, all/directoryPart)
}

// keptDirectory returns about the size of a directory with only the live records.
func (x *stored) keptDirectory() uint64 {
	return x.Memory() * x.liveCount / uint64(max(1, x.count))
}

// Unstored returns the range of entries whose bodies should go to the next new segment. It has the
// bodies in memory after the index after, up to fileMax bytes. It returns false if there are none.
//
// If after is 0, the range also takes in the last segments, each as long as it is not larger than all
// that the range has so far. Together these have at most diskSpace bytes, or smallBytes if that is more.
// For example, 3 MiB in memory take in a last file of 2 MiB, and then one of 4 MiB, but not one of 10 MiB before it.
func (v *View) Unstored(after, diskSpace, fileMax uint64) (from, until uint64, ok bool) {
	var sum uint64
	v.blocks.Ascend(after+1, func(index uint64, b *block) bool {
		if sum > 0 && sum+b.liveBytes > fileMax { // the first entry is taken, however large it is
			return false
		}
		if !ok {
			from = index
		}
		until, ok = index, true
		sum += b.liveBytes
		return true
	})
	// With after above 0, this is a further file of the same save, and the old segments do not border on it.
	if !ok || after > 0 {
		return from, until, ok
	}
	limit, memory := min(sum+max(diskSpace, smallBytes), mergeMax, fileMax), v.directoryMax()
	v.segments.Reverse(func(_ uint64, x *stored) bool {
		// By the first condition, a merge at least doubles the file that a body is in, so a body is written
		// only a few times. Writing a damaged file again may need other nodes, and must not hold up this one.
		if x.liveBytes > sum || x.liveBytes+sum > limit || x.keptDirectory() > memory || x.Damage() != nil {
			return false
		}
		from = x.first
		sum += x.liveBytes
		memory -= x.keptDirectory()
		return true
	})
	return from, until, true
}

// Range returns the entries of the segment. Writing them again replaces it.
func (g *Segment) Range() Range {
	r := Range{From: g.first, Until: g.last, Bytes: uint64(g.size)}
	// A stand-in takes the place of a segment whose directory or file is lost (salvage.go), so its size says nothing.
	// It guesses the length of each record, and adds recordOverhead to it. That addition is taken off here.
	if g.standIn != nil {
		r.Bytes = g.bytes - recordOverhead*uint64(g.count)
	}
	return r
}

// kept returns about the size of a file with only the live records.
func (x *stored) kept() uint64 {
	if x.standIn != nil { // its file may be missing, so its size says nothing
		return x.liveBytes
	}
	beside := uint64(x.size) - x.directory.bytes            // checksums and directory
	return x.liveBytes + beside*x.liveCount/uint64(x.count) // each live record keeps its share of those
}

// waste returns about the bytes of the file that belong to removed bodies.
func (x *stored) waste() uint64 { return uint64(x.size) - x.kept() }

// Stored returns about the bytes of the files that belong to live bodies.
func (v *View) Stored() (bytes uint64) {
	v.segments.Scan(func(_ uint64, x *stored) bool {
		bytes += x.kept()
		return true
	})
	return bytes
}

// Sparse returns the ranges to write again if the intact files have more than allowed bytes of waste.
// The files with the largest share of waste come first. Together the ranges bring the waste down to half
// of allowed, unless their new files would need more than diskSpace bytes. Files are merged up to fileMax.
func (v *View) Sparse(allowed, diskSpace, fileMax uint64) (ranges []Range) {
	all := v.segments.Values() // an element becomes nil if it is damaged, or already in a range
	var waste uint64
	var order []int // indexes of the candidates in all
	for i, x := range all {
		if x.Damage() != nil { // its repair writes it again anyway
			all[i] = nil
			continue
		}
		waste += x.waste()
		if x.waste() >= uint64(x.size)/wasteShareMin {
			order = append(order, i)
		}
	}
	if waste <= allowed {
		return nil
	}
	share := func(i int) float64 { return float64(all[i].waste()) / float64(all[i].size) }
	slices.SortStableFunc(order, func(i, j int) int { return cmp.Compare(share(j), share(i)) })
	memory := v.directoryMax()
	for _, i := range order {
		if waste <= allowed/2 { // well below the limit, so that the next few acks do not start another round
			break
		}
		if all[i] != nil && all[i].kept() <= diskSpace {
			r, freed := takeWithNeighbours(all, i, min(diskSpace, mergeMax, fileMax), memory)
			ranges, waste, diskSpace = append(ranges, r), waste-freed, diskSpace-r.Bytes
		}
	}
	return ranges
}

const (
	// A file is written again only if at least 1/wasteShareMin of it is waste. The waste that stays for good must
	// be less than the room that a full disk keeps for workers.
	wasteShareMin = 64

	smallBytes = 1 << 20 // a file with fewer live bytes is merged with a neighbour that is written again
)

// takeWithNeighbours returns a range with the segment all[at], and with its neighbours on both sides as
// long as they are small or mostly waste. It sets these segments to nil in all, and returns their waste
// as freed. limit bounds the new file, and memory its directory.
func takeWithNeighbours(all []*stored, at int, limit, memory uint64) (r Range, freed uint64) {
	r = Range{From: all[at].first, Until: all[at].last, Bytes: all[at].kept()}
	directory := all[at].keptDirectory()
	freed, all[at] = all[at].waste(), nil
	for _, step := range []int{-1, 1} { // to the left, then to the right
		for i := at + step; i >= 0 && i < len(all) && all[i] != nil; i += step {
			x := all[i]
			if x.kept() > max(smallBytes, x.waste()) || r.Bytes+x.kept() > limit || directory+x.keptDirectory() > memory {
				break
			}
			directory += x.keptDirectory()
			r = Range{From: min(r.From, x.first), Until: max(r.Until, x.last), Bytes: r.Bytes + x.kept()}
			freed, all[i] = freed+x.waste(), nil
		}
	}
	return r, freed
}
