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
	outageEntries    = 80  // before the snapshot of a log, and again after it
	outageEntriesMax = 300 // in which a breaker must reach the state that the log waits for
	outageSeedsMax   = 2000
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

// breakerMoment is a state in which a log has its snapshot, and in which it ends.
type breakerMoment struct {
	name    string
	queues  []string    // the outageQueues that get such a log
	fault   workerFault // leads to the state
	reached func(*state, *breaker) bool
}

var breakerMoments = []breakerMoment{
	{"open", []string{"backoff", "exclusive", "groups"}, faultRejects, isTripped},
	{"half open", []string{"rate", "delays", "exclusive"}, faultDownstream, func(_ *state, b *breaker) bool { return b.isHalfOpen() }},
	{"failed probes", []string{"no backoff", "tenants and priorities"}, faultOutage, func(_ *state, b *breaker) bool { return b.isHalfOpen() && b.newest }},
	{"open by hand", []string{"delays"}, faultPoison, func(_ *state, b *breaker) bool { return b.byHand }},
	{"closed with failures", []string{"rate"}, faultPoison, func(_ *state, b *breaker) bool { return b.isClosed() && b.votes > 2 }},
	{"late acks", []string{"backoff", "no backoff"}, faultLateAcks, func(_ *state, b *breaker) bool { return b.acksLate() }},
	{"sparing", []string{"delays"}, faultOneWorker, func(s *state, b *breaker) bool { return b.spareUntil > s.clock.LeaseMillis }},
	{"broken consumer", []string{"backoff", "groups", "tenants and priorities"}, faultOneWorker, func(s *state, b *breaker) bool {
		return b.isClosed() && slices.ContainsFunc(s.Holders(trafficClients[0]), func(h Holder) bool { return h.Breaker.State == api.BreakerIsOpen })
	}},
}

func isTripped(_ *state, b *breaker) bool { return b.state == api.BreakerIsOpen && !b.byHand }

// recordOutages makes logs of one queue with a circuit breaker, whose workers fail in changing ways. Every fourth
// log begins at the previous machine version. To keep a log short, it tries seeds until one reaches the state soon.
func recordOutages(t *testing.T) (logs []recorded.Log) {
	for _, q := range outageQueues {
		for _, moment := range breakerMoments {
			if !slices.Contains(moment.queues, q.name) {
				continue
			}
			for seed := uint64(0); ; seed++ {
				l := recorded.Log{Name: q.name + ", " + moment.name, Group: 3}
				if seed == outageSeedsMax {
					t.Errorf("%s: the breaker does not reach this state", l.Name)
					break
				}
				x := &outage{settings: q.settings, vary: q.vary, traffic: traffic{
					t: t, rng: rand.New(rand.NewPCG(uint64(len(logs)), seed)), s: newState(l.Group), sent: recordEntry(&l),
					clock:  command.Clock{WallMillis: 1_000_000, SteadyMillis: 1},
					leased: map[api.SessionID][]api.SettleItem{}, connections: map[api.SessionID]uint32{},
				}}
				x.settings.Breaker = true
				if x.fill(&l, moment, len(logs)%4 == 3) {
					logs = append(logs, l)
					break
				}
			}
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
	faultLateAcks // workers keep their messages, and nack the newest
	workerFaults
)

// outage is the traffic of one log of recordOutages.
type outage struct {
	traffic
	settings api.QueueSettings
	vary     func(m *record.Message, n int) // gives the nth message its attributes; may be nil
	fault    workerFault
}

// fill makes the entries of a log, and reports whether they have reached the moment twice. A raised log first
// opens the breaker at the previous machine version.
func (x *outage) fill(l *recorded.Log, moment breakerMoment, raised bool) bool {
	if raised {
		x.apply(&command.SetVersion{Version: command.VersionCurrent - 1})
		if !x.runUntil(breakerMoment{fault: faultOutage, reached: isTripped}) {
			return false
		}
	}
	x.apply(&command.SetVersion{Version: command.VersionCurrent})
	if !x.runUntil(moment) {
		return false
	}
	l.SnapshotAt = len(l.Entries)
	return x.runUntil(moment)
}

// runUntil applies outageEntries entries with changing faults, and then more with the fault of a moment.
// It reports whether they have reached that moment.
func (x *outage) runUntil(moment breakerMoment) bool {
	for range outageEntries {
		if x.rng.IntN(20) == 0 {
			x.fault = workerFault(x.rng.IntN(int(workerFaults)))
		}
		x.step()
	}
	x.fault = moment.fault
	for range outageEntriesMax - outageEntries {
		x.step()
		if q := x.s.queueNamed(outageQueue); q != nil && q.breaker != nil && moment.reached(x.s, q.breaker) {
			return true
		}
	}
	return false
}

// step lets time pass, at times until the breaker probes, and applies an entry with one command.
func (x *outage) step() {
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
	case n < 85 && len(x.leased[h.Session]) > 0 && x.fault != faultHang:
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

// outcomes settles deliveries of a session as the present fault decides.
func (x *outage) outcomes(h command.OpHeader) command.Command {
	leased := x.leased[h.Session]
	if x.fault == faultLateAcks {
		newest := leased[len(leased)-1]
		x.leased[h.Session] = leased[:len(leased)-1]
		newest.Action, newest.Reason = api.ActionNack, api.ReasonMessage
		return &command.Settle{OpHeader: h, Items: []api.SettleItem{newest}}
	}
	items := slices.Clone(leased[:min(len(leased), 1+x.rng.IntN(4))])
	x.leased[h.Session] = leased[len(items):]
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
