package body

import (
	"cmp"
	"slices"
)

// Range is a range of entries whose live bodies go to one new segment.
type Range struct {
	From, Until uint64
	Bytes       uint64 // about the size of the new file
}

// mergeMax is the size up to which segments are merged. Larger ones would be written too often.
const mergeMax = 32 << 20

// Unstored returns a range of entries after an index whose bodies should be written to one
// segment: those in memory, up to SegmentMax bytes, and those of small segments before them.
// Those segments have at most room bytes, or smallBytes if that is more. It returns false if no
// bodies after the index are in memory.
func (v *View) Unstored(after, room uint64) (from, until uint64, ok bool) {
	var sum uint64
	v.blocks.Ascend(after+1, func(index uint64, b *block) bool {
		if sum > 0 && sum+b.liveBytes > SegmentMax {
			return false
		}
		if !ok {
			from = index
		}
		until, ok = index, true
		sum += b.liveBytes
		return true
	})
	if !ok || after > 0 {
		return from, until, ok
	}
	limit := min(sum+max(room, smallBytes), mergeMax)
	v.segments.Reverse(func(_ uint64, x *stored) bool {
		if x.liveBytes > sum || x.liveBytes+sum > limit || x.Damage() != nil {
			return false
		}
		from = x.first
		sum += x.liveBytes
		return true
	})
	return from, until, true
}

// Range returns the entries of the segment. Writing them again replaces it.
func (g *Segment) Range() Range {
	r := Range{From: g.first, Until: g.last, Bytes: uint64(g.size)}
	if g.standIn != nil { // its file may be missing
		r.Bytes = g.bytes - recordOverhead*uint64(g.count)
	}
	return r
}

// kept returns about the size of a file with only the live records.
func (x *stored) kept() uint64 {
	if x.standIn != nil {
		return x.liveBytes
	}
	beside := uint64(x.size) - x.directory.bytes // checksums and directory
	return x.liveBytes + beside*x.liveCount/uint64(x.count)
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

// Sparse returns the ranges to write again if removed bodies take more than allowed bytes in intact
// files. Those that free the most for each written byte are first. Together they bring the waste down
// to half of allowed, unless they would need more than room bytes for that.
func (v *View) Sparse(allowed, room uint64) (ranges []Range) {
	all := v.segments.Values()
	var waste uint64
	var order []int
	for i, x := range all {
		if x.Damage() != nil {
			all[i] = nil
		} else if waste += x.waste(); x.waste() >= uint64(x.size)/wasteShareMin {
			order = append(order, i)
		}
	}
	if waste <= allowed {
		return nil
	}
	share := func(i int) float64 { return float64(all[i].waste()) / float64(all[i].size) }
	slices.SortStableFunc(order, func(i, j int) int { return cmp.Compare(share(j), share(i)) })
	for _, i := range order {
		if waste <= allowed/2 {
			break
		}
		if all[i] != nil && all[i].kept() <= room {
			r, freed := takeWithNeighbours(all, i, room)
			ranges, waste, room = append(ranges, r), waste-freed, room-r.Bytes
		}
	}
	return ranges
}

const (
	wasteShareMin = 10      // a file is written again only if at least this part of it is waste
	smallBytes    = 1 << 20 // a file with fewer live bytes is merged with a neighbour that is written again
)

// takeWithNeighbours removes a segment from a list, and its neighbours if they are small or mostly
// dead. It returns their range and their waste.
func takeWithNeighbours(all []*stored, at int, room uint64) (r Range, freed uint64) {
	r = Range{From: all[at].first, Until: all[at].last, Bytes: all[at].kept()}
	freed, all[at] = all[at].waste(), nil
	for _, step := range []int{-1, 1} {
		for i := at + step; i >= 0 && i < len(all) && all[i] != nil; i += step {
			x := all[i]
			if x.kept() > max(smallBytes, x.waste()) || r.Bytes+x.kept() > min(room, mergeMax) {
				break
			}
			r = Range{From: min(r.From, x.first), Until: max(r.Until, x.last), Bytes: r.Bytes + x.kept()}
			freed, all[i] = freed+x.waste(), nil
		}
	}
	return r, freed
}
