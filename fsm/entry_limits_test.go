package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// TestFanOutOfAnEntryIsBounded: all publishes of an entry together add no more messages to
// subscriptions than one may. Each is stored after retries.
func TestFanOutOfAnEntryIsBounded(t *testing.T) {
	const subscriptions, publishes = 1000, 250
	d := newDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	d.many(subscriptions, func(i int) command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: fmt.Sprint("s", i), Filter: ">"}
	})
	rest, entries := publishes, 0
	for ; rest > 0; entries++ {
		var all []command.Command
		for range rest {
			all = append(all, &command.Publish{OpHeader: d.op(), Queue: "t", Count: 1, Records: testRecords(1, 4)})
		}
		sum := uint64(0)
		for i, r := range d.do(all...).Results {
			if r.Code == api.CodeOK {
				sum += r.Value
				rest--
			} else if r.Code != api.CodeBusy || r.Cause != api.CauseEntry || r.RetryAfterMs != api.RetryEntryMillis {
				t.Fatalf("publish %d: %+v", i, r)
			}
		}
		if n := len(d.s.work.batch.matched); rest > 0 && n > 0 {
			t.Fatalf("for a publish that was refused %d subscriptions were collected", n)
		}
		if sum > api.MaxFanOut {
			t.Fatalf("an entry put %d messages into subscriptions", sum)
		}
	}
	if entries != 3 {
		t.Errorf("%d entries", entries)
	}
}

// ambiguous creates subscriptions of t with filters of this many words, each of which is
// "a" or "*", and a last one that is "b".
func (d *driver) ambiguous(subscriptions, words int) {
	d.t.Helper()
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	d.many(subscriptions, func(i int) command.Command {
		filter := ""
		for k := range words {
			filter += []string{"a.", "*."}[i>>k&1]
		}
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: fmt.Sprint("s", i), Filter: filter + "b"}
	})
}

// unmatched publishes messages that match all words of these filters except the last.
func (d *driver) unmatched(count, words int) *command.Publish {
	var records []byte
	for i := range count {
		subject := strings.Repeat("a.", words) + []string{"c", "d"}[i%2] // what follows its like is not compared
		records = append(records, recordsOfKind(1, 4, record.Message{Subject: subject})...)
	}
	return &command.Publish{OpHeader: d.op(), Queue: "t", Count: uint32(count), Records: records}
}

// TestFilterWordsAreBounded: an entry compares a bounded number of filter words with
// subjects, whether a filter matches or not.
func TestFilterWordsAreBounded(t *testing.T) {
	const words, each, most = 5, 2 + 4 + 8 + 16 + 32, 200
	d := newDriver(t)
	d.ambiguous(1<<words, words)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.s.bounds.Words = most
	never := Result{Code: api.CodeTooLarge, Detail: "more than 1048576 words of filters to compare the subjects with"}
	if items := d.do(d.unmatched(most/each+1, words)).Results[0].Items; items[most/each-1].Code != api.CodeOK || items[most/each].Cause != api.CauseEntry {
		t.Errorf("of messages one of which has no words left: %+v", items)
	}
	p := d.unmatched(most/each+1, words)
	d.refused(&command.Commit{OpHeader: p.OpHeader, Publishes: []command.CommitPublish{{Queue: "t", Count: p.Count, Records: p.Records}}}, never)

	all := []command.Command{d.unmatched(most/each, words)}
	for range 50 {
		all = append(all, d.unmatched(1, words))
	}
	all = append(all, &command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: testRecords(1, 4)})
	for i, r := range d.do(all...).Results {
		want := Result{Code: api.CodeBusy, Cause: api.CauseEntry, RetryAfterMs: api.RetryEntryMillis}
		if i == 0 || i == len(all)-1 {
			want = Result{}
		}
		if r.Code != want.Code || r.Cause != want.Cause || r.RetryAfterMs != want.RetryAfterMs {
			t.Errorf("publish %d: %+v", i, r)
		}
	}
	if n := d.s.work.budget.words; n <= most || n > most+len(all)*words {
		t.Errorf("%d words were compared", n)
	}
	d.ok(d.unmatched(1, words))
	if r := d.ok(&command.Publish{OpHeader: d.op(), Queue: "t", Count: 1, Records: recordsOfKind(1, 4, record.Message{Subject: "a.a.a.a.a.b"})}).Results[0]; r.Value != 1<<words {
		t.Errorf("%d subscriptions got what matches them all", r.Value)
	}
}

// TestWordsAreCountedOnce: a commit that fits into an entry is not refused as too large
// because of the commands before it.
func TestWordsAreCountedOnce(t *testing.T) {
	const words, each = 5, 2 + 4 + 8 + 16 + 32
	d := newDriver(t)
	d.ambiguous(1<<words, words)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "all"})
	d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "all", Queue: "x", Filter: ">"})
	d.s.bounds.Words, d.s.bounds.FanOut = 3*each, 3
	first := &command.Publish{OpHeader: d.op(), Queue: "all", Count: 2, Records: testRecords(2, 4)}
	p := d.unmatched(2, words)
	r := d.do(first, &command.Commit{OpHeader: p.OpHeader, Publishes: []command.CommitPublish{{Queue: "t", Count: 2, Records: p.Records}}}).Results[1]
	if r.Code != api.CodeOK {
		t.Errorf("%+v", r)
	}
}

// TestAttachesOfAnEntryAreBounded: each attach delivers the messages of a session again,
// but the number in one entry is limited.
func TestAttachesOfAnEntryAreBounded(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: api.MaxCreditMessages})
	for range 4 {
		d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: api.MaxItems, Records: testRecords(api.MaxItems, 4)})
	}
	var all []command.Command
	const leased, attaches = 4 * api.MaxItems, 50
	for range attaches {
		all = append(all, &command.Attach{Session: d.id, Epoch: 1, Node: "n"})
	}
	a := d.do(all...)
	taken := 0
	for _, r := range a.Results {
		switch {
		case r.Code == api.CodeOK:
			taken++
		case r.Code != api.CodeBusy || r.Cause != api.CauseEntry:
			t.Fatalf("%+v", r)
		}
	}
	if taken != api.MaxSessionCredit/(leased+1) || len(a.Effects) != taken*leased {
		t.Errorf("%d attaches taken, %d effects", taken, len(a.Effects))
	}
}

// TestAttachesOfIdleConsumersAreBounded: consumers without messages count, too, as each of
// them is reported as closed.
func TestAttachesOfIdleConsumersAreBounded(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.many(api.MaxConsumersPerSession, func(i int) command.Command {
		return &command.Consume{OpHeader: d.op(), Queue: "q", Consumer: uint32(i)}
	})
	var all []command.Command
	for i := range 1000 {
		all = append(all, &command.Attach{Session: d.id, Epoch: uint64(2 + i), Node: "n"})
	}
	a := d.do(all...)
	taken := 0
	for _, r := range a.Results {
		if r.Code == api.CodeOK {
			taken++
		} else if r.Code != api.CodeBusy || r.Cause != api.CauseEntry {
			t.Fatalf("%+v", r)
		}
	}
	if taken != api.MaxSessionCredit/api.MaxConsumersPerSession || len(a.Effects) != taken*api.MaxConsumersPerSession {
		t.Errorf("%d attaches taken, %d effects", taken, len(a.Effects))
	}
}

// TestPurgesOfAnEntryAreBounded: a purge creates all tenants with a weight again, so their
// number in one entry is limited. A purge of an empty queue does not count.
func TestPurgesOfAnEntryAreBounded(t *testing.T) {
	const tenants = 100
	d := newDriver(t)
	d.s.bounds.Subqueues = 2*tenants + 1
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Fair: true}})
	d.many(tenants, func(i int) command.Command {
		return &command.TenantWeight{OpHeader: d.op(), Queue: "q", Tenant: fmt.Sprint("t", i), Weight: 2}
	})
	publish := func() command.Command {
		return &command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: testRecords(1, 4)}
	}
	purge := func() command.Command { return &command.QueuePurge{OpHeader: d.op(), Queue: "q"} }
	got := d.do(publish(), purge(), purge(), publish(), purge(), publish(), purge()).Results
	for i, want := range []api.Code{api.CodeOK, api.CodeOK, api.CodeOK, api.CodeOK, api.CodeOK, api.CodeOK, api.CodeBusy} {
		if got[i].Code != want {
			t.Errorf("command %d: %+v", i, got[i])
		}
	}
	if n := d.queue("q").Ready; n != 1 {
		t.Errorf("%d messages are left", n)
	}
}
