package fsm

import (
	"fmt"

	"github.com/tidwall/btree"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A FIFO topic of SNS is an exchange, and so has no place for a deduplication window. While it has IDs, a topic
// struct without subscriptions owns them. So timers, plans and snapshots treat them like those of any topic.

// topicWindowMillis is how long a FIFO topic remembers an ID, as at Amazon.
const topicWindowMillis = 5 * 60 * 1000

// outlastsTopicWindow reports whether a queue remembers an ID for longer than a FIFO topic.
func (q *queue) outlastsTopicWindow() bool { return q.settings.DedupMs > topicWindowMillis }

// fifoTopics has the FIFO topics of SNS that have deduplication IDs.
type fifoTopics struct {
	byID  btree.Map[uint64, *topic]
	names btree.Map[string, uint64] // derived
}

func newFIFOTopic(gen, id uint64, name string) *topic {
	return &topic{gen: gen, id: id, name: name, settings: api.TopicSettings{DedupMs: topicWindowMillis, DedupCapacity: api.MaxDedupCapacity}}
}

// named returns a topic for reading, or nil.
func (f *fifoTopics) named(name string) *topic {
	id, _ := f.names.Get(name)
	t, _ := f.byID.Get(id)
	return t
}

func (f *fifoTopics) add(t *topic) {
	f.byID.Set(t.id, t)
	f.names.Set(t.name, t.id)
}

// remove does nothing if no FIFO topic has the ID.
func (f *fifoTopics) remove(id uint64) {
	if t, ok := f.byID.Delete(id); ok {
		f.names.Delete(t.name)
	}
}

// fifoTopic returns a topic for reading its window. One without IDs is made up, with an unused ID under which the
// plan notes its IDs. p may be nil.
func (p *plan) fifoTopic(s *view, name string) *topic {
	t := s.fifoTopics.named(name)
	switch {
	case t != nil:
		return t
	case p == nil:
		return newFIFOTopic(s.gen, 0, name)
	case p.newTopics == nil:
		p.newTopics = map[string]*topic{}
	}
	if p.newTopics[name] == nil {
		p.newTopics[name] = newFIFOTopic(s.gen, s.lastID+1+uint64(len(p.newTopics)), name)
	}
	return p.newTopics[name]
}

// storeTopicID adds an ID to the window of a FIFO topic.
func (s *state) storeTopicID(name string, x *newID) {
	t := s.fifoTopics.named(name)
	if t == nil {
		s.lastID++
		t = newFIFOTopic(s.gen, s.lastID, s.exchanges.Get(name).Name) // name is a part of a long address
		s.fifoTopics.add(t)
	}
	s.storeID(&target{topic: s.topicIn(&s.fifoTopics.byID, t.id)}, x)
}

// forgetTopicIDs removes the IDs of the FIFO topic with this name, if it has any.
func (s *state) forgetTopicIDs(name string) {
	if t := s.fifoTopics.named(name); t != nil {
		s.forgetIDs(t.id, &s.topicIn(&s.fifoTopics.byID, t.id).window)
		s.fifoTopics.remove(t.id)
	}
}

func (s *view) LargestFIFOTopic() IDOwner {
	largest := IDOwner{Topic: true, SNS: true}
	s.fifoTopics.byID.Scan(func(_ uint64, t *topic) bool {
		if n := t.window.len(); n > largest.IDs {
			largest.Name, largest.IDs = t.name, n
		}
		return true
	})
	return largest
}

// idBacklog returns the backlog of a FIFO topic, which has only IDs.
func (t *topic) idBacklog() Backlog { return Backlog{IDs: uint64(t.window.len()) * IDBytes} }

// heldTopic returns a FIFO topic, which may be nil, if its IDs would hold a queue.
func heldTopic(t *topic, rule HoldRule) HeldQueue {
	if t == nil || rule(t.idBacklog()) == api.CauseNone {
		return HeldQueue{}
	}
	return HeldQueue{ID: t.id, Name: t.name, Cause: api.CauseMemory, Backlog: t.idBacklog(), ForIDs: true, Topic: true}
}

// fifoTopic writes a FIFO topic without its IDs. It shares tagTopic with other items, and begins with three nils.
func (f *frameWriter) fifoTopic(t *topic) bool {
	f.b = wire.AppendNil(wire.AppendNil(wire.AppendNil(f.b)))
	f.b = wire.AppendString(wire.AppendUint(f.b, t.id), t.name)
	return true
}

func (x *restorer) fifoTopic(c *wire.Cursor) error {
	t := newFIFOTopic(x.s.gen, c.Uint(), c.StringMax(api.MaxNameBytes))
	if x.windows[t.id] != nil {
		return fmt.Errorf("topic %d twice", t.id)
	}
	x.s.fifoTopics.add(t)
	x.windows[t.id] = &t.window
	return nil
}

// checkFIFOTopics returns the number of IDs in FIFO topics, or the first invariant that does not hold. The exchange
// of a topic may be gone: if it has ended with its last binding, its IDs are left to expire.
func (s *checker) checkFIFOTopics() (ids int, err error) {
	all := &s.fifoTopics
	if n := all.byID.Len(); n != all.names.Len() || (n > 0 && s.version < command.VersionMarks) {
		return 0, fmt.Errorf("%d FIFO topics with %d names in machine version %d", n, all.names.Len(), s.version)
	}
	all.byID.Scan(func(id uint64, t *topic) bool {
		_, isQueue := s.queues.Get(id)
		_, isTopic := s.topics.Get(id)
		if id == 0 || id > s.lastID || isQueue || isTopic || all.named(t.name) != t || t.window == nil {
			err = fmt.Errorf("FIFO topic %d: its ID or its name %q is taken, or it has no window", id, t.name)
		} else {
			err = checkWindow(id, t.window)
		}
		ids += t.window.len()
		return err == nil
	})
	return ids, err
}
