package fsm

import (
	"cmp"
	"iter"
	"math"
	"slices"

	"github.com/tidwall/btree"
)

// available has the consumers of a queue that can get a message, in the order in which they are served: the
// highest priority first, and then by turn. Most queues have one priority.
type available struct {
	levels []consumerLevel // by falling priority; none is empty
}

// consumerLevel has the available consumers of one priority.
type consumerLevel struct {
	priority int64
	serials  btree.Map[uint64, uint64] // by turn
}

// place is the position of a consumer among the available ones. The zero value is before all of them.
type place struct {
	level uint64 // 0 for the highest possible priority
	turn  uint64
}

func levelOf(priority int64) uint64 { return math.MaxInt64 - uint64(priority) }

// search returns the index of a level, or the index at which it belongs.
func (a *available) search(level uint64) (int, bool) {
	return slices.BinarySearchFunc(a.levels, level, func(l consumerLevel, level uint64) int {
		return cmp.Compare(levelOf(l.priority), level)
	})
}

// add lists a consumer under its turn.
func (a *available) add(c *consumer) {
	i, found := a.search(levelOf(c.priority))
	if !found {
		a.levels = slices.Insert(a.levels, i, consumerLevel{priority: c.priority})
	}
	a.levels[i].serials.Set(c.turn, c.serial)
}

// remove removes a listed consumer.
func (a *available) remove(c *consumer) {
	i, _ := a.search(levelOf(c.priority))
	a.levels[i].serials.Delete(c.turn)
	if a.levels[i].serials.Len() == 0 {
		a.levels = slices.Delete(a.levels, i, i+1)
	}
}

// at returns the serial that is listed under the priority and turn of a consumer.
func (a *available) at(c *consumer) (serial uint64, ok bool) {
	if i, found := a.search(levelOf(c.priority)); found {
		return a.levels[i].serials.Get(c.turn)
	}
	return 0, false
}

// isRanked reports whether the consumers differ in their priorities.
func (a *available) isRanked() bool { return len(a.levels) > 1 }

func (a *available) isEmpty() bool { return len(a.levels) == 0 }

func (a *available) len() (n int) {
	for i := range a.levels {
		n += a.levels[i].serials.Len()
	}
	return n
}

// first returns the serial of the consumer that is served next.
func (a *available) first() (serial uint64, ok bool) {
	if !a.isEmpty() {
		_, serial, ok = a.levels[0].serials.Min()
	}
	return serial, ok
}

// from returns the places and serials of the consumers from a place on.
func (a *available) from(start place) iter.Seq2[place, uint64] {
	return func(yield func(place, uint64) bool) {
		i, _ := a.search(start.level)
		for more := true; more && i < len(a.levels); i++ {
			level, turn := levelOf(a.levels[i].priority), uint64(0)
			if level == start.level {
				turn = start.turn
			}
			a.levels[i].serials.Ascend(turn, func(turn, serial uint64) bool {
				more = yield(place{level, turn}, serial)
				return more
			})
		}
	}
}
