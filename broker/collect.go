package broker

import (
	"errors"
	"sync"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// collect waits for the entries in order and sends their results and effects. It is the
// dispatcher's collector goroutine.
func (d *dispatcher) collect() {
	g := newGrouping(d)
	for p := range d.proposals {
		applied, err := p.wait()
		if err == nil && p.batch != nil && len(applied.Results) != len(p.batch.ops) {
			d.b.log.Error("entry and results differ", "group", d.id, "index", applied.Index,
				"commands", len(p.batch.ops), "results", len(applied.Results))
			err = transport.Errorf(api.CodeUnknownOutcome, "results do not match the commands")
		}
		if err != nil {
			d.failEntry(p.batch, err)
			continue
		}
		d.b.metrics.commit.Observe(float64(d.b.now()-p.since) / 1e9)
		if p.batch != nil {
			d.answerEntry(g, p.batch, applied.Results)
		}
		g.effects(applied.Effects)
		applied.Release()
		// entryDone must come before flush. A client may act on an answer at once, and must
		// then meet the new figures, not those of the previous entry.
		d.entryDone(p.batch)
		g.flush()
	}
}

// answerEntry sorts the results of an entry by receiver, and binds the sessions that it
// attached.
func (d *dispatcher) answerEntry(g *grouping, b *batch, results []fsm.Result) {
	now := d.b.now()
	for i := range b.ops {
		o := &b.ops[i]
		r := resultOf(&results[i])
		d.b.metrics.answered(o, &r, now)
		switch {
		case o.peer != nil:
			g.peerResult(o, r)
		case o.conn != nil:
			d.updateHandle(o, &r)
			g.result(o, r)
		case o.own != nil && o.own.result != nil:
			o.own.result <- r
		}
	}
}

// updateHandle applies the answer to an Attach or End to the session's handle on this node.
func (d *dispatcher) updateHandle(o *op, r *transport.Result) {
	if o.handle == nil || r.Code != api.CodeOK {
		return
	}
	switch o.kind {
	case command.KindAttach:
		o.handle.attached.Store(true)
		d.sessions.bind(o.handle)
	case command.KindEnd:
		o.handle.ended.Store(true)
		d.sessions.unbind(o.handle)
	}
}

// entryDone allows the next entry, and records the state's next deadline and its size.
func (d *dispatcher) entryDone(b *batch) {
	var next clockState
	var bodies, backlog int64
	d.group.View(func(s *fsm.View) {
		next.at = s.Clock()
		next.deadline, next.due = s.NextDeadline()
		next.needs = s.NeedsClock()
		bodies, backlog = int64(s.Bodies().Held()), int64(s.MessageMemory())
	})
	now := d.group.Now()
	d.mu.Lock()
	d.decided(b)
	d.clock.lateness(next.at, now, d.b.metrics.late)
	d.clock.update(next, b == nil, d.b.now())
	d.bodyBytes = bodies
	d.backlog.update(backlog, d.b.o.BacklogLimit)
	if b != nil {
		d.queue.free(b)
	}
	d.mu.Unlock()
	d.signal()
}

// failure is a list of commands that failed outside of the state machine, with the same
// code.
type failure struct {
	code api.Code
	ops  []op
}

// failEntry fails the commands of a failed proposal and then those in the queue, which must
// not be applied before them.
func (d *dispatcher) failEntry(b *batch, err error) {
	code := api.CodeUnknownOutcome
	var e *transport.Error
	if errors.As(err, &e) && e.Code != api.CodeOK {
		code = e.Code
	}
	if code == api.CodeBusy {
		// The log accepted nothing because the leadership ends. CodeBusy would be wrong:
		// clients treat it as final for most operations.
		code = api.CodeNotLeader
	}
	d.b.log.Debug("entry failed", "group", d.id, "err", err)
	first := failure{code: code}
	if b != nil {
		first.ops = b.ops
	}
	d.mu.Lock()
	d.decided(b)
	d.holdTill = d.b.now() + holdNanos
	d.breakHandles(first.ops)
	queued := d.failQueue(api.CodeNotLeader)
	d.keepOwn(first.ops)
	d.mu.Unlock()
	d.report(first)
	d.report(queued)
	d.signal()
}

// failQueue empties the queue. The caller holds d.mu, and passes the result to report after
// it has released the lock.
func (d *dispatcher) failQueue(code api.Code) failure {
	f := failure{code: code}
	for _, b := range d.queue.takeAll() {
		f.ops = append(f.ops, b.ops...)
	}
	d.breakHandles(f.ops)
	d.keepOwn(f.ops)
	d.roomMade()
	return f
}

// breakHandles makes the dispatcher refuse further operations of the sessions until their
// clients attach again. The caller holds d.mu.
func (d *dispatcher) breakHandles(ops []op) {
	for i := range ops {
		o := &ops[i]
		switch {
		case o.handle != nil:
			o.handle.broken = true
		case o.peer != nil:
			d.refused[o.peer] = max(d.refused[o.peer], o.number>>generationShift+1)
		}
	}
}

// keepOwn keeps the broker's own commands for another attempt. A DetachNode goes first,
// because it must be applied before the commands of the node's new link. The caller holds
// d.mu.
func (d *dispatcher) keepOwn(ops []op) {
	for i := range ops {
		again := ops[i].own
		switch {
		case again == nil, again.result != nil:
		case again.kind == command.KindDetachNode:
			if d.mode == modeLead && !d.closed {
				d.queue.push(op{own: again, kind: again.kind, since: d.b.now()}, again.command)
			}
		case len(d.own) < ownMax:
			d.own = append(d.own, *again)
		}
	}
}

// report answers failed commands.
func (d *dispatcher) report(f failure) {
	if len(f.ops) == 0 {
		return
	}
	g := newGrouping(d)
	for i := range f.ops {
		o := &f.ops[i]
		switch {
		case o.peer != nil:
			g.peerResult(o, refusal(f.code, ""))
		case o.conn != nil:
			g.result(o, refusal(toClient(f.code), ""))
			d.b.metrics.refused(toClient(f.code))
		case o.own != nil && o.own.result != nil:
			o.own.result <- refusal(toClient(f.code), "")
		}
	}
	g.flush()
}

// toClient converts a code for other nodes to one for clients.
func toClient(c api.Code) api.Code {
	if c == api.CodeNotLeader {
		return api.CodeNoLeader
	}
	return c
}

// output is the output of one entry for one connection, or for the clients of another node.
type output struct {
	results    []transport.PeerResult
	deliveries []delivery
	closed     []transport.PeerClosed
	answers    []answer

	requests int // of a connection: number of operations that this answers
	cost     int // of a connection: bytes that were counted for them

	receiver  *peer // of another node: the link for the results; nil if there are none
	restarted bool  // of another node: this node started to lead again in the same term
}

var outputs = sync.Pool{New: func() any { return new(output) }}

// release keeps the memory of the output for a later entry.
func (o *output) release() {
	clear(o.results)
	clear(o.deliveries)
	*o = output{results: o.results[:0], deliveries: o.deliveries[:0]}
	outputs.Put(o)
}

// delivery is a message for a client. Its record is set if the message came from another
// node. Otherwise it is loaded from ref when there is room for it.
type delivery struct {
	transport.PeerDelivery
	handle *handle // nil for a client of another node
	ref    body.Ref
}

func (d *delivery) size() int {
	n := headBytes + len(d.Delivery.Record) + d.ref.Len()
	if d.Delivery.Death != nil {
		n += deathBytes(d.Delivery.Death)
	}
	return n
}

// load loads the record if necessary. It returns false if the record cannot be read. The
// message is then delivered again later.
func (d *delivery) load(b *Broker) bool {
	x := &d.Delivery
	if x.Record != nil || b.load(&x.Record, d.ref, "message not delivered", x.Group, x.Index, x.Position) {
		return true
	}
	if x.Token != 0 {
		c := command.Unread{Incarnation: x.Incarnation, Place: x.Place, Token: x.Token, Node: b.o.Node}
		b.dispatchers[x.Group].submitOwn(ownCommand{kind: command.KindUnread, session: d.Session, command: command.Append(nil, &c)})
	}
	return false
}

// answer is the response to a request for a client. The record is loaded as for a delivery.
type answer struct {
	transport.PeerAnswer
	handle *handle
	ref    body.Ref
}

func (a *answer) size() int { return headBytes + len(a.Answer.Record) + a.ref.Len() }

// load loads the record if there is one. It returns false if the record cannot be read.
func (a *answer) load(b *Broker) bool {
	x := &a.Answer
	return x.Record != nil || a.ref.Len() == 0 || b.load(&x.Record, a.ref, "answer not sent", x.Group, x.Index, x.Position)
}

func (b *Broker) load(record *[]byte, ref body.Ref, what string, group uint32, index uint64, position uint32) bool {
	data, err := ref.Load()
	if err != nil {
		b.unreadable(what, group, index, position, err)
		return false
	}
	*record = data
	return true
}

// grouping sorts the output of an entry by receiver. One goroutine uses it for one entry
// after the other.
type grouping struct {
	dispatcher *dispatcher
	conns      map[*conn]*output
	nodes      map[string]*output

	lastConn *conn // the last connection, which is often needed several times in a row
	lastItem *output
}

func newGrouping(d *dispatcher) *grouping {
	return &grouping{dispatcher: d, conns: map[*conn]*output{}, nodes: map[string]*output{}}
}

func (g *grouping) conn(c *conn) *output {
	if g.lastConn == c {
		return g.lastItem
	}
	item := g.conns[c]
	if item == nil {
		item = outputs.Get().(*output)
		g.conns[c] = item
	}
	g.lastConn, g.lastItem = c, item
	return item
}

func (g *grouping) node(name string) *output {
	item := g.nodes[name]
	if item == nil {
		item = &output{}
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
	item.receiver = o.peer
	item.results = append(item.results, transport.PeerResult{Number: o.number, Result: r})
}

// result adds the answer to an operation of a local client. A Credit has no answer.
func (g *grouping) result(o *op, r transport.Result) {
	item := g.conn(o.conn)
	item.requests++
	item.cost += int(o.cost)
	if o.kind == command.KindCredit {
		return
	}
	if o.event != nil || r.Code != api.CodeOK {
		o.auditResult(&r)
	}
	if r.Detail != "" {
		r.Detail = o.conn.visibleDetail(r.Detail)
	}
	r.Stream = o.stream
	o.terms.addTo(&r)
	item.results = append(item.results, transport.PeerResult{Result: r})
}

// effects adds deliveries, closed consumers and responses. It drops those for a session
// that is not attached here with this epoch.
func (g *grouping) effects(effects []fsm.Effect) {
	if len(effects) == 0 {
		return
	}
	self := g.dispatcher.b.o.Node
	s := &g.dispatcher.sessions
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range effects {
		e := &effects[i]
		if e.Node != self {
			g.node(e.Node).add(e, nil)
		} else if h := s.find(e.Session, e.Epoch, e.Connection); h != nil {
			g.conn(h.conn).add(e, h)
		}
	}
}

// add adds an effect for the client with the handle h, or for one of another node if h is
// nil.
func (o *output) add(e *fsm.Effect, h *handle) {
	number := uint32(0)
	if h != nil {
		number = h.number
	}
	switch e.Kind {
	case fsm.EffectClosed:
		o.closed = append(o.closed, transport.PeerClosed{
			Session: e.Session, Epoch: e.Epoch, Connection: e.Connection,
			Closed: transport.Closed{Handle: number, Consumer: e.Consumer, Code: e.Code},
		})
	case fsm.EffectAnswer:
		o.answers = append(o.answers, answer{transport.PeerAnswer{Session: e.Session, Epoch: e.Epoch, Answer: transport.Answer{
			Handle: number, Number: e.Number, Code: e.Code,
			Group: e.ID.Group, Index: e.ID.Index, Position: e.ID.Position,
		}}, h, e.Body})
	default:
		o.deliveries = append(o.deliveries, delivery{transport.PeerDelivery{Session: e.Session, Epoch: e.Epoch, Delivery: transport.Delivery{
			Handle: number, Consumer: e.Consumer, Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Number: e.Number,
			Group: e.ID.Group, Index: e.ID.Index, Position: e.ID.Position,
			Attempt: e.Attempt, Failures: e.Failures, LeaseMs: e.LeaseMillis, EnqueuedMs: e.EnqueuedMillis,
			Death: e.Death, Request: e.Request,
		}}, h, e.Body})
	}
}

// fromLeader adds what the leader sent for the clients of this node, except the results.
func (g *grouping) fromLeader(e *transport.PeerEvents) {
	s := &g.dispatcher.sessions
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range e.Deliveries {
		if h := s.find(x.Session, x.Epoch, 0); h != nil {
			x.Delivery.Handle = h.number
			item := g.conn(h.conn)
			item.deliveries = append(item.deliveries, delivery{PeerDelivery: x, handle: h})
		}
	}
	for _, x := range e.Closed {
		if h := s.find(x.Session, x.Epoch, x.Connection); h != nil {
			x.Closed.Handle = h.number
			item := g.conn(h.conn)
			item.closed = append(item.closed, x)
		}
	}
	for _, x := range e.Answers {
		if h := s.find(x.Session, x.Epoch, 0); h != nil {
			x.Answer.Handle = h.number
			item := g.conn(h.conn)
			item.answers = append(item.answers, answer{PeerAnswer: x, handle: h})
		}
	}
}

// flush passes the output to the connections and links, and resets the grouping.
func (g *grouping) flush() {
	for c, item := range g.conns {
		c.push(item)
	}
	for name, item := range g.nodes {
		g.dispatcher.b.relay(g.dispatcher, name, item)
	}
	clear(g.conns)
	clear(g.nodes)
	g.lastConn, g.lastItem = nil, nil
}
