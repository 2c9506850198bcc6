//go:build record

package fsm

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/recorded"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

const (
	trafficLogs    = 4
	trafficEntries = 400
)

// recordTraffic makes logs of clients that mostly work as intended: they settle their deliveries,
// attach again after a loss, and repeat an operation now and then. More messages are delivered
// than in the histories of package modeltest, where clients make many mistakes.
func recordTraffic(t *testing.T) (logs []recorded.Log) {
	for seed := range uint64(trafficLogs) {
		l := recorded.Log{Name: fmt.Sprint("traffic ", seed), Group: 3}
		x := &traffic{t: t, rng: rand.New(rand.NewPCG(seed, 0)), s: newState(l.Group), sent: recordEntry(&l),
			clock: command.Clock{WallMillis: 1_000_000}, leased: map[api.SessionID][]api.SettleItem{}, connections: map[api.SessionID]uint32{}}
		if seed%2 == 1 {
			x.s.SetBounds(lowBounds(x.rng))
		}
		raised := 0
		if seed%4 == 3 {
			raised = trafficEntries / 2
		}
		for i := range trafficEntries {
			if i == raised {
				x.apply(&command.SetVersion{Version: command.VersionCurrent})
			}
			x.entry()
		}
		logs = append(logs, l)
	}
	return logs
}

type traffic struct {
	t     *testing.T
	rng   *rand.Rand
	s     *state
	sent  func(*state, []byte)
	clock command.Clock

	leased      map[api.SessionID][]api.SettleItem // deliveries that are not settled yet
	connections map[api.SessionID]uint32
	next        map[api.SessionID]uint64 // numbers of operations, in this entry
	last        command.Command          // for repeats
	messages    int                      // published so far
}

var trafficClients = []api.SessionID{sessionID("c0"), sessionID("c1"), sessionID("c2"), sessionID("c3"), sessionID("c4")}

// trafficQueues have different settings, so that together they use all features.
var trafficQueues = []struct {
	name     string
	settings api.QueueSettings
}{
	{"plain", api.QueueSettings{MaxMessages: 200}},
	{"block", api.QueueSettings{GroupFailure: api.GroupBlock, GroupBatch: 3, FailureLimit: 2, Retry: api.RetryFixed, RetryBaseMs: 50}},
	{"park", api.QueueSettings{GroupFailure: api.GroupPark, FailureLimit: 1, DLQMessages: 10}},
	{"dead", api.QueueSettings{GroupFailure: api.GroupDead, GroupBatch: 2, FailureLimit: 1, DLQMessages: 20}},
	{"skip", api.QueueSettings{GroupFailure: api.GroupSkip, FailureLimit: 3, Retry: api.RetryLinear, RetryBaseMs: 20}},
	{"fair", api.QueueSettings{Fair: true, GroupBatch: 2, MaxMessages: 40, Overflow: api.OverflowDropOldest, StarvationGuard: 3, DLQMessages: 30}},
	{"single", api.QueueSettings{Exclusive: true, LeaseMs: 1000, TTLMs: 5000, ExpiredDead: true}},
	{"slow", api.QueueSettings{Breaker: true, DispatchRate: 20, DispatchBurst: 5, Retry: api.RetryImmediate}},
	{"once", api.QueueSettings{DedupMs: 10_000, DedupCapacity: 30, MaxBytes: 800, Overflow: api.OverflowDropNew}},
	{"steps", api.QueueSettings{Breaker: true, Fair: true, RetryFactor: 3, RetryMaxMs: 500, RetryBaseMs: 10, FailureLimit: api.FailureLimitUnlimited, DedupMs: 2000, DedupCapacity: 5}},
}

var trafficSubscriptions = []command.Subscribe{
	{Queue: "bills", Filter: "order.*.paid", Required: true, Settings: api.QueueSettings{MaxMessages: 50}},
	{Queue: "audit", Filter: ">", Settings: api.QueueSettings{MaxMessages: 30}},
	{Queue: "news", Filter: "order.>", Session: true, Settings: api.QueueSettings{MaxMessages: 30, Overflow: api.OverflowDropOldest}},
}

// entry makes an entry and applies it.
func (x *traffic) entry() {
	past := int64(x.rng.IntN(40))
	switch x.rng.IntN(40) {
	case 0:
		past = 6000
	case 1, 2, 3:
		past = 1000
	}
	x.clock.LeaseMillis += past
	x.clock.SteadyMillis = x.clock.LeaseMillis + 1
	x.clock.WallMillis += past
	if x.rng.IntN(100) == 0 {
		x.clock.WallMillis += int64(x.rng.IntN(40_000) - 20_000)
	}
	x.next = map[api.SessionID]uint64{}
	var commands []command.Command
	for range 1 + x.rng.IntN(8) {
		commands = append(commands, x.command())
	}
	x.apply(commands...)
}

func (x *traffic) apply(commands ...command.Command) {
	entry := entryOf(x.clock, commands...)
	x.sent(x.s, entry)
	a, err := x.s.Apply(x.s.Index()+1, entry)
	if err != nil {
		x.t.Fatal(err)
	}
	for i, c := range commands {
		if c, ok := c.(*command.Attach); ok && a.Results[i].Code == api.CodeOK {
			x.connections[c.Session] = c.Connection
		}
	}
	for i := range a.Effects {
		e := &a.Effects[i]
		if e.Kind != EffectDeliver || e.Token == 0 {
			continue
		}
		it := api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token}
		if e.Request {
			it.Reason = replies
		}
		if !slices.Contains(x.leased[e.Session], it) {
			x.leased[e.Session] = append(x.leased[e.Session], it)
		}
	}
}

// replies marks a delivery that asks for an answer, until it is settled.
const replies api.Reason = 99

// command returns the next command of a random client.
func (x *traffic) command() command.Command {
	id := trafficClients[x.rng.IntN(len(trafficClients))]
	info, ok := x.s.Session(id)
	switch {
	case !ok:
		return &command.Open{Session: id, Principal: "p"}
	case info.Node == "" && x.rng.IntN(3) > 0:
		return x.attach(id, &info)
	case x.rng.IntN(60) == 0:
		return x.interruption(id, &info)
	case x.last != nil && x.rng.IntN(40) == 0:
		return x.last
	}
	h := x.header(id, &info)
	n := x.rng.IntN(100)
	switch {
	case n < 28, n < 62 && len(x.leased[id]) == 0:
		to, count, records := x.publish(5)
		x.last = &command.Publish{OpHeader: h, Queue: to, Count: count, Records: records}
	case n < 62:
		x.last = x.settle(h)
	case n < 70:
		x.last = x.commit(h)
	case n < 74:
		x.last = &command.Request{OpHeader: h, Queue: x.queue(), NoRetry: x.rng.IntN(3) == 0, Taken: []uint64{info.AnsweredThrough},
			Records: recordsOfKind(1, 20, record.Message{DeadlineMillis: uint64(x.clock.WallMillis) + 200 + x.rng.Uint64N(20_000)})}
	case n < 84:
		x.last = x.consumer(h, &info)
	case n < 90:
		x.last = x.amend(h)
	default:
		x.last = x.operator(h)
	}
	return x.last
}

func (x *traffic) attach(id api.SessionID, info *SessionInfo) command.Command {
	c := &command.Attach{Session: id, Epoch: info.Epoch + 1, Node: fmt.Sprint("n", x.rng.IntN(3))}
	if x.s.Version() >= command.VersionConnections {
		c.Connection = 1 + x.rng.Uint32N(1000)
		c.Again = info.Epoch > 0 && x.rng.IntN(2) == 0
	}
	for _, it := range x.leased[id] {
		if x.rng.IntN(4) > 0 {
			c.Tokens = append(c.Tokens, it.Token)
		}
	}
	slices.Sort(c.Tokens)
	return c
}

// interruption is a loss of a connection or a node, or the end of a session.
func (x *traffic) interruption(id api.SessionID, info *SessionInfo) command.Command {
	switch x.rng.IntN(12) {
	case 0:
		x.leased[id] = nil
		return &command.End{Session: id, Connection: x.connections[id], Epoch: info.Epoch}
	case 1:
		return &command.Leader{Node: "n1"}
	case 2, 3:
		return &command.DetachNode{Node: fmt.Sprint("n", x.rng.IntN(3))}
	case 4:
		return &command.Checkpoint{}
	case 5, 6:
		return &command.Await{Session: id, Connection: x.connections[id], Epoch: info.Epoch, Number: info.LastNumber}
	}
	return &command.Detach{Session: id, Connection: x.connections[id], Epoch: info.Epoch, Node: info.Node, Cause: command.DetachCause(1 + x.rng.IntN(2))}
}

func (x *traffic) header(id api.SessionID, info *SessionInfo) command.OpHeader {
	x.next[id] = max(x.next[id], info.LastNumber) + 1
	h := command.OpHeader{Session: id, Connection: x.connections[id], Epoch: info.Epoch, Number: x.next[id]}
	h.AnsweredThrough = info.LastNumber - min(info.LastNumber, x.rng.Uint64N(4))
	if x.rng.IntN(10) == 0 {
		h.Ordered, h.Predecessor = true, info.LastOrdered
	}
	return h
}

func (x *traffic) queue() string {
	if x.rng.IntN(12) == 0 {
		return trafficSubscriptions[x.rng.IntN(3)].Queue
	}
	name := trafficQueues[x.rng.IntN(len(trafficQueues))].name
	if x.rng.IntN(12) == 0 {
		return name + api.DeadLetterSuffix
	}
	return name
}

// publish makes up to most messages for a queue or the topic.
func (x *traffic) publish(most int) (to string, count uint32, b []byte) {
	to, count = x.queue(), 1+x.rng.Uint32N(uint32(most))
	if x.rng.IntN(6) == 0 {
		to = "orders"
	}
	for range count {
		x.messages++
		m := record.Message{Body: fmt.Appendf(nil, "%d %0*d", x.messages, x.rng.IntN(40), 0)}
		m.Subject = fmt.Sprintf("order.%d.%s", x.rng.IntN(3), []string{"paid", "sent"}[x.rng.IntN(2)])
		if x.rng.IntN(2) == 0 {
			m.GroupKey = fmt.Sprint("g", x.rng.IntN(6))
		}
		if x.rng.IntN(3) == 0 {
			m.Tenant = fmt.Sprint("t", x.rng.IntN(4))
		}
		if x.rng.IntN(4) == 0 {
			p := uint8(x.rng.IntN(10))
			m.Priority = &p
		}
		if x.rng.IntN(5) == 0 {
			m.DedupID = fmt.Sprint(x.rng.IntN(60))
		}
		switch x.rng.IntN(20) {
		case 0:
			m.TTLMillis = 1 + x.rng.Uint64N(3000)
		case 1:
			m.DelayMillis = 1 + x.rng.Uint64N(3000)
		case 2:
			m.DeliverAtMillis = uint64(x.clock.WallMillis) + x.rng.Uint64N(3000)
		}
		r, err := record.Append(nil, &m)
		if err != nil {
			x.t.Fatal(err)
		}
		b = wire.AppendBytes(b, r)
	}
	return to, count, b
}

// items settles the oldest deliveries of a session. Some messages always fail, and at times all
// messages of a queue do.
func (x *traffic) items(id api.SessionID, most int) (items []api.SettleItem) {
	leased := x.leased[id]
	n := min(len(leased), 1+x.rng.IntN(most))
	for _, it := range leased[:n] {
		it.Action, it.Reason = api.ActionAck, 0
		failing := it.Place%9 == 0 || uint64(x.clock.LeaseMillis/5000)%5 == it.Incarnation%5
		switch k := x.rng.IntN(20); {
		case failing && k < 15:
			it.Action, it.Reason, it.Error = api.ActionNack, api.ReasonMessage+api.Reason(x.rng.IntN(2)), "no answer"
		case k == 0:
			it.Action, it.Error = api.ActionReject, "cannot be read"
		case k < 3:
			it.Action = api.ActionExtend
		case k == 3:
			it.Action, it.Reason = api.ActionNack, api.ReasonShutdown+api.Reason(x.rng.IntN(2))
		case k == 4:
			it.Action, it.Reason, it.DelayMs = api.ActionNack, api.ReasonMessage, 1+x.rng.Uint32N(2000)
		}
		items = append(items, it)
	}
	left := slices.Clone(leased[n:])
	for _, it := range items {
		if it.Action == api.ActionExtend {
			left = append(left, api.SettleItem{Incarnation: it.Incarnation, Place: it.Place, Token: it.Token})
		}
	}
	x.leased[id] = left
	return items
}

func (x *traffic) settle(h command.OpHeader) command.Command {
	if leased := x.leased[h.Session]; len(leased) > 0 && leased[0].Reason == replies && x.rng.IntN(5) > 0 {
		x.leased[h.Session] = leased[1:]
		return &command.Reply{OpHeader: h, Incarnation: leased[0].Incarnation, Place: leased[0].Place, Token: leased[0].Token, Records: testRecords(1, 12)}
	}
	return &command.Settle{OpHeader: h, Items: x.items(h.Session, 8)}
}

func (x *traffic) commit(h command.OpHeader) command.Command {
	c := &command.Commit{OpHeader: h, Settles: x.items(h.Session, 3)}
	for range 1 + x.rng.IntN(2) {
		to, count, records := x.publish(3)
		c.Publishes = append(c.Publishes, command.CommitPublish{Queue: to, Count: count, Records: records})
	}
	return c
}

func (x *traffic) consumer(h command.OpHeader, info *SessionInfo) command.Command {
	if len(info.Consumers) > 0 {
		c := info.Consumers[x.rng.IntN(len(info.Consumers))]
		switch {
		case c.NoAck && c.Taken < c.Assigned:
			x.next[h.Session]--
			return &command.Credit{Session: h.Session, Connection: h.Connection, Epoch: h.Epoch, Consumer: c.Consumer, Through: c.Assigned}
		case x.rng.IntN(4) == 0:
			return &command.Cancel{OpHeader: h, Consumer: c.Consumer, Return: x.rng.IntN(2) == 0}
		}
	}
	return &command.Consume{OpHeader: h, Consumer: x.rng.Uint32N(8), Queue: x.queue(), CreditMessages: 1 + x.rng.Uint32N(12),
		CreditBytes: x.rng.Uint32N(2) * 200, Concurrency: 1 + x.rng.Uint32N(3), NoAck: x.rng.IntN(6) == 0}
}

// amend changes up to four messages of a queue.
func (x *traffic) amend(h command.OpHeader) command.Command {
	c := &command.Amend{OpHeader: h, Queue: x.queue(), Action: api.AmendAction(1 + x.rng.IntN(4)), Reset: x.rng.IntN(2) == 0}
	if c.Action == api.AmendSchedule {
		c.AtMillis = x.clock.WallMillis + x.rng.Int64N(3000)
	}
	if c.Action == api.AmendMove && x.rng.IntN(2) == 0 {
		c.To = x.queue()
	}
	x.s.Messages(c.Queue, func(m MessageInfo) bool {
		if x.rng.IntN(4) == 0 {
			c.Items = append(c.Items, api.AmendItem{Place: m.Place, Index: m.ID.Index, Position: m.ID.Position})
		}
		return len(c.Items) < 4
	})
	if len(c.Items) == 0 {
		c.Items = []api.AmendItem{{Place: 1, Index: 1}}
	}
	return c
}

// operator creates a missing queue, topic or subscription, or else changes one.
func (x *traffic) operator(h command.OpHeader) command.Command {
	q := trafficQueues[x.rng.IntN(len(trafficQueues))]
	if _, ok := x.s.Queue(q.name); !ok {
		return &command.QueueCreate{OpHeader: h, Queue: q.name, Settings: q.settings, IfMissing: h.Connection != 0 && x.rng.IntN(2) == 0}
	}
	sub := trafficSubscriptions[x.rng.IntN(len(trafficSubscriptions))]
	sub.OpHeader, sub.Topic = h, "orders"
	if _, ok := x.s.Topic(sub.Topic); !ok {
		return &command.TopicCreate{OpHeader: h, Topic: sub.Topic, Settings: api.TopicSettings{DedupMs: 5000, DedupCapacity: 20}}
	}
	if _, ok := x.s.Queue(sub.Queue); !ok {
		return &sub
	}
	switch x.rng.IntN(20) {
	case 0:
		return &command.QueueDelete{OpHeader: h, Queue: x.queue(), IfUnused: x.rng.IntN(2) == 0, IfEmpty: x.rng.IntN(2) == 0}
	case 1:
		return &command.TopicDelete{OpHeader: h, Topic: sub.Topic, IfUnused: x.rng.IntN(2) == 0}
	case 2, 3:
		return &command.QueuePurge{OpHeader: h, Queue: x.queue()}
	case 4, 5, 6:
		return &command.QueuePause{OpHeader: h, Queue: q.name, Paused: x.rng.IntN(3) == 0}
	case 7, 8:
		return &command.Breaker{OpHeader: h, Queue: []string{"slow", "steps"}[x.rng.IntN(2)], Action: api.BreakerAction(1 + x.rng.IntN(2))}
	case 9, 10, 11:
		return &command.GroupResume{OpHeader: h, Queue: "park", Group: fmt.Sprint("g", x.rng.IntN(6))}
	case 12, 13:
		return &command.TenantWeight{OpHeader: h, Queue: []string{"fair", "steps"}[x.rng.IntN(2)], Tenant: fmt.Sprint("t", x.rng.IntN(4)), Weight: x.rng.Uint32N(4)}
	}
	q.settings.MaxMessages = x.rng.Uint64N(60)
	q.settings.GroupBatch = x.rng.Uint32N(4)
	q.settings.DLQMessages = x.rng.Uint64N(30)
	return &command.QueueUpdate{OpHeader: h, Queue: q.name, Settings: q.settings}
}
