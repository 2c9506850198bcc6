package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
)

// A message keeps a history of its failed attempts, with their errors. A history can take a thousand times the
// memory of a waiting message, and no refusal of publishes stops its growth. So histories are counted and bounded.
//
//   - Each message may have a short history: one attempt, with an error of shortErrorBytes.
//   - The bytes above that are details. A shard has Bounds.History for them, and half as much again as a reserve for
//     the first smallDetailBytes of each queue.
//   - Without room for details, a further failure replaces the history of its message by a short one. The other
//     attempts count as forgotten, so failedAttempts stays right. Nothing else shortens a stored history.
//
// The sizes decide results, so they change only with the machine version. They depend only on what a snapshot has.
//
// The budget cannot follow a node's memory, because all replicas must keep the same attempts. The short history
// is outside of it, or many plain rejects would take the details of all other queues. Histories count neither
// for the alarm backlog nor for the capacity that a restore needs: an alarm would stop the neighbours and not
// the failures, and would refuse data that an older release has accepted.

const (
	historyMax       = 16 << 20
	smallDetailBytes = 256 << 10
	shortErrorBytes  = 256

	moreBytes         = 64
	attemptBytes      = 72 // without its error
	shortHistoryBytes = moreBytes + attemptBytes + shortErrorBytes
)

// lastError returns the error of the last attempt in the history, "" if there is none.
func (m *message) lastError() string {
	if m.more == nil || len(m.more.history) == 0 {
		return ""
	}
	return m.more.history[len(m.more.history)-1].Error
}

// failedAttempts returns the number of attempts that failed, whether they counted as failures or not.
func (m *message) failedAttempts() uint32 {
	if m.more == nil {
		return 0
	}
	// Each failed attempt is in the history, or was pushed out of it and is counted as forgotten. With min, a caller
	// can subtract the result from m.attempts, which is unsigned (requeueloop.go).
	return min(m.attempts, m.more.forgotten+uint32(len(m.more.history)))
}

// addAttempt adds the lease that has just ended to the history of a message in q. It returns the error as it is kept.
func (s *state) addAttempt(q *queue, c *consumer, m *message, note string) string {
	most := api.MaxHistory
	if !s.keepsDetails(q) {
		most, note = 1, shortError(s.version, note)
	}
	if d := m.origin(); d != nil && d.Error == note {
		note = d.Error // size counts one copy
	}
	session, number := s.addressOf(c)
	was := m.more
	m.remember(api.Attempt{AtMs: s.clock.WallMillis, Session: session, Consumer: number, Token: m.lastToken.get(), Error: note}, most)
	s.countHistory(q, was, m.more)
	return note
}

// remember adds a failed attempt to the history, and forgets the oldest ones above most.
func (m *message) remember(a api.Attempt, most int) {
	x := more{}
	if m.more != nil {
		x = *m.more
	}
	from := max(0, len(x.history)+1-most)
	x.forgotten += uint32(from)
	// Make a new slice, because snapshots share the old one.
	x.history = append(append(make([]api.Attempt, 0, len(x.history)-from+1), x.history[from:]...), a)
	m.more = &x
}

// leaveQueue writes the name of the queue that a message leaves into the attempts that were made there.
// So a node can hide the errors of these attempts from users without a right on that queue.
func (m *message) leaveQueue(name string) {
	if m.more == nil || len(m.more.history) == 0 {
		return
	}
	x := *m.more
	x.history = slices.Clone(x.history)
	for i := range x.history {
		x.history[i].Queue = cmp.Or(x.history[i].Queue, name)
	}
	m.more = &x
}

// keepsDetails reports whether a failure in q has room for more than a short history.
func (s *view) keepsDetails(q *queue) bool {
	if q.pace != nil || s.hasWindow(q) { // the memory is short already, and retries and prefetched messages need no token
		return false
	}
	limit := int64(s.bounds.History)
	if !s.version.BoundsHistories() || s.histories.details < limit {
		return true
	}
	used := s.detailsOf(q.id)
	// Letters take their histories to the target, so their own queue would stay small for ever.
	if target, ok := s.names.Get(q.options.get().DeadLetterTarget); ok {
		used += s.detailsOf(target)
	}
	return used < smallDetailBytes && s.histories.small < limit/2
}

// detailsOf returns the details of a queue together with its dead-letter queue.
func (s *view) detailsOf(queueID uint64) int64 {
	q, _ := s.queues.Get(queueID)
	if letters, ok := s.queues.Get(q.deadLetter); ok {
		return q.history.details + letters.history.details
	}
	return q.history.details
}

// keptOrigin returns the origin for the copy of a dead letter that an exchange routes to q.
func (s *view) keptOrigin(q *queue, d *api.Death) *api.Death {
	if len(d.Error) <= shortErrorBytes || s.keepsDetails(q) {
		return d
	}
	short := *d
	short.Error = shortError(s.version, d.Error)
	return &short
}

// historySize is the size of histories, with the errors of deaths and origins.
type historySize struct {
	memory  int64
	details int64 // the part above a short history for each message
	retried int64 // messages that have a history, and are not dead
}

func (a historySize) plus(n int64, b historySize) historySize {
	return historySize{a.memory + n*b.memory, a.details + n*b.details, a.retried + n*b.retried}
}

// historySums has the sizes of all histories in a shard. It is derived.
type historySums struct {
	memory  int64 // also of discarded messages; a part of messageMemory
	details int64
	small   int64 // the details up to smallDetailBytes of each queue
}

// changeDetails replaces the details with which a queue is counted.
func (h *historySums) changeDetails(was, now int64) {
	h.details += now - was
	h.small += min(now, smallDetailBytes) - min(was, smallDetailBytes)
}

func (s *view) HistoryMemory() uint64 {
	return uint64(s.histories.memory) + takeMemory(s.takes, s.attemptIDs) - s.usable(s.saved).histories + s.usable(s.saved).tried
}

// countHistory must be called when a message enters or leaves q, or its history changes there.
func (s *state) countHistory(q *queue, was, now *more) {
	if was != now { // both are nil for most messages
		s.changeHistory(q, was, now)
	}
}

func (s *state) changeHistory(q *queue, was, now *more) {
	old := q.history
	q.history = old.plus(-1, was.size()).plus(1, now.size())
	s.histories.memory += q.history.memory - old.memory
	s.histories.changeDetails(old.details, q.history.details)
}

// size returns the memory that the failures of a message take besides deathBytes. m may be nil.
func (m *more) size() historySize {
	if m == nil {
		return historySize{}
	}
	n, retried := 0, int64(0)
	histories, deaths := m.failures()
	if len(m.history) > 0 && m.death == nil && m.origin == nil { // otherwise deathBytes has it
		n, retried = moreBytes, 1
	}
	for _, history := range histories {
		for i := range history {
			n += attemptBytes + len(history[i].Error)
		}
	}
	for _, d := range deaths {
		if d != nil && attemptWith(histories, d.Error) == nil {
			n += len(d.Error)
		}
	}
	return historySize{int64(n), int64(max(0, n-shortHistoryBytes)), retried}
}

// failures returns all places where a message keeps errors. Each may be nil.
func (m *more) failures() (histories [2][]api.Attempt, deaths [2]*api.Death) {
	histories[0], deaths[0] = m.history, m.origin
	if m.death != nil {
		histories[1], deaths[1] = m.death.History, &m.death.Death
	}
	return histories, deaths
}

// attemptWith returns an attempt with this error, or nil. A death shares the text of the attempt that caused it.
func attemptWith(histories [2][]api.Attempt, text string) *api.Attempt {
	for _, history := range histories {
		for i := len(history) - 1; i >= 0; i-- {
			if history[i].Error == text {
				return &history[i]
			}
		}
	}
	return nil
}

// shareTexts lets a message that was just read share its names and its last error, as it did before the snapshot.
func (x *restorer) shareTexts(m *more) {
	shared := func(name string) string {
		if known, ok := x.names[name]; ok {
			return known
		}
		x.names[name] = name
		return name
	}
	histories, deaths := m.failures()
	for _, history := range histories {
		for i := range history {
			history[i].Queue = shared(history[i].Queue)
		}
	}
	for _, d := range deaths {
		if d == nil {
			continue
		}
		d.Queue, d.Reason = shared(d.Queue), shared(d.Reason)
		if a := attemptWith(histories, d.Error); a != nil {
			d.Error = a.Error
		}
	}
}

// sumHistory computes h.history from the messages.
func (h *messages) sumHistory() (sum historySize) {
	h.eachUnpacked(func(m message) { sum = sum.plus(1, m.more.size()) })
	return sum
}

// sumHistories computes s.histories from the sums of queues and discarded messages.
func (s *view) sumHistories() (sum historySums) {
	s.queues.Scan(func(_ uint64, q *queue) bool {
		sum.memory += q.history.memory
		sum.changeDetails(0, q.history.details)
		return true
	})
	s.discarded.Scan(func(_ uint64, j *discarded) bool {
		sum.memory += j.history.memory
		return true
	})
	return sum
}

func (s *checker) checkHistories() error {
	if sum := s.sumHistories(); sum != s.histories {
		return fmt.Errorf("the histories take %+v, %+v counted", sum, s.histories)
	}
	return nil
}
