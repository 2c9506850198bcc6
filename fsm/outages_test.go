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
	outageQueue      = "jobs"
	outageEntries    = 200  // before the snapshot of a log, and again after it
	outageEntriesMax = 5000 // in which a breaker must reach the state that the log waits for
)

// outageQueues are the kinds of queues whose breakers choose their probes differently.
var outageQueues = []struct {
	name     string
	settings api.QueueSettings
	vary     func(m *record.Message, n int)
}{
	{"backoff", api.QueueSettings{FailureLimit: 10}, nil},
	{"no backoff", api.QueueSettings{Retry: api.RetryImmediate, FailureLimit: 4}, nil},
	{"exclusive", api.QueueSettings{Exclusive: true, Retry: api.RetryFixed, RetryBaseMs: 100, FailureLimit: 5}, nil},
	{"rate", api.QueueSettings{DispatchRate: 10, DispatchBurst: 3, LeaseMs: 2000, Retry: api.RetryLinear, RetryBaseMs: 50}, nil},
	{"groups", api.QueueSettings{GroupBatch: 2, GroupFailure: api.GroupSkip, FailureLimit: 3, RetryBaseMs: 50}, func(m *record.Message, n int) {
		if n%5 != 0 {
			m.GroupKey = fmt.Sprint("g", n%7)
		}
	}},
	{"tenants and priorities", api.QueueSettings{Fair: true, StarvationGuard: 3, RetryBaseMs: 20, FailureLimit: api.FailureLimitUnlimited}, func(m *record.Message, n int) {
		m.Tenant = fmt.Sprint("t", n%3)
		m.Priority = new(uint8(n % 4))
	}},
	{"delays", api.QueueSettings{RetryBaseMs: 100, FailureLimit: 6, ExpiredDead: true}, func(m *record.Message, n int) {
		switch n % 3 {
		case 0:
			m.DelayMillis = 3000
		case 1:
			m.TTLMillis = 60_000
		}
	}},
}

// breakerMoments are the states in which a log has its snapshot, and in which it ends.
var breakerMoments = []struct {
	name    string
	reached func(api.BreakerInfo) bool
}{
	{"open", func(b api.BreakerInfo) bool { return b.State == api.BreakerIsOpen && !b.ByHand }},
	{"probing", func(b api.BreakerInfo) bool { return b.State == api.BreakerHalfOpen && b.Probes > 0 }},
	{"half open", func(b api.BreakerInfo) bool { return b.State == api.BreakerHalfOpen && b.Probes == 0 }},
	{"open by hand", func(b api.BreakerInfo) bool { return b.ByHand }},
	{"closed with failures", func(b api.BreakerInfo) bool { return b.State == api.BreakerClosed && b.Failures > 2 }},
}

// recordOutages makes logs of one queue with a circuit breaker, whose workers fail in changing ways. Each kind of
// queue has a log for each of breakerMoments. Every fourth log begins at the previous machine version.
func recordOutages(t *testing.T) (logs []recorded.Log) {
	for _, q := range outageQueues {
		for _, moment := range breakerMoments {
			l := recorded.Log{Name: q.name + ", " + moment.name, Group: 3}
			x := &outage{settings: q.settings, vary: q.vary, traffic: traffic{
				t: t, rng: rand.New(rand.NewPCG(uint64(len(logs)), 1)), s: newState(l.Group), sent: recordEntry(&l),
				clock: command.Clock{WallMillis: 1_000_000, SteadyMillis: 1},
				held:  map[api.SessionID][]api.SettleItem{}, connections: map[api.SessionID]uint32{},
			}}
			x.settings.Breaker = true
			if len(logs)%4 == 3 {
				x.apply(&command.SetVersion{Version: command.VersionCurrent - 1})
				x.runUntil(l.Name, moment.reached)
			}
			x.apply(&command.SetVersion{Version: command.VersionCurrent})
			x.runUntil(l.Name, moment.reached)
			l.SnapshotAt = len(l.Entries)
			x.runUntil(l.Name, moment.reached)
			logs = append(logs, l)
		}
	}
	return logs
}

// workerFault says which deliveries fail, and how.
type workerFault int

const (
	faultNone workerFault = iota
	faultPoison
	faultOutage
	faultDownstream
	faultRejects
	faultOneWorker
	faultHang
	workerFaults
)

// outage is the traffic of one log of recordOutages.
type outage struct {
	traffic
	settings api.QueueSettings
	vary     func(m *record.Message, n int) // gives the nth message its attributes; may be nil
	fault    workerFault
}

// runUntil applies outageEntries entries, and then more until the breaker is in a state.
func (x *outage) runUntil(name string, reached func(api.BreakerInfo) bool) {
	for i := range outageEntriesMax {
		x.step()
		if q, _ := x.s.Queue(outageQueue); i >= outageEntries && reached(q.Breaker) {
			return
		}
	}
	x.t.Fatalf("%s: the breaker does not reach this state", name)
}

// step lets time pass, at times until the breaker probes, and applies an entry with one command.
func (x *outage) step() {
	if x.rng.IntN(20) == 0 {
		x.fault = workerFault(x.rng.IntN(int(workerFaults)))
	}
	past := x.rng.Int64N(300)
	q, exists := x.s.Queue(outageQueue)
	if q.Breaker.UntilMs != 0 && x.rng.IntN(5) == 0 {
		past = max(0, q.Breaker.UntilMs-x.clock.WallMillis-x.rng.Int64N(2))
	}
	x.clock.LeaseMillis += past
	x.clock.SteadyMillis += past
	x.clock.WallMillis += past
	x.next = map[api.SessionID]uint64{}

	id := trafficClients[x.rng.IntN(3)]
	info, ok := x.s.Session(id)
	switch {
	case !ok:
		x.apply(&command.Open{Session: id, Principal: "p"})
	case info.Node == "":
		x.apply(x.attach(id, &info))
	case !exists:
		x.apply(&command.QueueCreate{OpHeader: x.header(id, &info), Queue: outageQueue, Settings: x.settings})
	case x.rng.IntN(40) == 0:
		x.apply(x.interruption(id, &info))
	default:
		x.apply(x.operation(x.header(id, &info), &info, q.Breaker))
	}
}

// operation returns the next command of a client that is attached.
func (x *outage) operation(h command.OpHeader, info *SessionInfo, b api.BreakerInfo) command.Command {
	n := x.rng.IntN(100)
	switch {
	case b.ByHand && n < 20:
		return &command.Breaker{OpHeader: h, Queue: outageQueue, Action: api.BreakerClose}
	case len(info.Consumers) == 0 && n < 50:
		return &command.Consume{OpHeader: h, Queue: outageQueue, Consumer: 1, CreditMessages: 1 + x.rng.Uint32N(6), NoAck: x.rng.IntN(10) == 0}
	case n < 6:
		return x.intervention(h)
	case n < 12 && len(info.Consumers) > 0:
		return &command.Cancel{OpHeader: h, Consumer: 1, Return: x.rng.IntN(2) == 0}
	case n < 85 && len(x.held[h.Session]) > 0 && x.fault != faultHang:
		return x.outcomes(h)
	}
	c := &command.Publish{OpHeader: h, Queue: outageQueue, Count: 1 + x.rng.Uint32N(2)}
	for range c.Count {
		x.messages++
		m := record.Message{Body: fmt.Append(nil, x.messages)}
		if x.vary != nil {
			x.vary(&m, x.messages)
		}
		r, err := record.Append(nil, &m)
		if err != nil {
			x.t.Fatal(err)
		}
		c.Records = wire.AppendBytes(c.Records, r)
	}
	return c
}

// intervention returns a command of an operator, or a take.
func (x *outage) intervention(h command.OpHeader) command.Command {
	switch x.rng.IntN(8) {
	case 0, 1:
		return &command.Breaker{OpHeader: h, Queue: outageQueue, Action: api.BreakerOpen}
	case 2:
		return &command.Breaker{OpHeader: h, Queue: outageQueue, Action: api.BreakerClose}
	case 3:
		return &command.QueuePurge{OpHeader: h, Queue: outageQueue}
	case 4:
		settings := x.settings
		settings.Breaker = x.rng.IntN(4) > 0
		return &command.QueueUpdate{OpHeader: h, Queue: outageQueue, Settings: settings}
	}
	return &command.Take{OpHeader: h, Queue: outageQueue, MaxMessages: 3, LeaseMillis: 5000}
}

// outcomes settles the oldest deliveries of a session as the present fault decides.
func (x *outage) outcomes(h command.OpHeader) command.Command {
	held := x.held[h.Session]
	items := slices.Clone(held[:min(len(held), 1+x.rng.IntN(4))])
	x.held[h.Session] = held[len(items):]
	for i := range items {
		it := &items[i]
		switch {
		case x.rng.IntN(25) == 0:
			it.Action, it.Reason = api.ActionNack, api.ReasonShutdown
		case x.fault == faultDownstream:
			it.Action, it.Reason, it.Error = api.ActionNack, api.ReasonDownstream, "the database is down"
		case x.fault == faultRejects:
			it.Action, it.Error = api.ActionReject, "cannot be read"
		case x.fault == faultOutage, (x.fault == faultPoison && it.Place%3 == 0), (x.fault == faultOneWorker && h.Session == trafficClients[0]):
			it.Action, it.Reason, it.Error = api.ActionNack, api.ReasonMessage, fmt.Sprint("failure ", it.Token)
		default:
			it.Action = api.ActionAck
		}
	}
	return &command.Settle{OpHeader: h, Items: items}
}
