package check

import (
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// In a history of AMQP, a client is one connection. It begins with the event Connect, and ends with the
// event history.Gone, which has an Error unless the workload closed it. Deliveries have no ID and no token.
// A settle gets no answer in AMQP, so it is an event that says only that it was sent.
const (
	// Connect has the Node of a connection, and the Queue of its consumer if it has one.
	Connect history.Kind = "connect"
	// Sync is a method with an answer. If it succeeds, the earlier settles of its connection are stored.
	Sync history.Kind = "sync"
)

const (
	// amqpNotice is how long one end of a connection may need to notice that the other is gone.
	amqpNotice = int64(20 * time.Second)
	// amqpOutage is how long a node keeps its connections without a leader.
	amqpOutage = int64(15 * time.Second)
)

// AMQP checks a workload of AMQP programs. Nothing that was confirmed is lost, whatever happens to the node
// of its publisher. A connection to a node that no fault has hit stays open, and gets each message once and
// in the order of its publisher. A message comes again only after a nack, or if its connection ended before
// its ack was stored.
type AMQP struct {
	Workload string
	// Queues returns the queues that must get a message.
	Queues func(history.Key) []string
	// Dead is the one of them that gets a message only when it is rejected in another; "": none.
	Dead   string
	Floors AMQPFloors
}

// AMQPFloors is how much the run must have.
type AMQPFloors struct {
	Confirmed   int64
	Healed      int64 // confirmed publishes that began after the healing
	DeadLetters int64
	Survivors   int64 // connections that outlived a leader; only if a fault hit a leader and spared other nodes
}

func (AMQP) Name() string { return "amqp" }

// amqpConn is a connection with its events.
type amqpConn struct {
	begin, end *history.Op
	synced     int // place in the history of its last successful Sync
}

// amqpDelivery is a delivery with its settle.
type amqpDelivery struct {
	*history.Op
	settle  *history.Op
	settled int // place of the settle in the history
}

// ends reports whether the delivery was acked or rejected.
func (d *amqpDelivery) ends() bool { return d.settle != nil && d.settle.Kind != history.Nack }

// amqpCopy names a message in one queue.
type amqpCopy struct {
	queue string
	key   history.Key
}

// amqpCheck is a check in progress.
type amqpCheck struct {
	AMQP
	run        *history.Run
	v          *Verdict
	conns      []*amqpConn
	byClient   map[uint32]*amqpConn
	publishes  []*history.Op
	published  map[history.Key]*history.Op
	rejected   map[history.Key]int64 // when it was first rejected
	deliveries []*amqpDelivery
	copies     map[amqpCopy][]*amqpDelivery
}

// Check takes time linear in the operations.
func (c AMQP) Check(run *history.Run) Verdict {
	x := &amqpCheck{
		AMQP: c, run: run, v: NewVerdict(c.Name(), c.Workload), byClient: map[uint32]*amqpConn{},
		published: map[history.Key]*history.Op{}, rejected: map[history.Key]int64{}, copies: map[amqpCopy][]*amqpDelivery{},
	}
	for place, o := range pick(run, c.Workload, nil) {
		x.read(place, o)
	}
	x.checkPublishes()
	x.checkDeliveries()
	x.checkConnections()
	return x.v.Done()
}

func (x *amqpCheck) read(place int, o *history.Op) {
	conn := x.byClient[o.Client]
	switch {
	case o.Kind == Connect:
		x.conns = append(x.conns, &amqpConn{begin: o})
		x.byClient[o.Client] = x.conns[len(x.conns)-1]
	case conn == nil: // the native client that watches the drain
	case o.Kind == history.Gone:
		conn.end = o
	case o.Kind == Sync && o.Outcome == history.OK:
		conn.synced = place
	case o.Kind == history.Publish:
		x.publishes, x.published[o.Key] = append(x.publishes, o), o
	case o.Kind == history.Deliver:
		d, of := &amqpDelivery{Op: o}, amqpCopy{o.Queue, o.Key}
		if before := x.lastDelivery(o); before != nil && (before.settle == nil || before.ends()) {
			x.v.Add(KindRepeated, o.Call, "one connection got it twice without a nack: %s, and %s", before.Op, o)
		}
		x.deliveries, x.copies[of] = append(x.deliveries, d), append(x.copies[of], d)
	case o.Kind == history.Ack, o.Kind == history.Nack, o.Kind == history.Reject:
		if d := x.lastDelivery(o); d != nil {
			d.settle, d.settled = o, place
		}
		if _, again := x.rejected[o.Key]; o.Kind == history.Reject && !again {
			x.rejected[o.Key] = o.Call
		}
	}
}

// lastDelivery returns the last delivery so far of an operation's message to its connection, or nil.
func (x *amqpCheck) lastDelivery(o *history.Op) *amqpDelivery {
	for _, d := range slices.Backward(x.copies[amqpCopy{o.Queue, o.Key}]) {
		if d.Client == o.Client {
			return d
		}
	}
	return nil
}

// amqpFlow names the messages of one connection in one queue.
type amqpFlow struct {
	client uint32
	queue  string
}

// checkPublishes checks that each message has reached its queues. Of the unconfirmed messages of a lost
// connection, only the last ones may be missing.
func (x *amqpCheck) checkPublishes() {
	var confirmed, healed int64
	missing := map[amqpFlow]*history.Op{}
	for _, p := range x.publishes {
		switch p.Outcome {
		case history.OK:
			confirmed++
			if p.Call >= x.run.Healed {
				healed++
			}
		case history.Fail:
			x.v.Add(KindOutcome, p.Return, "no queue is full, but it got a nack: %s", p)
		default:
			x.v.Notes["unconfirmed"]++
		}
		for _, queue := range x.Queues(p.Key) {
			all, flow := x.copies[amqpCopy{queue, p.Key}], amqpFlow{p.Client, queue}
			x.checkCopy(all)
			switch {
			case x.run.Drained == 0:
			case len(all) == 0 && p.Outcome == history.OK:
				x.v.Add(KindLost, p.Return, "never delivered from %s: %s", queue, p)
			case len(all) == 0 && x.reachedAny(p.Key):
				x.v.Add(KindHalf, p.Call, "delivered from another queue, but never from %s: %s", queue, p)
			case len(all) == 0:
				missing[flow] = p
			case missing[flow] != nil:
				x.v.Add(KindSkipped, p.Call, "%s is in %s, but an earlier one is not: %s", p.Key, queue, missing[flow])
				delete(missing, flow)
			}
		}
	}
	x.v.Saw("confirmed", confirmed, x.Floors.Confirmed)
	x.v.Saw("confirmed after healing", healed, x.Floors.Healed)
}

func (x *amqpCheck) reachedAny(key history.Key) bool {
	return slices.ContainsFunc(x.Queues(key), func(queue string) bool { return len(x.copies[amqpCopy{queue, key}]) > 0 })
}

// checkCopy checks all deliveries of a message from one queue.
func (x *amqpCheck) checkCopy(all []*amqpDelivery) {
	var first, stored *amqpDelivery
	for _, d := range all {
		if !d.Redelivered {
			if first != nil {
				x.v.Add(KindDoubled, d.Call, "two first deliveries: %s, and %s", first.Op, d.Op)
			}
			first = d
		}
		if d.ends() && d.settled < x.byClient[d.Client].synced {
			if stored != nil {
				x.v.Add(KindDuplicated, d.Call, "two connections have settled it: %s, and %s", stored.settle, d.settle)
			}
			stored = d
		}
	}
	if len(all) > 0 && x.run.Drained != 0 && !slices.ContainsFunc(all, (*amqpDelivery).ends) {
		x.v.Add(KindUnsettled, all[0].Call, "gone without an ack: %s", all[0].Op)
	}
}

// checkDeliveries checks that each delivery has a cause, and comes in the order of its publisher.
func (x *amqpCheck) checkDeliveries() {
	type stream struct{ publisher, consumer uint32 }
	newest, dead := map[stream]*amqpDelivery{}, int64(0)
	for _, d := range x.deliveries {
		p := x.published[d.Key]
		switch {
		case p == nil:
			x.v.Add(KindUnexpected, d.Call, "no client published it: %s", d.Op)
		case !slices.Contains(x.Queues(d.Key), d.Queue):
			x.v.Add(KindUnmatched, d.Call, "no binding leads there: %s", d.Op)
		case d.Queue == x.Dead:
			dead++
			if at, ok := x.rejected[d.Key]; !ok || at > d.Call {
				x.v.Add(KindDeadCause, d.Call, "it was not rejected: %s", d.Op)
			}
		case d.Redelivered:
			x.v.Notes["redelivered"]++
		default:
			s := stream{p.Client, d.Client}
			if before := newest[s]; before == nil || before.Key.Seq <= d.Key.Seq {
				newest[s] = d
			} else if !x.mayBeReturned(p, d) {
				x.v.Add(KindOrder, d.Call, "%s, after %s", d.Op, before.Op)
			}
		}
	}
	if x.Dead != "" {
		x.v.Saw("dead letters", dead, x.Floors.DeadLetters)
	}
}

// mayBeReturned reports whether a message may have been on its way to another consumer when a node closed
// that one's connection. It then returns without the flag of a redelivery. A killed node returns nothing.
func (x *amqpCheck) mayBeReturned(p *history.Op, d *amqpDelivery) bool {
	return slices.ContainsFunc(x.conns, func(c *amqpConn) bool {
		return c.begin.Queue == d.Queue && c.begin.Client != d.Client && c.begin.Call < d.Call && c.lost() &&
			c.end.Call > p.Call-amqpNotice && c.end.Call < d.Call+amqpNotice &&
			!slices.ContainsFunc(x.run.Faults, func(f history.Fault) bool { return strings.HasPrefix(f.Name, "kill") && c.endedBy(f) })
	})
}

func (c *amqpConn) lost() bool { return c.end != nil && c.end.Error != "" }

func (c *amqpConn) hitBy(f history.Fault) bool {
	return len(f.Nodes) == 0 || slices.Contains(f.Nodes, c.begin.Node)
}

// endedBy reports whether a fault explains the end of a connection.
func (c *amqpConn) endedBy(f history.Fault) bool {
	return c.hitBy(f) && c.begin.Call <= f.To && c.end.Call >= f.From && c.end.Call <= f.To+amqpNotice
}

// checkConnections checks that a connection ends only by a fault of its node, or after a long time without
// a leader.
func (x *amqpCheck) checkConnections() {
	var survivors, floor int64
	for _, c := range x.conns {
		outage := func(f history.Fault) bool { return c.end.Code == "no_leader" && c.end.Call >= f.From+amqpOutage }
		outlived := func(f history.Fault) bool { // or for as long as a node waits for the next one
			return f.Leader && !c.hitBy(f) && c.begin.Call < f.From && (c.end == nil || c.end.Call > f.To || outage(f))
		}
		if slices.ContainsFunc(x.run.Faults, outlived) {
			survivors++
		}
		switch {
		case !c.lost():
		case slices.ContainsFunc(x.run.Faults, c.endedBy), slices.ContainsFunc(x.run.Faults, outage):
			x.v.Notes["lost connections"]++
		default:
			x.v.Add(KindDisconnected, c.end.Call, "no fault has hit %s, but client %d lost its connection: %s", c.begin.Node, c.begin.Client, c.end.Error)
		}
	}
	if slices.ContainsFunc(x.run.Faults, func(f history.Fault) bool { return f.Leader && 2*len(f.Nodes) < len(x.run.Nodes) }) {
		floor = x.Floors.Survivors
	}
	x.v.Saw("connections that outlived a leader", survivors, floor)
}
