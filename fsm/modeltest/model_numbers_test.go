package modeltest

import (
	"fmt"
	"reflect"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// headerOf returns the header of a command, nil if its kind has none.
func headerOf(c command.Command) *command.OpHeader {
	if f := reflect.ValueOf(c).Elem().FieldByName("OpHeader"); f.IsValid() {
		return f.Addr().Interface().(*command.OpHeader)
	}
	return nil
}

// contents returns the part of a command that must be the same when a client sends it
// again.
func contents(c command.Command) string {
	h := headerOf(c)
	before := *h
	defer func() { *h = before }()
	// Without a connection the encoding leaves out IfMissing, and it is no part of the command.
	field := reflect.ValueOf(c).Elem().FieldByName("IfMissing")
	ifMissing := field.IsValid() && field.Bool() && h.Connection != 0
	h.Epoch, h.Connection, h.AnsweredThrough = 0, 0, 0
	if r, ok := c.(*command.Request); ok {
		taken, within := r.Taken, r.WithinMillis
		defer func() { r.Taken, r.WithinMillis = taken, within }()
		r.Taken, r.WithinMillis = nil, 0
	}
	switch x := c.(type) { // only a repeat may have these
	case *command.Consume:
		c = new(*x)
		c.(*command.Consume).Priority = 0
	case *command.Amend:
		c = new(*x)
		c.(*command.Amend).Priorities = nil
	}
	return fmt.Sprintf("%s %t", command.Append(nil, c), ifMissing)
}

// operation returns the result of a numbered operation. It calls run only for a number
// that has no result yet.
func (m *Model) operation(h *command.OpHeader, contents string, items int, got fsm.Result, run func() Outcome) Outcome {
	s := m.sessions[h.Session]
	if s == nil {
		return answer(api.CodeSessionExpired)
	}
	if m.fences(s, h.Epoch, h.Connection) {
		return Outcome{Code: api.CodeFenced, Value: s.epoch}
	}
	if h.Number == 0 {
		return answer(api.CodeInvalid)
	}
	s.forgetResults(h.AnsweredThrough)
	if h.Number <= s.answered {
		return answer(api.CodeAlreadyDone)
	}
	if h.Number <= s.lastNumber {
		if first, ok := s.results[h.Number]; ok {
			if first.contents != "" && first.contents != contents {
				return Outcome{Code: api.CodeConflict, Index: first.outcome.Index}
			}
			return first.repeat()
		}
		return answer(api.CodeOvertaken)
	}
	if h.Number > s.answered+api.WindowOperations || s.resultItems+items > api.WindowItems {
		return busy(api.CauseWindow)
	}
	o := m.runOrdered(h, run)
	o.Index, o.First = m.index, nil
	s = m.sessions[h.Session] // attempt may have replaced it
	s.lastNumber = h.Number
	s.resultItems += items
	if m.version < 2 {
		contents = ""
	}
	s.results[h.Number] = storedResult{o, got, items, contents}
	return o
}

// storedResult is a result that the client can ask for again.
type storedResult struct {
	outcome Outcome
	first   fsm.Result
	items   int // number of items for the limit of the window

	contents string // of the operation; "": not known
}

func (k storedResult) repeat() Outcome {
	o := k.outcome
	k.first.Temporary = false // no part of the answer: a repetition gets its audit line
	o.First = &k.first
	return o
}

// runOrdered runs an operation. One that names its predecessor is refused if that was not
// the last accepted one.
func (m *Model) runOrdered(h *command.OpHeader, run func() Outcome) Outcome {
	if h.Ordered && h.Predecessor != m.sessions[h.Session].lastOrdered {
		return answer(api.CodeOutOfOrder)
	}
	o := run()
	if h.Ordered && o.accepted() {
		m.sessions[h.Session].lastOrdered = h.Number
	}
	return o
}

// accepted reports whether every item was accepted.
func (o Outcome) accepted() bool {
	if o.Items == nil {
		return accepted(o.Code)
	}
	for _, v := range o.Items {
		if !accepted(v.Code) {
			return false
		}
	}
	return true
}

// forgetResults removes the results that the client has.
func (s *session) forgetResults(through uint64) {
	if through <= s.answered {
		return
	}
	s.answered = through
	for number, k := range s.results {
		if number <= through {
			s.resultItems -= k.items
			delete(s.results, number)
		}
	}
}
