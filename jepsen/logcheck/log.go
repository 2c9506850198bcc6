package logcheck

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"reflect"
	"slices"

	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/jepsen/check"
)

// ReadLog reads the output of `ferry log dump`.
func ReadLog(r io.Reader) ([]logjson.Entry, error) {
	var all []logjson.Entry
	for d := json.NewDecoder(r); ; {
		var e logjson.Entry
		err := d.Decode(&e)
		if errors.Is(err, io.EOF) {
			return all, nil
		}
		if err != nil {
			return all, fmt.Errorf("log after %d entries: %w", len(all), err)
		}
		if n := len(all); n > 0 && e.Index <= all[n-1].Index {
			return all, fmt.Errorf("log: entry %d after %d", e.Index, all[n-1].Index)
		}
		all = append(all, e)
	}
}

// hole is a range of missing indexes, both included.
type hole struct{ From, To uint64 }

// conflict is an index at which two logs differ. Committed entries never do.
type conflict struct {
	index uint64
	a, b  logjson.Entry
}

// Merge joins the logs of the nodes by index, each in rising order. Where they
// differ, the higher term stays.
//
// The log of a stopped replica may end in entries that were never committed: cut
// the logs with UpTo first, and use Fill for those that a rebuild moved aside.
func Merge(logs ...[]logjson.Entry) (entries []logjson.Entry) {
	for _, log := range logs {
		entries, _ = union(entries, log)
	}
	return entries
}

func union(a, b []logjson.Entry) (all []logjson.Entry, differ []conflict) {
	all = make([]logjson.Entry, 0, max(len(a), len(b)))
	for len(a) > 0 && len(b) > 0 {
		switch {
		case a[0].Index < b[0].Index:
			all, a = append(all, a[0]), a[1:]
			continue
		case a[0].Index > b[0].Index:
			all, b = append(all, b[0]), b[1:]
			continue
		}
		keep := a[0]
		if !reflect.DeepEqual(a[0], b[0]) {
			differ = append(differ, conflict{a[0].Index, a[0], b[0]})
			if b[0].Term > keep.Term {
				keep = b[0]
			}
		}
		all, a, b = append(all, keep), a[1:], b[1:]
	}
	return append(append(all, a...), b...), differ
}

// holesOf returns the missing indexes from next to the last entry.
func holesOf(entries []logjson.Entry, next uint64) (holes []hole) {
	for _, e := range entries {
		if e.Index > next {
			holes = append(holes, hole{next, e.Index - 1})
		}
		next = e.Index + 1
	}
	return holes
}

// UpTo returns the entries of a log up to an index.
func UpTo(log []logjson.Entry, index uint64) []logjson.Entry {
	n, found := slices.BinarySearchFunc(log, index, func(e logjson.Entry, i uint64) int { return cmp.Compare(e.Index, i) })
	if found {
		n++
	}
	return log[:n]
}

// Fill adds entries that the committed log lacks from another log, whose end
// may not be committed. Two logs with the same term at an index are equal up to
// there, so everything up to the last such index was committed.
func Fill(committed, other []logjson.Entry) []logjson.Entry {
	terms := make(map[uint64]uint64, len(committed))
	for _, e := range committed {
		terms[e.Index] = e.Term
	}
	for n := len(other); n > 0; n-- {
		if e := other[n-1]; terms[e.Index] == e.Term {
			return Merge(committed, other[:n])
		}
	}
	return committed
}

// Prepend adds the entries before a committed log, as far back as the pieces have them. Each piece
// has consecutive entries of one replica, which may not have been committed.
//
// An entry has the same predecessor in all logs. If it is the first of all its pieces, its
// predecessor is taken to be the one with the highest possible term.
func Prepend(committed []logjson.Entry, pieces [][]logjson.Entry) []logjson.Entry {
	if len(committed) == 0 {
		return nil
	}
	rests := map[uint64][][]logjson.Entry{} // of the pieces, from an index on
	for _, p := range pieces {
		for i := range p {
			rests[p[i].Index] = append(rests[p[i].Index], p[i:])
		}
	}
	var earlier []logjson.Entry
	for e := predecessor(&committed[0], rests); e != nil; e = predecessor(e, rests) {
		earlier = append(earlier, *e)
	}
	slices.Reverse(earlier)
	return append(earlier, committed...)
}

func predecessor(e *logjson.Entry, rests map[uint64][][]logjson.Entry) (best *logjson.Entry) {
	for _, rest := range rests[e.Index-1] {
		switch p := &rest[0]; {
		case len(rest) > 1 && rest[1].Term == e.Term:
			return p
		case p.Term <= e.Term && (best == nil || p.Term > best.Term):
			best = p
		}
	}
	return best
}

// Agreement checks that the logs of the nodes, by their names, are equal up to
// the index that all nodes had applied at the end.
func Agreement(logs map[string][]logjson.Entry, applied uint64, floor int64) check.Verdict {
	v := check.NewVerdict("log agreement", "")
	var all []logjson.Entry
	compared := int64(0)
	for _, node := range slices.Sorted(maps.Keys(logs)) {
		log := UpTo(logs[node], applied)
		before := int64(len(all) + len(log))
		var differ []conflict
		all, differ = union(all, log)
		compared += before - int64(len(all))
		for _, c := range differ {
			v.Add("conflict", 0, "entry %d of %s is of term %d, %s, and was of term %d, %s, elsewhere",
				c.index, node, c.b.Term, describe(c.b), c.a.Term, describe(c.a))
		}
	}
	first := uint64(1)
	if len(all) > 0 && all[0].Index > math.MaxUint32 { // the log of a shard begins high
		first = all[0].Index
	}
	for _, h := range holesOf(all, first) {
		v.Notes["holes"] += int64(h.To - h.From + 1)
	}
	v.Saw("logs", int64(len(logs)), 2)
	v.Saw("entries compared", compared, floor)
	return v.Done()
}

func describe(e logjson.Entry) string {
	if len(e.Commands) == 0 {
		return "no commands"
	}
	return fmt.Sprintf("%d commands from %s on", len(e.Commands), e.Commands[0].Kind)
}
