package fsm

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// planned has a state with full queues of all kinds, and messages for it.
type planned struct {
	*driver
	rng *rand.Rand
}

// records returns up to n messages with small sizes, subjects and IDs.
func (p *planned) records(n int) (count uint32, b []byte) {
	count = uint32(p.rng.IntN(n) + 1)
	for range count {
		m := record.Message{Body: make([]byte, p.rng.IntN(12)), Subject: []string{"", "a", "b", "a.b"}[p.rng.IntN(4)],
			GroupKey: []string{"", "", "", "g", "h"}[p.rng.IntN(5)], Tenant: []string{"", "", "", "t", "u"}[p.rng.IntN(5)]}
		if p.rng.IntN(2) == 0 {
			m.DedupID = fmt.Sprint(p.rng.IntN(9))
			m.Body = make([]byte, 5)
		}
		r, err := record.Append(nil, &m)
		if err != nil {
			panic(err)
		}
		b = wire.AppendBytes(b, r)
	}
	return count, b
}

func (p *planned) settings() api.QueueSettings {
	return api.QueueSettings{MaxMessages: p.rng.Uint64N(12), MaxBytes: p.rng.Uint64N(3) * 30, DLQMessages: p.rng.Uint64N(3) * 6,
		DLQBytes: p.rng.Uint64N(3) * 40, Overflow: api.Overflow(p.rng.IntN(3)), Retry: api.RetryImmediate, Fair: p.rng.IntN(2) == 0}
}

func newPlanned(t *testing.T, seed uint64) *planned {
	p := &planned{driver: newDriver(t), rng: rand.New(rand.NewPCG(seed, 1))}
	p.s.bounds.Evictions, p.s.bounds.Tenants, p.s.bounds.Groups = p.rng.IntN(4), 1+p.rng.IntN(2), 2+p.rng.IntN(3)
	q := p.settings()
	q.DedupMs, q.DedupCapacity = 1000, uint32(1+p.rng.IntN(8))
	p.ok(&command.QueueCreate{OpHeader: p.op(), Queue: "q", Settings: q})
	p.ok(&command.QueueCreate{OpHeader: p.op(), Queue: "r", Settings: p.settings()})
	p.ok(&command.TopicCreate{OpHeader: p.op(), Topic: "t", Settings: api.TopicSettings{DedupMs: 1000, DedupCapacity: q.DedupCapacity}})
	for i, filter := range []string{">", "a.>", "*", "a"} {
		set := p.settings()
		required := p.rng.IntN(3) == 0 && set.Overflow != api.OverflowDropNew
		p.ok(&command.Subscribe{OpHeader: p.op(), Topic: "t", Queue: fmt.Sprint("s", i), Filter: filter, Required: required, Settings: set})
	}
	names := []string{"q", "r", "s0", "s1", "s2", "s3"}
	for i, name := range names {
		p.ok(&command.Consume{OpHeader: p.op(), Queue: name, Consumer: uint32(i), CreditMessages: 3})
	}
	for range p.rng.IntN(6) {
		count, records := p.records(8)
		p.do(&command.Publish{OpHeader: p.op(), Queue: []string{"q", "r", "t"}[p.rng.IntN(3)], Count: count, Records: records})
	}
	for _, name := range []string{"q", "r", "s0"} { // less than they have
		if have := p.queue(name); p.rng.IntN(2) == 0 {
			s := have.Settings
			s.MaxMessages, s.MaxBytes = 1+p.rng.Uint64N(have.Ready+1), 0
			p.ok(&command.QueueUpdate{OpHeader: p.op(), Queue: name, Settings: s})
		}
	}
	for i := range names {
		if p.rng.IntN(2) == 0 {
			p.do(&command.Cancel{OpHeader: p.op(), Consumer: uint32(i), Return: p.rng.IntN(2) == 0})
		}
	}
	return p
}

// leased returns acks for some of the consumers' messages.
func (p *planned) leased() (items []api.SettleItem) {
	p.s.queues.Scan(func(queueID uint64, q *queue) bool {
		q.leased.Scan(func(sequence uint64, l lease) bool {
			if p.rng.IntN(2) == 0 {
				items = append(items, api.SettleItem{Incarnation: queueID, Place: sequence, Token: l.token, Action: api.ActionAck})
			}
			return true
		})
		return true
	})
	return items
}

// looks returns the visible state of queues and topics.
func looks(s *state) any {
	queues, _ := s.Queues("", "", 100)
	topics, _ := s.Topics("", "", 100)
	return []any{queues, topics}
}

// missed returns how many messages all subscriptions missed.
func missed(s *state) (n uint64) {
	queues, _ := s.Queues("", "", 100)
	for i := range queues {
		n += queues[i].Missed
	}
	return n
}

// The plan of an operation that is all or nothing has the same results as its parts one by
// one. There are two differences: subqueues that evictions emptied still count in the plan,
// and a message that is refused by a full queue leads to evictions.
func TestPlanAgreesWithOneByOne(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	taken, causes := map[bool]int{}, map[api.Cause]int{}
	for seed := range uint64(400) {
		p := newPlanned(t, seed)
		c := command.Commit{OpHeader: p.op(), Settles: p.leased()}
		for range 1 + p.rng.IntN(3) {
			count, records := p.records(5)
			c.Publishes = append(c.Publishes, command.CommitPublish{Queue: []string{"q", "r", "t"}[p.rng.IntN(3)], Count: count, Records: records})
		}

		// In one entry, like the commit, so that there are no deliveries in between.
		var parts []command.Command
		h := c.OpHeader
		if len(c.Settles) > 0 {
			parts = append(parts, &command.Settle{OpHeader: h, Items: c.Settles})
			h.Number++
		}
		for _, x := range c.Publishes {
			parts = append(parts, &command.Publish{OpHeader: h, Queue: x.Queue, Count: x.Count, Records: x.Records})
			h.Number++
		}
		single := copyOf(t, p.s)
		a, err := single.Apply(single.Index()+1, entryOf(command.Clock{}, parts...))
		if err != nil {
			t.Fatal(err)
		}
		all := true
		for i := range a.Results {
			all = all && a.Results[i].accepted()
		}

		before := looks(p.s)
		r := p.do(&c).Results[0]
		got := looks(p.s)
		causes[r.Cause]++
		switch {
		case all && (r.Cause == api.CauseTenants || r.Cause == api.CauseGroups):
			continue
		case r.accepted() != all:
			t.Fatalf("seed %d: %+v, one by one %+v", seed, r, a.Results)
		case all && missed(p.s) > missed(single) && (p.s.bounds.Tenants < api.MaxTenants || p.s.bounds.Groups < api.MaxGroups):
			continue // a subscription, for the same cause: see TestMissedAsPlanned
		case all && !reflect.DeepEqual(got, looks(single)):
			t.Fatalf("seed %d: %+v, one by one %+v", seed, got, looks(single))
		case !all && r.Cause != api.CauseRoom && !reflect.DeepEqual(got, before):
			t.Fatalf("seed %d: refused %+v", seed, r)
		}
		taken[all]++
	}
	if taken[true] < 100 || taken[false] < 100 {
		t.Fatalf("too much of one kind: %v", taken)
	}
	for _, c := range []api.Cause{api.CauseMessages, api.CauseBytes, api.CauseTenants, api.CauseGroups, api.CauseRoom} {
		if causes[c] == 0 {
			t.Errorf("cause %d is in none: %v", c, causes)
		}
	}
}

// A subscription misses the messages that it missed in the plan, even if the evictions of
// the plan have removed subqueues by then. Otherwise the last message of this operation
// would be refused after the others were stored.
func TestMissedAsPlanned(t *testing.T) {
	d := newDriver(t)
	d.s.bounds.Groups = 1
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "q", Filter: ">",
		Settings: api.QueueSettings{MaxMessages: 1, DLQMessages: 2, Overflow: api.OverflowDropOldest}})
	one := func(group string) []byte { return recordsOfKind(1, 4, record.Message{GroupKey: group}) }
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: one("a")})
	var missed []string
	d.s.SetTrace(func(e TraceEvent) {
		if e.Kind == api.TraceMissed {
			missed = append(missed, e.Detail)
		}
	})
	r := d.do(&command.Commit{OpHeader: d.op(), Publishes: []command.CommitPublish{
		{Queue: "t", Count: 1, Records: one("")},
		{Queue: "t", Count: 1, Records: one("b")},
		{Queue: "q", Count: 1, Records: one("")},
	}}).Results[0]
	if r.Code != api.CodeOK || len(r.Items) != 0 {
		t.Errorf("%+v", r)
	}
	if q, dead := d.queue("q"), d.queue("q.dlq"); q.Ready != 1 || q.Missed != 1 || dead.Ready != 2 {
		t.Errorf("%+v, %+v", q, dead)
	}
	if len(missed) != 1 || missed[0] != "the subscription has too many message groups" {
		t.Errorf("%q", missed)
	}
}
