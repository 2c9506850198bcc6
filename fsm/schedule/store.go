package schedule

import (
	"cmp"
	"iter"
	"strings"

	"github.com/tidwall/btree"

	"github.com/ferrymq/ferrymq/transport/api"
)

// overhead estimates the memory of a schedule and its places in the indexes, without texts and record.
const overhead = 320

// Store has the schedules of a shard, in four sorted indexes. Commands find a schedule by name, and
// ticks by ID. The other two let the leader find its work without a scan: byWake begins with the schedule
// that needs the next tick. bySeen orders them by the clock reading from which their times were calculated.
// If that reading is in the future, the clock was set back, and the schedule needs a new next time. One
// goroutine owns the store.
type Store struct {
	byName *btree.BTreeG[*Schedule] // by target, then name
	byID   *btree.BTreeG[*Schedule]
	byWake *btree.BTreeG[*Schedule] // the running schedules, by WakeMs
	bySeen *btree.BTreeG[*Schedule] // the running schedules, by SeenMs

	bytes  int    // of the records
	memory uint64 // estimated
}

// New returns an empty store.
func New() *Store {
	return &Store{
		byName: newIndex(func(a, b *Schedule) bool {
			return cmp.Or(strings.Compare(a.Target, b.Target), strings.Compare(a.Name, b.Name)) < 0
		}),
		byID:   newIndex(func(a, b *Schedule) bool { return a.ID < b.ID }),
		byWake: newIndex(byTime((*Schedule).WakeMs)),
		bySeen: newIndex(byTime((*Schedule).SeenMs)),
	}
}

func newIndex(less func(a, b *Schedule) bool) *btree.BTreeG[*Schedule] {
	return btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})
}

// byTime returns an order by a time. The ID breaks ties, because an index keeps only one of two equal items.
func byTime(time func(*Schedule) int64) func(a, b *Schedule) bool {
	return func(a, b *Schedule) bool { return cmp.Or(cmp.Compare(time(a), time(b)), cmp.Compare(a.ID, b.ID)) < 0 }
}

// Copy returns a store that later changes of this one leave alone. Another goroutine may read it.
func (s *Store) Copy() *Store {
	c := *s
	c.byName, c.byID, c.byWake, c.bySeen = s.byName.Copy(), s.byID.Copy(), s.byWake.Copy(), s.bySeen.Copy()
	return &c
}

// Len returns the number of schedules.
func (s *Store) Len() int { return s.byID.Len() }

// At returns the schedule at a position below Len.
func (s *Store) At(i int) *Schedule {
	x, _ := s.byName.GetAt(i)
	return x
}

// Bytes returns the size of all records.
func (s *Store) Bytes() int { return s.bytes }

// Memory estimates the memory of all schedules, in bytes.
func (s *Store) Memory() uint64 { return s.memory }

func (x *Schedule) memory() uint64 {
	return uint64(overhead + len(x.Target) + len(x.Name) + len(x.Timing.Cron) + len(x.Timing.Zone) + len(x.Record))
}

// key returns a schedule that serves only to search byName.
func key(target, name string) *Schedule {
	return &Schedule{Schedule: api.Schedule{Target: target, Name: name}}
}

// Find returns the schedule with a target and a name, or nil.
func (s *Store) Find(target, name string) *Schedule {
	x, _ := s.byName.Get(key(target, name))
	return x
}

// Get returns the schedule with an ID, or nil.
func (s *Store) Get(id uint64) *Schedule {
	x, _ := s.byID.Get(&Schedule{ID: id})
	return x
}

// Put adds a schedule, or replaces the one with its ID. The store keeps the record.
func (s *Store) Put(x Schedule) {
	// The times of the old schedule may differ, so Set would not replace it in byWake and bySeen.
	if old := s.Get(x.ID); old != nil {
		s.Delete(old)
	}
	s.byName.Set(&x)
	s.byID.Set(&x)
	if x.Runs() {
		s.byWake.Set(&x)
		s.bySeen.Set(&x)
	}
	s.bytes += len(x.Record)
	s.memory += x.memory()
}

// Delete removes a schedule of the store.
func (s *Store) Delete(x *Schedule) {
	s.byName.Delete(x)
	s.byID.Delete(x)
	s.byWake.Delete(x)
	s.bySeen.Delete(x)
	s.bytes -= len(x.Record)
	s.memory -= x.memory()
}

// The store must not change while one of the following sequences is read.

// From returns the schedules in the order of targets and names, from a target and a name on.
func (s *Store) From(target, name string) iter.Seq[*Schedule] {
	return func(yield func(*Schedule) bool) { s.byName.Ascend(key(target, name), yield) }
}

// All returns all schedules in the order of targets and names.
func (s *Store) All() iter.Seq[*Schedule] { return s.byName.Scan }

// Of returns the schedules of a target in the order of their names.
func (s *Store) Of(target string) iter.Seq[*Schedule] {
	return func(yield func(*Schedule) bool) {
		s.byName.Ascend(key(target, ""), func(x *Schedule) bool { return x.Target == target && yield(x) })
	}
}

// ByWake returns the running schedules, the lowest WakeMs first.
func (s *Store) ByWake() iter.Seq[*Schedule] { return s.byWake.Scan }

// BySeen returns the running schedules, the highest SeenMs first.
func (s *Store) BySeen() iter.Seq[*Schedule] { return s.bySeen.Reverse }
