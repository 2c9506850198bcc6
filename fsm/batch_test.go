package fsm

import (
	"fmt"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// driver applies commands of one session, each entry at a lease time.
type driver struct {
	t      testing.TB
	s      *state
	id     api.SessionID
	number uint64
	lease  int64
	ahead  int64                // of the wall clock
	sent   func(*state, []byte) // called with each entry before it is applied, if it is set

	unchecked bool // the state is too large for a check after each entry
}

// recordDriver is called with each new driver while tests are recorded.
var recordDriver func(*driver)

func newDriver(t testing.TB) *driver {
	d := &driver{t: t, s: newState(1), id: sessionID("d")}
	if recordDriver != nil {
		recordDriver(d)
	}
	d.do(&command.Open{Session: d.id}, &command.Attach{Session: d.id, Epoch: 1, Node: "n"})
	return d
}

func (d *driver) op() command.OpHeader {
	d.number++
	return command.OpHeader{Session: d.id, Epoch: 1, Number: d.number, AnsweredThrough: d.number - 1}
}

func (d *driver) do(commands ...command.Command) Applied {
	d.t.Helper()
	entry := entryOf(command.Clock{WallMillis: d.lease + d.ahead, LeaseMillis: d.lease, SteadyMillis: d.lease + 1}, commands...)
	if d.sent != nil {
		d.sent(d.s, entry)
	}
	a, err := d.s.Apply(d.s.Index()+1, entry)
	if err == nil && !d.unchecked {
		err = d.s.Check()
	}
	if err != nil {
		d.t.Fatal(err)
	}
	return a
}

// ok does one command that must succeed.
func (d *driver) ok(c command.Command) Applied {
	d.t.Helper()
	a := d.do(c)
	if a.Results[0].Code != api.CodeOK || a.Results[0].Items != nil {
		d.t.Fatalf("%T: %+v", c, a.Results[0])
	}
	return a
}

func (d *driver) publish(queue string, count int) {
	d.t.Helper()
	for ; count > 0; count -= api.MaxItems {
		n := min(count, api.MaxItems)
		d.ok(&command.Publish{OpHeader: d.op(), Queue: queue, Count: uint32(n), Records: testRecords(n, 4)})
	}
}

func (d *driver) queue(name string) api.QueueInfo {
	d.t.Helper()
	q, ok := d.s.Queue(name)
	if !ok {
		d.t.Fatal("no queue", name)
	}
	return q
}

// due reports whether the state needs an entry now.
func (d *driver) due() bool {
	at, _ := d.s.NextDeadline()
	return (at.LeaseMillis != 0 && at.LeaseMillis <= d.lease) || (at.WallMillis != 0 && at.WallMillis <= d.lease)
}

// rounds applies ticks while one is due, and returns their number.
func (d *driver) rounds(most int) (n int) {
	d.t.Helper()
	for ; ; n++ {
		if !d.due() {
			return n
		}
		if n == most {
			d.t.Fatalf("still due after %d ticks", n)
		}
		d.do()
	}
}

// Leases that are checked and have not expired count, too: a consumer extended them.
func TestLooksAtLeasesAreBooked(t *testing.T) {
	const each = 2 * looksForOne
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{LeaseMs: 1000}})
	for i := range 3 {
		d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: uint32(i + 1), CreditMessages: each})
	}
	var all []api.SettleItem
	for _, e := range d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 3 * each, Records: testRecords(3*each, 4)}).Effects {
		all = append(all, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionExtend})
	}
	d.lease = 900
	d.ok(&command.Settle{OpHeader: d.op(), Items: all})
	d.lease = 1000
	d.s.bounds.Due = 2
	if n := d.rounds(10); n != 3 {
		t.Errorf("%d entries looked at the leases of three consumers", n)
	}
	if n := d.queue("q").Leased; n != 3*each {
		t.Errorf("%d are leased", n)
	}
}

// Leases of several consumers expire together. They end in batches of whole consumers, and
// no due message is delivered again before all have ended.
func TestManyLeasesRunOutInBatches(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{LeaseMs: 1000, Retry: api.RetryImmediate}})
	for i := range 3 {
		d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: uint32(i + 1), CreditMessages: 3000, Concurrency: 3000})
	}
	d.publish("q", 9000)
	d.ok(&command.QueuePause{OpHeader: d.op(), Queue: "q", Paused: true})
	d.lease = 1000
	for i := range 3 {
		d.do()
		if q := d.queue("q"); q.Leased != uint64(6000-3000*i) {
			t.Fatalf("tick %d: %d leased", i, q.Leased)
		}
		if at, ok := d.s.NextDeadline(); ok != (i < 2) || d.due() != ok {
			t.Fatalf("tick %d: next %d %v", i, at, ok)
		}
	}
	blamed := 0
	d.s.Messages("q", func(m MessageInfo) bool {
		if m.Failures == 1 {
			blamed++
		}
		return true
	})
	if blamed != 9000 {
		t.Fatalf("%d blamed", blamed)
	}
}

// The end of a grace period and the end of a session both end the leases consumer by
// consumer.
func TestSessionsEndInBatches(t *testing.T) {
	for _, given := range []bool{false, true} {
		t.Run(fmt.Sprintf("given up %v", given), func(t *testing.T) {
			d := newDriver(t)
			d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Retry: api.RetryImmediate}})
			for i := range 4 {
				d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: uint32(i + 1), CreditMessages: 2000, Concurrency: 1})
			}
			d.publish("q", 8000)
			if given {
				d.ok(&command.End{Session: d.id, Epoch: 1})
			} else {
				d.ok(&command.Detach{Session: d.id, Epoch: 1, Node: "n", Cause: command.DetachConnection})
				d.lease = api.GraceConnectionMillis
				d.do()
			}
			left := d.queue("q").Leased
			if left == 0 || left == 8000 {
				t.Fatalf("%d leased after one entry", left)
			}
			d.rounds(4)
			if q := d.queue("q"); q.Leased != 0 || q.Ready != 8000 || given != (q.Consumers == 0) {
				t.Fatalf("%+v", q)
			}
			failures := map[uint32]int{}
			d.s.Messages("q", func(m MessageInfo) bool {
				failures[m.Failures]++
				return true
			})
			if want := map[bool]int{false: 4, true: 0}[given]; failures[1] != want {
				t.Fatalf("%d blamed, want %d", failures[1], want)
			}
			if given && d.s.Sessions().Sessions != 0 {
				t.Fatal("the session is still there")
			}
		})
	}
}

// TestBoundSubscriptionsEndInBatches: the subscriptions of an ended session are deleted in
// batches, the oldest first, and a snapshot in between has the rest. Subscriptions that
// were deleted before do not count, and those of other sessions stay.
func TestBoundSubscriptionsEndInBatches(t *testing.T) {
	const more = 100
	d := newDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	subscribe := func(name string, session bool) command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: name, Filter: ">", Session: session}
	}
	name := func(i int) string { return fmt.Sprintf("s%04d", i) }
	d.ok(subscribe("stays", false))
	d.many(dueMax+more, func(i int) command.Command { return subscribe(name(i), true) })
	d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: name(3)})
	d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: name(dueMax + 7)})
	d.ok(&command.End{Session: d.id, Epoch: 1})
	left, _, _ := d.s.Subscriptions("t", 0, api.MaxSubscriptions)
	if len(left) != 1+more-2 || left[0].Name != "stays" || left[1].Name != name(dueMax+1) || left[more-2].Name != name(dueMax+more-1) {
		t.Fatalf("%d left after one entry, from %q", len(left), left[1].Name)
	}
	restored := copyOf(t, d.s)
	for _, s := range []*state{d.s, restored} {
		d.s = s
		d.do()
		if left, _, _ = d.s.Subscriptions("t", 0, api.MaxSubscriptions); len(left) != 1 || d.s.Sessions().Sessions != 0 || len(d.s.boundSubscriptions) != 0 {
			t.Fatalf("%d left after two, %d sessions", len(left), d.s.Sessions().Sessions)
		}
	}
}

// A session that attaches while its leases end keeps those that have not ended yet.
func TestAttachStopsTheEndOfGrace(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	for i := range 3 {
		d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: uint32(i + 1), CreditMessages: 4000})
	}
	d.publish("q", 12000)
	d.ok(&command.QueuePause{OpHeader: d.op(), Queue: "q", Paused: true})
	d.ok(&command.Detach{Session: d.id, Epoch: 1, Node: "n", Cause: command.DetachConnection})
	d.lease = api.GraceConnectionMillis
	d.do()
	if q := d.queue("q"); q.Leased != 8000 {
		t.Fatalf("%d leased", q.Leased)
	}
	a := d.ok(&command.Attach{Session: d.id, Epoch: 1, Node: "n"})
	if len(a.Effects) != 8000 || d.queue("q").Leased != 8000 {
		t.Fatalf("%d delivered again, %d leased", len(a.Effects), d.queue("q").Leased)
	}
	if n := d.rounds(1); n != 0 {
		t.Fatal("something is due still")
	}
}

// Parked messages move to their dead-letter queue in batches.
func TestParkedMoveInBatches(t *testing.T) {
	const n = moveMax + 904
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{DLQMessages: 1}})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1000})
	for range n / 1000 {
		records := testRecords(1000, 4)
		a := d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1000, Records: records})
		var items []api.SettleItem
		for _, e := range a.Effects {
			items = append(items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionReject})
		}
		d.ok(&command.Settle{OpHeader: d.op(), Items: items})
	}
	if q := d.queue("q"); q.Parked != 4999 {
		t.Fatalf("%d parked", q.Parked)
	}
	d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "q"})
	if q := d.queue("q"); q.Parked != 4999-moveMax {
		t.Fatalf("%d parked", q.Parked)
	}
	d.rounds(1)
	if q, dead := d.queue("q"), d.queue("q.dlq"); q.Parked != 0 || dead.Ready != 5000 || q.Bytes != 0 {
		t.Fatalf("%+v\n%+v", q, dead)
	}
}

// The messages of a group follow the failed one to the dead-letter queue in batches. The
// state asks for the entries.
func TestDeadGroupMovesInBatches(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{GroupFailure: api.GroupDead}})
	records := recordsOfKind(1000, 4, record.Message{GroupKey: "g"})
	for range 5 {
		d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1000, Records: records})
	}
	a := d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 1})
	e := a.Effects[0]
	d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{
		{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionReject}}})
	if q := d.queue("q"); q.Ready != 4999-moveMax {
		t.Fatalf("%d ready", q.Ready)
	}
	d.rounds(1)
	if q, dead := d.queue("q"), d.queue("q.dlq"); q.Ready != 0 || dead.Ready != 5000 || q.Groups != 0 {
		t.Fatalf("%+v\n%+v", q, dead)
	}
}

// The messages of a deleted queue are removed in batches, including leased ones.
func TestMessagesOfDeletedQueueAreCollected(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 3000})
	d.publish("q", 10000)
	a := d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: "q"})
	if len(a.Effects) != 1 || a.Effects[0].Kind != EffectClosed || d.s.Bodies().Len() != 10000-collectMax {
		t.Fatalf("%d effects, %d bodies", len(a.Effects), d.s.Bodies().Len())
	}
	d.do(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.rounds(2)
	if d.s.Bodies().Len() != 0 || d.s.Bodies().Bytes() != 0 || d.s.Bodies().Held() != 0 {
		t.Fatalf("%d bodies, %d bytes, %d held", d.s.Bodies().Len(), d.s.Bodies().Bytes(), d.s.Bodies().Held())
	}
}

// Limits that only many commands reach.
func TestCountsAreLimited(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	var consumes []command.Command
	for i := range api.MaxConsumersPerSession {
		consumes = append(consumes, &command.Consume{OpHeader: d.op(), Queue: "q", Consumer: uint32(i), CreditMessages: 1})
	}
	d.do(consumes...)
	busy := func(c command.Command) {
		t.Helper()
		if r := d.do(c).Results[0]; r.Code != api.CodeBusy || r.Cause != api.CauseSessions || r.RetryAfterMs == 0 {
			t.Fatalf("%T: %+v", c, r)
		}
	}
	busy(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: api.MaxConsumersPerSession})
	d.ok(&command.Cancel{OpHeader: d.op(), Consumer: 7})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 7, CreditMessages: 1})

	// The sum of a session's credit limits how many messages an attach delivers again.
	var cancels []command.Command
	for i := range api.MaxConsumersPerSession {
		cancels = append(cancels, &command.Cancel{OpHeader: d.op(), Consumer: uint32(i)})
	}
	d.do(cancels...)
	for i := range api.MaxSessionCredit / api.MaxCreditMessages {
		d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: uint32(i), CreditMessages: api.MaxCreditMessages})
	}
	busy(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 99, CreditMessages: 1})

	var opens []command.Command
	for i := range api.MaxSessions {
		opens = append(opens, &command.Open{Session: sessionID(fmt.Sprint(i))})
	}
	results := d.do(opens...).Results
	if last := results[len(results)-1]; last.Code != api.CodeBusy || results[len(results)-2].Code != api.CodeOK {
		t.Fatalf("%+v", last)
	}
	var creates []command.Command
	for i := range api.MaxQueues / 2 {
		creates = append(creates, &command.QueueCreate{OpHeader: d.op(), Queue: fmt.Sprintf("q%d", i)})
	}
	results = d.do(creates...).Results
	if last := results[len(results)-1]; last.Code != api.CodeBusy || results[len(results)-2].Code != api.CodeOK {
		t.Fatalf("%+v", last)
	}
	page, more := d.s.Queues("q1", "q10", 3)
	if len(page) != 3 || !more || page[0].Name != "q10.dlq" || page[2].Name != "q100.dlq" {
		t.Fatalf("%v %v", page, more)
	}
	if page, more = d.s.Queues("", "q9", api.MaxQueues); more || page[0].Name != "q9.dlq" {
		t.Fatalf("%d queues, first %q", len(page), page[0].Name)
	}

	d.unchecked = true
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	const queues = "the shard has 262144 queues"
	d.refusedByName(func() command.Command { return &command.QueueCreate{OpHeader: d.op(), Queue: "new"} }, queues)
	d.refusedByName(func() command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "new", Filter: ">"}
	}, queues)
	d.many(api.MaxSessions-1, func(i int) command.Command { // so that none is evicted
		return &command.Attach{Session: sessionID(fmt.Sprint(i)), Epoch: 1, Node: "n"}
	})
	d.refusedByName(func() command.Command { return &command.Open{Session: sessionID("new")} }, "the shard has 32768 sessions")
}
