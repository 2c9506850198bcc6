package fsm

import (
	"math"
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// A message that is refused because the entry may not evict enough others is stored after
// some retries, if it would be stored without this limit.
func TestRoomIsMadeInTheEnd(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	refused := 0
	for seed := range uint64(300) {
		p := newPlanned(t, seed)
		p.s.bounds.Evictions, p.s.bounds.Tenants, p.s.bounds.Groups = 1+p.rng.IntN(2), api.MaxTenants, api.MaxGroups
		for _, name := range []string{"q", "r", "s0", "s1", "s2", "s3"} {
			q := p.queue(name).Settings
			q.Overflow, q.MaxMessages, q.MaxBytes = api.OverflowDropOldest, 0, 0
			p.ok(&command.QueueUpdate{OpHeader: p.op(), Queue: name, Settings: q})
			p.publish(name, p.rng.IntN(9))
			q.MaxMessages, q.MaxBytes, q.DLQMessages = p.rng.Uint64N(3)*3, p.rng.Uint64N(3)*20, p.rng.Uint64N(3)*10
			p.ok(&command.QueueUpdate{OpHeader: p.op(), Queue: name, Settings: q})
		}
		c := command.Commit{}
		for range 1 + p.rng.IntN(3) {
			count, records := p.records(3)
			c.Publishes = append(c.Publishes, command.CommitPublish{Queue: []string{"q", "r", "t"}[p.rng.IntN(3)], Count: count, Records: records})
		}
		free := copyOf(t, p.s)
		free.bounds.Evictions = math.MaxInt / 2
		c.OpHeader = p.op()
		a, err := free.Apply(free.Index()+1, entryOf(command.Clock{}, &c))
		if err != nil {
			t.Fatal(err)
		}
		r := p.do(&c).Results[0]
		for tries := 0; r.Cause == api.CauseRoom; tries++ {
			if tries == 20 {
				t.Fatalf("seed %d: refused for ever", seed)
			}
			if r.RetryAfterMs != api.RetryRoomMillis {
				t.Fatalf("seed %d: %+v", seed, r)
			}
			refused++
			c.OpHeader = p.op()
			r = p.do(&c).Results[0]
		}
		if r.accepted() != a.Results[0].accepted() {
			t.Fatalf("seed %d: %+v, without a bound %+v", seed, r, a.Results[0])
		}
	}
	if refused < 100 {
		t.Errorf("%d refused", refused)
	}
}

// An entry evicts no more messages than its limit, and keeps no more memory for the next.
// Each retry evicts some.
func TestRoomOfAnEntryIsBounded(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.publish("q", 3*evictionsMax)
	d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Overflow: api.OverflowDropOldest, MaxBytes: 4}})
	c := &command.Publish{Queue: "q", Count: api.MaxItems, Records: testRecords(api.MaxItems, 4)}
	for i := range 2 {
		c.OpHeader = d.op()
		d.refused(c, Result{Code: api.CodeBusy, Cause: api.CauseRoom, RetryAfterMs: api.RetryRoomMillis})
		if q, dead := d.queue("q"), d.queue("q.dlq"); dead.Ready != uint64(i+1)*evictionsMax || q.Ready != uint64(2-i)*evictionsMax {
			t.Fatalf("%+v", q)
		}
	}
	c.OpHeader = d.op() // what is left is one more than the bound, and the first message drops one for itself
	d.ok(c)
	if q := d.queue("q"); q.Ready != 1 || q.Overflowed != 3*evictionsMax+api.MaxItems-1 {
		t.Fatalf("%+v", q)
	}
}

// The number of messages that are looked at in vain is limited for a whole entry, however
// many publishes need evictions. This does not affect queues that need few evictions, or
// that may refuse messages.
func TestLooksInVainAreBounded(t *testing.T) {
	d := newDriver(t)
	full := api.QueueSettings{Overflow: api.OverflowDropOldest, DLQMessages: evictionsMax}
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: full})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "r", Settings: api.QueueSettings{Overflow: api.OverflowDropOldest}})
	d.publish("q", 2*evictionsMax)
	d.publish("r", 100)
	full.MaxBytes = 8 * evictionsMax
	full.DLQMessages = evictionsMax - 1
	d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "q", Settings: full})
	d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "r", Settings: api.QueueSettings{Overflow: api.OverflowDropOldest, MaxBytes: 400}})
	large := recordsOfKind(1, 4*evictionsMax, record.Message{})
	a := d.do(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 30, Records: slices.Repeat(large, 30)},
		&command.Publish{OpHeader: d.op(), Queue: "r", Count: 1, Records: recordsOfKind(1, 4*scansFree, record.Message{})},
		&command.Publish{OpHeader: d.op(), Queue: "r", Count: 1, Records: recordsOfKind(1, 4*20, record.Message{})})
	looked := d.s.work.budget.evictions[forRefusing].looked
	if looked < scansMax || looked > scansMax+evictionsMax {
		t.Errorf("%d looked at in vain", looked)
	}
	if first, last := a.Results[0].Items[0], a.Results[0].Items[29]; first.Cause != api.CauseBytes || last.Cause != api.CauseRoom {
		t.Errorf("%+v, %+v", first, last)
	}
	if q := d.queue("q"); q.Overflowed > evictionsMax {
		t.Errorf("%+v", q)
	}
	if a.Results[1].Code != api.CodeOK || a.Results[2].Code != api.CodeOK {
		t.Errorf("%+v", a.Results[1:])
	}
}
