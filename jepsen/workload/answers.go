package workload

import (
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/transport/api"
)

// answersKept bounds the answers of publishes that a client keeps. It is more than
// its window has room for.
const answersKept = 16384

// actionExtend is the only settle of the protocol that may come more than once.
const actionExtend = 4

// answers keeps the answers that the client library reports before their callers
// return. It finds the answer of an operation: for a publish by its receipt, for a
// settle by its token, for any other by its order. The library's goroutine calls
// it, and never waits here.
type answers struct {
	mu        sync.Mutex
	published map[uint64][]sent // by log index
	ring      []uint64          // the indexes of published, oldest first
	settles   map[settling]*settled
	latest    map[request]client.Answer
}

// sent is an accepted publish operation.
type sent struct {
	position uint32
	number   uint64
	sends    int
}

// settling identifies a settle in progress.
type settling struct {
	token  uint64
	extend bool
}

type settled struct {
	at     history.LogPosition
	number uint64
	sends  int
	full   uint64 // how often a full queue refused the commit that has the settle
}

// request identifies operations that a client makes one at a time.
type request struct{ op, resource string }

func newAnswers() *answers {
	return &answers{
		published: map[uint64][]sent{}, settles: map[settling]*settled{}, latest: map[request]client.Answer{},
	}
}

// take is the library's answer function.
func (a *answers) take(x client.Answer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case x.Op == "settle":
		a.takeSettles(x)
		return
	case x.Op == "commit":
		a.takeCommit(x)
	case x.Op == "publish" && x.Index != 0:
		a.takePublish(x)
	}
	key := request{x.Op, x.Resource}
	if x.Number > a.latest[key].Number || x.Session != a.latest[key].Session {
		x.Codes, x.Tokens, x.Actions = nil, nil, nil
		a.latest[key] = x
	}
}

func (a *answers) takePublish(x client.Answer) {
	if len(a.ring) == answersKept {
		delete(a.published, a.ring[0])
		a.ring = a.ring[1:]
	}
	a.published[x.Index] = append(a.published[x.Index], sent{x.Position, x.Number, x.Sends})
	a.ring = append(a.ring, x.Index)
}

func (a *answers) takeSettles(x client.Answer) {
	for i, token := range x.Tokens {
		s := a.settles[settling{token, x.Actions[i] == actionExtend}]
		if s == nil {
			continue // an operation of the library: an extension, or a message that no handler had begun
		}
		s.number, s.sends = x.Number, x.Sends
		if x.Index != 0 {
			s.at = history.LogPosition{Group: x.Group, Index: x.Index, Position: x.Position + uint32(i)}
		}
	}
}

// takeCommit notes the tries of a commit. A busy answer without an index comes from a
// node, not from a queue.
func (a *answers) takeCommit(x client.Answer) {
	for _, token := range x.Tokens {
		if s := a.settles[settling{token: token}]; s != nil {
			s.sends = max(s.sends, x.Sends)
			if x.Code == api.CodeBusy && x.Index != 0 {
				s.full++
			}
		}
	}
}

// receipt completes the operation of an accepted message.
func (a *answers) receipt(o *history.Op, id client.MessageID) {
	o.At = positionOf(id)
	a.mu.Lock()
	defer a.mu.Unlock()
	var found sent
	for _, s := range a.published[id.Index] {
		if s.position <= id.Position && s.position >= found.position {
			found = s
		}
	}
	o.Number, o.Sends = found.number, found.sends
}

// expect registers a settle, so that its answer is kept; forget removes and returns
// the answer.
func (a *answers) expect(key settling) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.settles[key] = &settled{}
}

func (a *answers) forget(key settling) settled {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := a.settles[key]
	delete(a.settles, key)
	if s == nil {
		return settled{}
	}
	return *s
}

// answer completes an operation that was the only one of its kind. An earlier one
// that was given up may be answered late, with a lower number.
func (a *answers) answer(o *history.Op, op, resource string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	x := a.latest[request{op, resource}]
	o.Number, o.Sends = x.Number, x.Sends
	if x.Index != 0 {
		o.At = history.LogPosition{Group: x.Group, Index: x.Index, Position: x.Position}
	}
}

func positionOf(id client.MessageID) history.LogPosition {
	return history.LogPosition{Group: id.Group, Index: id.Index, Position: id.Position}
}
