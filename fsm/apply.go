package fsm

import (
	"fmt"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Apply carries out one entry of the log. A mistake of a client is a result. An error
// means that this node must stop, and every later call returns it too. The state owns the
// bytes of the entry from now on.
//
// Every entry is carried out in the same order: clocks, commands, everything that is due
// by time, space for full queues, discarded messages, then the deliveries of each queue
// that changed. So a lease that has run out but is not ended yet is still valid for the
// commands, and a message that returns to its queue is delivered again in the same entry.
func (s *State) Apply(index uint64, entry []byte) (Applied, error) {
	if s.broken != nil {
		return Applied{}, s.broken
	}
	h, err := command.DecodeEntryHeader(entry)
	if err != nil {
		return Applied{}, s.fail(err)
	}
	if index <= s.index {
		return Applied{}, s.failf("entry %d after %d", index, s.index)
	}
	s.index = index
	s.clock = advance(s.clock, h.Clock, s.version)
	w := &s.work
	w.begin(entry, s.bounds)
	w.startedMillis = 0

	// The count cannot be trusted yet: a command takes three bytes or more.
	results := make([]Result, 0, min(int64(h.Count), int64(len(entry)/3)))
	err = h.Each(entry, func(offset int, content []byte) error {
		r, err := s.runCommand(offset, content)
		s.trace.actor = actor{}
		results = append(results, r)
		if invariants && err == nil {
			if err = (&checker{&s.View}).afterCommand(len(results)); err != nil {
				return s.fail(err) // as the first error, because Each would blame the entry
			}
		}
		return err
	})
	if err != nil {
		return Applied{}, s.fail(err)
	}
	s.endEntry()
	if s.broken != nil {
		return Applied{}, s.broken
	}
	a := Applied{Index: index, Results: results, Effects: w.effects, Checkpoint: w.checkpoint, Activity: activity(s)}
	s.digest = w.digestOf(s.digest, &a)
	w.release()
	if invariants {
		if err := s.Check(); err != nil {
			return Applied{}, s.fail(err)
		}
	}
	return a, nil
}

// begin prepares for an entry.
func (w *work) begin(entry []byte, limits Bounds) {
	w.effects, w.deliverFrom, w.changed = nil, w.deliverFrom[:0], w.changed[:0]
	w.position, w.checkpoint, w.shortfalls = 0, false, w.shortfalls[:0]
	w.budget, w.takenFrom, w.rescheduled = budget{limits: limits}, nil, false
	w.entry = entry[:len(entry):len(entry)] // schedules append their messages
}

// release frees the entry and a deleted queue, which would otherwise stay in memory.
func (w *work) release() {
	w.effects, w.entry, w.content = nil, nil, nil
	w.batch.release()
	if cap(w.shortfalls) > 1<<10 { // a long list does not stay in memory
		w.shortfalls = nil
	}
}

// wallBack is the least difference by which the state's wall clock follows a leader's
// clock back. Good clocks differ by less. For smaller differences it stands still, so that
// times do not go back when the leader changes.
const wallBack = 5_000

// advance returns the clocks after an entry. A wall clock of 0 means that the entry has none.
func advance(now, at command.Clock, v command.Version) command.Clock {
	if back := now.WallMillis - at.WallMillis; back < 0 || v.WallGoesBack() && back >= wallBack && at.WallMillis != 0 {
		now.WallMillis = at.WallMillis
	}
	now.LeaseMillis = max(now.LeaseMillis, at.LeaseMillis)
	if v.SteadyTimes() {
		now.SteadyMillis = max(now.SteadyMillis, at.SteadyMillis)
	}
	return now
}

// endEntry does the work that follows the commands of every entry.
func (s *State) endEntry() {
	s.expire()
	expireLetters(s)
	s.moveGroups(s.moveParked(s.bounds.Move))
	s.evictForShortfalls()
	s.collectDiscarded()
	clearBindings(s)
	for _, queueID := range s.work.deliverFrom {
		if q := s.queue(queueID); q != nil {
			s.deliverReady(q)
		}
	}
	enforceRules(s)
	setLetterTimers(s)
	s.bodies.Settled(s.index)
	s.countMemory()
}

// emit adds an effect to the result of the entry.
func (w *work) emit(e *Effect) {
	if w.effects == nil {
		if list, ok := effectLists.Get().(*[]Effect); ok {
			w.effects = *list
		}
	}
	w.effects = append(w.effects, *e)
}

func (s *State) fail(err error) error {
	if s.broken == nil {
		s.broken = fmt.Errorf("entry %d: %w", s.index, err)
	}
	return s.broken
}

func (s *State) failf(format string, args ...any) error {
	return s.fail(fmt.Errorf("%w: "+format, append([]any{ErrBroken}, args...)...))
}

// runCommand decodes and carries out one command. The bytes of it that are behind the
// length begin at offset in the entry.
func (s *State) runCommand(offset int, content []byte) (Result, error) {
	w := &s.work
	w.content, w.end = content, offset+len(content)
	switch command.Kind(content[0]) {
	case command.KindPublish: // publishes and settles are most of the traffic: their structs are used again
		err := w.publish.Decode(content)
		if err != nil {
			return Result{}, err
		}
		r := s.publish(&w.publish)
		w.publish.Records = nil
		return r, nil
	case command.KindSettle:
		if err := w.settle.Decode(content); err != nil {
			return Result{}, err
		}
		return s.settleAll(&w.settle), nil
	case command.KindCommit:
		var c command.Commit
		at, err := c.Decode(content)
		if err != nil {
			return Result{}, err
		}
		for i := range at {
			at[i] += offset
		}
		return s.commit(&c, at), nil
	}
	c, err := command.Decode(content)
	if err != nil {
		return Result{}, err
	}
	return handlers[c.Kind()](s, c)
}

// recordsAt returns where the records at the end of the current command begin in the entry.
func (w *work) recordsAt(records []byte) int { return w.end - len(records) }

// handler carries out a command. An error means that this node must stop.
type handler func(s *State, c command.Command) (Result, error)

// handlers has a function for each kind of command but publish, settle and commit.
var handlers = [command.Kinds + 1]handler{
	command.KindLeader:     system(func(s *State, _ *command.Leader) Result { return s.detachNode("", true) }),
	command.KindDetachNode: system(func(s *State, c *command.DetachNode) Result { return s.detachNode(c.Node, false) }),
	command.KindOpen:       system((*State).open),
	command.KindAttach:     system((*State).attach),
	command.KindDetach:     system((*State).detach),
	command.KindEnd:        system((*State).end),
	command.KindCredit:     system((*State).addCredit),
	command.KindAwait:      system((*State).await),
	command.KindCheckpoint: system(func(s *State, _ *command.Checkpoint) Result {
		s.work.checkpoint = true
		return Result{}
	}),
	command.KindVersion:      (*State).setVersion,
	command.KindUnread:       system(unread),
	command.KindAccessSet:    system((*State).setAccess),
	command.KindCertificates: system(setCertificates),
	command.KindLayoutSet:    system((*State).setLayout),
	command.KindCopy:         system((*State).takeCopy),
	command.KindScheduleTick: system(tickSchedules),
	command.KindProcessEnded: system((*State).endProcess),

	command.KindConsume:      operation(0, (*State).consume),
	command.KindCancel:       operation(0, (*State).cancel),
	command.KindSetCredit:    operation(0, setCredit),
	command.KindQueueCreate:  operation(0, (*State).create),
	command.KindQueueUpdate:  operation(0, (*State).update),
	command.KindQueueOptions: operation(0, (*State).changeOptions),
	command.KindQueueChange:  operation(0, (*State).changeQueue),
	command.KindQueueTouch:   operation(0, touchQueue),
	command.KindQueueDelete:  operation(0, (*State).deleteQueue),
	command.KindQueuePurge:   operation(0, purge),
	command.KindQueuePause:   operation(0, (*State).pause),
	command.KindBreaker:      operation(0, (*State).switchBreaker),
	command.KindGroupResume:  operation(0, (*State).resumeGroup),
	command.KindTenantWeight: operation(0, (*State).setTenantWeight),
	command.KindTopicCreate:  operation(0, (*State).createTopic),
	command.KindTopicDelete:  operation(0, (*State).deleteTopic),
	command.KindSubscribe:    operation(0, (*State).subscribe),

	command.KindExchangeCreate: operation(0, createExchange),
	command.KindExchangeDelete: operation(0, deleteExchange),
	command.KindBind:           operation(0, addBinding),
	command.KindUnbind:         operation(0, removeBinding),

	command.KindAmend:   func(s *State, c command.Command) (Result, error) { return s.amendAll(c.(*command.Amend)), nil },
	command.KindTake:    func(s *State, c command.Command) (Result, error) { return take(s, c.(*command.Take)), nil },
	command.KindRoute:   func(s *State, c command.Command) (Result, error) { return storeRoute(s, c.(*command.Route)), nil },
	command.KindRequest: operation(1, (*State).request),
	command.KindReply:   operation(1, (*State).reply),

	command.KindSchedule: operation(1, actOnSchedule),
}

// system returns the handler of a command without an operation number.
func system[C command.Command](run func(*State, C) Result) handler {
	return func(s *State, c command.Command) (Result, error) {
		r := run(s, c.(C))
		if r.Index == 0 {
			r = s.at(r, 1)
		}
		return r, nil
	}
}

// operation returns the handler of a numbered operation, which counts as this number of items.
func operation[C interface {
	command.Command
	Header() *command.OpHeader
}](items int, run func(*State, *session, C) Result) handler {
	return func(s *State, c command.Command) (Result, error) {
		h := c.(C).Header()
		x, r := s.admit(h, items)
		if x == nil {
			return r, nil
		}
		if r = (Result{Code: api.CodeOutOfOrder}); x.inOrder(h) {
			r = run(s, x, c.(C))
		}
		return s.storeResult(x, h, items, s.at(r, 1)), nil
	}
}

func (s *State) setVersion(c command.Command) (Result, error) {
	v := c.(*command.SetVersion).Version
	if v > command.VersionCurrent {
		return Result{}, fmt.Errorf("%w: raised to %d, known up to %d", command.ErrVersion, v, command.VersionCurrent)
	}
	s.raiseVersion(v)
	return s.at(Result{Value: uint64(s.version)}, 1), nil
}

// raiseVersion raises the machine version. The steady clock starts at the lease clock's time,
// but at 1 at least: 0 means that there is no steady clock.
func (s *State) raiseVersion(v command.Version) {
	if !s.version.SteadyTimes() && v.SteadyTimes() {
		s.clock.SteadyMillis = max(1, s.clock.LeaseMillis)
	}
	was := s.version
	s.version = max(was, v)
	if !was.CountsDrops() && v.CountsDrops() {
		s.drops = groupDrops{} // each replica has counted from its own start
	}
	if !was.LimitsIsolation() && v.LimitsIsolation() {
		s.adoptSuspects()
	}
	if !was.EnforcesPolicies() && v.EnforcesPolicies() {
		s.passPolicyFeeds(nil)
	}
}
