package dispatch

import (
	"sync"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// One log entry has the commands of many clients, and produces results and effects for many clients. Effects are
// deliveries, notices that a consumer was closed, and responses to requests. A grouping sorts all of these into one
// Output for each connection of this node (a Receiver) and one for each other node. flush then hands each Output
// over as a whole. A node that does not lead sorts the events from the leader in the same way.
//
// The record of a message is its stored content. An Output usually has only a reference to it until it is sent.

// Output is the output of one entry for one receiver, or for the clients of another node.
type Output struct {
	Results    []transport.PeerResult
	Deliveries []Delivery
	Closed     []transport.PeerClosed
	Answers    []Answer

	Requests int // of a receiver: number of requests that this answers
	Cost     int // of a receiver: the bytes that it counts for these requests

	account *budget.Account // see Hold
	held    int             // bytes that are counted in account

	link      *peer           // of another node: the link for the results; nil if there are none
	sessions  []api.SessionID // of another node: the session of each result
	restarted bool            // of another node: this node started to lead again in the same term
}

var outputs = sync.Pool{New: func() any { return new(Output) }}

// Release keeps the memory of the output for a later entry.
func (o *Output) Release() {
	if o.held > 0 {
		o.account.Give(o.held)
	}
	// These slices are reused, so their elements must not keep records alive. Closed and Answers are not reused.
	clear(o.Results)
	clear(o.Deliveries)
	*o = Output{Results: o.Results[:0], Deliveries: o.Deliveries[:0], sessions: o.sessions[:0]}
	outputs.Put(o)
}

// Delivery is a message for a client. Its record is set if the message came from another
// node. Otherwise it is loaded when the client can take it. It may be dropped meanwhile, see records.go.
type Delivery struct {
	transport.PeerDelivery
	Handle *Handle  // nil for a client of another node
	SendBy int64    // the receiver's deadline for sending it; this package does not use it
	ref    body.Ref // where the record is, in memory or in a file
	pins   int      // memory that the loaded record keeps from being freed: see share.go
	found  bool     // the record was dropped, and FindRecords has set ref again
}

// Size returns the largest size of the delivery in a frame.
func (d *Delivery) Size() int {
	n := frames.HeadBytes + d.recordSize()
	if d.Delivery.Death != nil { // a dead letter carries its history
		n += frames.DeathBytes(d.Delivery.Death)
	}
	return n
}

// recordSize returns the size of the record, which is loaded, referred to or dropped.
func (d *Delivery) recordSize() int {
	return max(len(d.Delivery.Record), d.ref.Len(), int(d.RecordBytes))
}

// Answer is the response to a request for a client. The record is loaded as for a Delivery.
type Answer struct {
	transport.PeerAnswer
	Handle *Handle
	ref    body.Ref
}

// Size returns the largest size of the answer in a frame.
func (a *Answer) Size() int { return frames.HeadBytes + len(a.Answer.Record) + a.ref.Len() }

// Load loads the record if there is one. It returns false if the record cannot be read.
func (a *Answer) Load() bool { return a.load(a.Handle.dispatcher) }

func (a *Answer) load(from *Dispatcher) bool {
	x := &a.Answer
	if x.Record != nil || a.ref.Len() == 0 { // already loaded, or the answer has only a code
		return true
	}
	data, err := a.ref.Load()
	if err != nil {
		frames.LogUnreadable(from.node.o.Refusals, "answer not sent", x.Group, x.Index, x.Position, err)
		return false
	}
	x.Record = data
	return true
}

// grouping sorts the output of an entry by receiver. One goroutine uses it for one entry
// after the other.
type grouping struct {
	dispatcher *Dispatcher
	receivers  map[Receiver]*Output
	nodes      map[string]*Output // by the name of the other node

	last     Receiver // with lastItem, a cache for receivers: one is often needed several times in a row
	lastItem *Output
}

func newGrouping(d *Dispatcher) *grouping {
	return &grouping{dispatcher: d, receivers: map[Receiver]*Output{}, nodes: map[string]*Output{}}
}

func (g *grouping) receiver(r Receiver) *Output {
	if g.last == r {
		return g.lastItem
	}
	item := g.receivers[r]
	if item == nil {
		item = outputs.Get().(*Output)
		g.receivers[r] = item
	}
	g.last, g.lastItem = r, item
	return item
}

func (g *grouping) node(name string) *Output {
	item := g.nodes[name]
	if item == nil {
		item = outputs.Get().(*Output)
		g.nodes[name] = item
	}
	return item
}

// peerResult adds the answer to a command that another node forwarded. If the link has
// ended, there must be no answer: the node may have restarted, and would assign the answer
// to another command with the same number.
func (g *grouping) peerResult(o *op, r transport.Result) {
	if o.peer.ctx.Err() != nil {
		return
	}
	item := g.node(o.peer.name)
	item.link, item.sessions = o.peer, append(item.sessions, o.session)
	item.Results = append(item.Results, transport.PeerResult{Number: o.number, Result: r})
}

// answered adds the leader's result for a local client. The result of an Attach or End also
// binds or unbinds the handle.
func (g *grouping) answered(o *op, r *transport.Result, now int64) {
	switch {
	case r.Code != api.CodeOK: // a refused Attach or End leaves the handle as it is
	case o.Kind == command.KindAttach:
		o.Handle.attached.Store(true)
		g.dispatcher.sessions.bind(o.Handle)
	case o.Kind == command.KindEnd:
		o.Handle.ended.Store(true)
		g.dispatcher.sessions.unbind(o.Handle)
	}
	o.Receiver.Answered(&o.Request, g.result(o, r), now)
}

// result adds the result for a local client. It returns the copy in the output, which may be
// changed until the next call. The result of a Credit is not sent.
func (g *grouping) result(o *op, r *transport.Result) *transport.Result {
	item := g.receiver(o.Receiver)
	item.Requests++
	item.Cost += int(o.Cost)
	n := len(item.Results)
	item.Results = append(item.Results, transport.PeerResult{Result: *r})
	added := &item.Results[n].Result
	// The client expects no answer to a Credit. The receiver still gets a result to look at, beyond the slice's end.
	if o.Kind == command.KindCredit {
		item.Results = item.Results[:n]
	}
	return added
}

// effects adds deliveries, closed consumers and responses. It drops those for a session
// that is not attached here with the effect's epoch. Effects for the clients of other nodes are checked there.
func (g *grouping) effects(effects []fsm.Effect) {
	if len(effects) == 0 {
		return
	}
	self := g.dispatcher.node.o.Node
	s := &g.dispatcher.sessions
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range effects {
		e := &effects[i]
		if e.Node != self {
			g.node(e.Node).add(e, nil)
		} else if h := s.find(e.Session, e.Epoch, e.Connection); h != nil {
			g.receiver(h.Receiver).add(e, h)
		}
	}
}

// add adds an effect for the client with the handle h, or for one of another node if h is
// nil.
func (o *Output) add(e *fsm.Effect, h *Handle) {
	number := uint32(0) // for a client of another node, that node fills in the handle's number
	if h != nil {
		number = h.Number
	}
	switch e.Kind {
	case fsm.EffectClosed:
		o.Closed = append(o.Closed, transport.PeerClosed{
			Session: e.Session, Epoch: e.Epoch, Connection: e.Connection,
			Closed: transport.Closed{Handle: number, Consumer: e.Consumer, Code: e.Code},
		})
	case fsm.EffectAnswer:
		o.Answers = append(o.Answers, Answer{transport.PeerAnswer{Session: e.Session, Epoch: e.Epoch, Answer: transport.Answer{
			Handle: number, Number: e.Number, Code: e.Code,
			Group: e.ID.Group, Index: e.ID.Index, Position: e.ID.Position,
		}}, h, e.Body})
	default:
		o.Deliveries = append(o.Deliveries, Delivery{transport.PeerDelivery{Session: e.Session, Epoch: e.Epoch, Delivery: transport.Delivery{
			Handle: number, Consumer: e.Consumer, Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Number: e.Number,
			Group: e.ID.Group, Index: e.ID.Index, Position: e.ID.Position,
			Attempt: e.Attempt, Failures: e.Failures, LeaseMs: e.LeaseMillis, EnqueuedMs: e.EnqueuedMillis,
			Death: e.Death, Request: e.Request, Moved: e.Moved,
		}}, h, 0, e.Body, e.Body.Pins(), false}) // the receiver sets SendBy, and FindRecords sets found
	}
}

// fromLeader adds the events that the leader sent for the clients of this node, except the results. Their
// records are in a frame of frameBytes.
func (g *grouping) fromLeader(e *transport.PeerEvents, frameBytes int) {
	pins := frameBytes
	if frameBytes > relayFrameBytes { // a delivery that waits must not keep so much
		for i := range e.Deliveries {
			x := &e.Deliveries[i].Delivery
			x.Record = isolate(x.Record, frameBytes)
		}
		pins = 0
	}
	fillRepeats(e.Deliveries)
	s := &g.dispatcher.sessions
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range e.Deliveries {
		if h := s.find(x.Session, x.Epoch, 0); h != nil { // 0: whichever connection attached last
			x.Delivery.Handle = h.Number
			item := g.receiver(h.Receiver)
			item.Deliveries = append(item.Deliveries, Delivery{PeerDelivery: x, Handle: h, pins: pins})
		} else if x.Delivery.Token == 0 { // no lease: the client is gone, and a message without acks is lost
			g.dispatcher.node.o.Unsent.Inc()
		}
	}
	for _, x := range e.Closed {
		if h := s.find(x.Session, x.Epoch, x.Connection); h != nil {
			x.Closed.Handle = h.Number
			item := g.receiver(h.Receiver)
			item.Closed = append(item.Closed, x)
		}
	}
	for _, x := range e.Answers {
		if h := s.find(x.Session, x.Epoch, 0); h != nil {
			x.Answer.Handle = h.Number
			item := g.receiver(h.Receiver)
			item.Answers = append(item.Answers, Answer{PeerAnswer: x, Handle: h})
		}
	}
}

// flush passes the output to the receivers and links, and resets the grouping.
func (g *grouping) flush() {
	g.shareRecords()
	for r, item := range g.receivers {
		r.Receive(item)
	}
	for name, item := range g.nodes {
		g.dispatcher.relay(name, item)
	}
	clear(g.receivers)
	clear(g.nodes)
	g.last, g.lastItem = nil, nil
}
