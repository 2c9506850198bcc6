package lines

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// rangesMax bounds the separate ranges of a set of lines.
const rangesMax = 1 << 20

// Set is a set of line numbers, from 1. As text, 5-7,12,31- are the lines 5, 6,
// 7 and 12, and all from 31 on.
type Set []lineRange

type lineRange struct{ from, to uint64 }

// Add adds a line. It returns false if the set then has too many separate ranges.
func (s *Set) Add(n uint64) bool {
	if last := len(*s) - 1; last >= 0 && (*s)[last].to+1 == n {
		(*s)[last].to = n
		return true
	}
	*s = append(*s, lineRange{n, n})
	if len(*s) <= rangesMax {
		return true
	}
	s.Merge() // the lines may just have come in another order
	return len(*s) <= rangesMax/2
}

// From returns the part of the set from line n on. nil is the set of all lines.
func (s Set) From(n uint64) Set {
	if s == nil {
		return Set{{n, math.MaxUint64}}
	}
	var rest Set
	for _, r := range s {
		if r.to >= n {
			rest = append(rest, lineRange{max(r.from, n), r.to})
		}
	}
	return rest
}

// Beyond returns an error if the set has a line behind the last line, n.
func (s Set) Beyond(n uint64) error {
	for _, r := range s {
		if r.to > n && r.to != math.MaxUint64 {
			return fmt.Errorf("--only: there is no line %d, the input has %d", r.to, n)
		}
	}
	return nil
}

// Merge sorts the ranges and joins adjacent ones.
func (s *Set) Merge() {
	slices.SortFunc(*s, func(a, b lineRange) int { return cmp.Compare(a.from, b.from) })
	merged := (*s)[:0]
	for _, r := range *s {
		if last := len(merged) - 1; last >= 0 && r.from-1 <= merged[last].to {
			merged[last].to = max(merged[last].to, r.to)
			continue
		}
		merged = append(merged, r)
	}
	*s = merged
}

// Has reports whether the merged set has a line.
func (s Set) Has(n uint64) bool {
	_, found := slices.BinarySearchFunc(s, n, func(r lineRange, n uint64) int {
		switch {
		case r.to < n:
			return -1
		case r.from > n:
			return 1
		}
		return 0
	})
	return found
}

// Last returns the last line of a merged set that is not empty.
func (s Set) Last() uint64 { return s[len(s)-1].to }

// String returns the merged set as ParseSet reads it.
func (s Set) String() string {
	var b strings.Builder
	for i, r := range s {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(strconv.FormatUint(r.from, 10))
		if r.to == r.from {
			continue
		}
		b.WriteByte('-')
		if r.to != math.MaxUint64 {
			b.WriteString(strconv.FormatUint(r.to, 10))
		}
	}
	return b.String()
}

// ParseSet reads a set like 5-7,12,31-.
func ParseSet(text string) (s Set, err error) {
	for part := range strings.SplitSeq(text, ",") {
		first, last, isRange := strings.Cut(part, "-")
		r := lineRange{}
		r.from, err = strconv.ParseUint(first, 10, 63)
		switch {
		case err != nil:
		case !isRange:
			r.to = r.from
		case last == "":
			r.to = math.MaxUint64
		default:
			r.to, err = strconv.ParseUint(last, 10, 63)
		}
		if err != nil || r.from == 0 || r.to < r.from {
			return nil, fmt.Errorf("%q is no line or range of lines like 12, 5-7 or 31-", part)
		}
		s = append(s, r)
	}
	s.Merge()
	return s, nil
}
