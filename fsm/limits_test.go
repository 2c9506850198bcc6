package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// many applies n commands and returns the last result. An entry has many of them, as a
// check of such a large state takes long.
func (d *driver) many(n int, make func(i int) command.Command) (last Result) {
	d.t.Helper()
	for from := 0; from < n; from += 4096 {
		var commands []command.Command
		for i := from; i < min(n, from+4096); i++ {
			commands = append(commands, make(i))
		}
		for _, r := range d.do(commands...).Results {
			if r.Code != api.CodeOK {
				d.t.Fatalf("%+v", r)
			}
			last = r
		}
	}
	return last
}

// refused applies a command that exceeds a limit.
func (d *driver) refused(c command.Command, want Result) {
	d.t.Helper()
	r := d.do(c).Results[0]
	r.Index, r.Position = 0, 0
	if r.Code != want.Code || r.Cause != want.Cause || r.RetryAfterMs != want.RetryAfterMs || r.Detail != want.Detail {
		d.t.Fatalf("%T: %+v, want %+v", c, r, want)
	}
}

// counted is the result for one more than a limit allows.
var counted = Result{Code: api.CodeBusy, Cause: api.CauseSessions, RetryAfterMs: api.RetryCountMillis}

// TestMaxTopics: the group refuses one topic more than the limit, but not the creation of
// an existing one. After a deletion there is room again.
func TestMaxTopics(t *testing.T) {
	d := newDriver(t)
	topic := func(i int) command.Command { return &command.TopicCreate{OpHeader: d.op(), Topic: fmt.Sprint("t", i)} }
	d.many(api.MaxTopics, topic)
	d.refused(topic(api.MaxTopics), counted)
	d.ok(topic(7))
	d.ok(&command.TopicDelete{OpHeader: d.op(), Topic: "t7"})
	d.ok(topic(api.MaxTopics))
	d.refused(topic(7), counted)
	d.refusedByName(func() command.Command { return topic(7) }, "the shard has 65536 topics, which is the limit")
}

// refusedByName raises a full state to the first version that names the limit, and applies a command that exceeds it.
func (d *driver) refusedByName(c func() command.Command, text string) {
	d.t.Helper()
	d.ok(&command.SetVersion{Version: 11})
	r := d.do(c()).Results[0]
	require.Equal(d.t, api.CauseSessions, r.Cause, r.Detail)
	require.Contains(d.t, r.Detail, text)
}

func TestARefusedConsumerIsToldItsLimitFromVersion11On(t *testing.T) {
	for text, c := range map[string]struct{ sessions, each, credit int }{
		"the connection has 1024 consumers, which is the limit":       {1, api.MaxConsumersPerSessionV3, 1},
		"the queue has 4096 consumers, which is the limit":            {8, api.MaxConsumersPerQueueV4 / 8, 1},
		"a prefetch of 65536 together, and 256 more exceed the limit": {1, 256, 256},
	} {
		d := newDriver(t)
		d.ok(&command.SetVersion{Version: 10})
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
		consume := func(i int) command.Command {
			return &command.Consume{OpHeader: d.op(), Queue: "q", Consumer: uint32(i), CreditMessages: uint32(c.credit)}
		}
		for n := range c.sessions {
			d.id, d.number = sessionID(fmt.Sprint(n)), 0
			d.do(&command.Open{Session: d.id}, &command.Attach{Session: d.id, Epoch: 1, Node: "n"})
			d.many(c.each, consume)
		}
		d.refused(consume(c.each), counted)
		d.refusedByName(func() command.Command { return consume(c.each) }, text)
	}
}

// TestMaxSubscriptions: the same for the subscriptions of a topic. Another topic can still
// get some.
func TestMaxSubscriptions(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "a"})
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "b"})
	subscribe := func(topic string, i int) command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: topic, Queue: fmt.Sprint(topic, i), Filter: "x"}
	}
	d.many(api.MaxSubscriptions, func(i int) command.Command { return subscribe("a", i) })
	d.refused(subscribe("a", api.MaxSubscriptions), counted)
	d.ok(subscribe("b", 0))
	d.ok(subscribe("a", 7))
	d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: "a7"})
	d.ok(subscribe("a", api.MaxSubscriptions))
	d.refused(subscribe("a", 7), counted)
}

// TestMaxFanOut: an operation that is all or nothing is refused if it would add too many
// messages to subscriptions. A publish that is not stores the first messages in all
// subscriptions, and the client has to retry the others.
func TestMaxFanOut(t *testing.T) {
	const subscriptions = api.MaxFanOut / api.MaxItems
	d := newDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	subscribe := func(i int) command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: fmt.Sprintf("s%03d", i), Filter: ">"}
	}
	d.many(subscriptions, subscribe)
	publish := func(n int) command.Command {
		return &command.Publish{OpHeader: d.op(), Queue: "t", Count: uint32(n), Records: testRecords(n, 4)}
	}
	if r := d.ok(publish(api.MaxItems)).Results[0]; r.Value != api.MaxFanOut {
		t.Fatalf("%d messages put into queues", r.Value)
	}
	d.ok(subscribe(subscriptions))
	const fit = api.MaxFanOut / (subscriptions + 1)
	if r := d.do(publish(api.MaxItems)).Results[0]; r.Value != fit*(subscriptions+1) || r.Items[fit-1] != (api.Verdict{}) ||
		r.Items[fit] != (api.Verdict{Code: api.CodeBusy, Cause: api.CauseEntry, RetryAfterMs: api.RetryEntryMillis}) || r.Items[api.MaxItems-1] != r.Items[fit] {
		t.Fatalf("%d messages put into queues, of those that are %d too many: %+v", r.Value, api.MaxItems-fit, r.Items[fit-1:])
	}
	tooMany := Result{Code: api.CodeTooLarge, Detail: "more than 100000 messages in all subscriptions"}
	ordered := &command.Publish{OpHeader: d.op(), Queue: "t", Count: api.MaxItems, Records: testRecords(api.MaxItems, 4)}
	ordered.Ordered = true
	d.refused(ordered, tooMany)
	d.refused(&command.Commit{OpHeader: d.op(), Publishes: []command.CommitPublish{
		{Queue: "t", Count: api.MaxItems - 1, Records: testRecords(api.MaxItems-1, 4)}, {Queue: "t", Count: 1, Records: testRecords(1, 4)},
	}}, tooMany)
	infos, _ := d.s.Queues("s", "", api.MaxQueues)
	if i := slices.IndexFunc(infos, func(q api.QueueInfo) bool {
		return q.DeadLetter != "" && q.Ready != api.MaxItems+fit && q.Name != fmt.Sprintf("s%03d", subscriptions)
	}); i >= 0 {
		t.Fatalf("%+v", infos[i])
	}
	d.ok(publish(api.MaxItems - 100))
}

// TestFanOutIsNotCollected: an operation that is refused for its fan-out stops looking for
// matches as soon as the limit is exceeded, and keeps none.
func TestFanOutIsNotCollected(t *testing.T) {
	const subscriptions = api.MaxFanOut / 100
	d := newDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	d.many(subscriptions, func(i int) command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: fmt.Sprintf("s%03d", i), Filter: ">"}
	})
	var records []byte
	for i := range api.MaxItems {
		records = append(records, recordsOfKind(1, 4, record.Message{Subject: fmt.Sprint("a", i)})...)
	}
	d.refused(&command.Commit{OpHeader: d.op(), Publishes: []command.CommitPublish{{Queue: "t", Count: api.MaxItems, Records: records}}},
		Result{Code: api.CodeTooLarge, Detail: "more than 100000 messages in all subscriptions"})
	w := &d.s.work.batch
	if w.fanOut > api.MaxFanOut+subscriptions {
		t.Errorf("%d matches were collected", w.fanOut)
	}
	if cap(w.matched) > matchedKept {
		t.Errorf("memory for %d matches is still in use", cap(w.matched))
	}
}

// TestRefusedBySeveral: all messages of a publish share one text. If several subscriptions
// refused messages, it names one and says that there are others.
func TestRefusedBySeveral(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	subject := func(subjects ...string) *command.Publish {
		var records []byte
		for _, s := range subjects {
			records = append(records, recordsOfKind(1, 4, record.Message{Subject: s})...)
		}
		return &command.Publish{OpHeader: d.op(), Queue: "t", Count: uint32(len(subjects)), Records: records}
	}
	for _, side := range []string{"left", "right"} {
		d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: side, Filter: side, Required: true, Settings: api.QueueSettings{MaxMessages: 1}})
		d.ok(subject(side))
	}
	for _, c := range []struct {
		subjects []string
		want     string
	}{
		{[]string{"right", "right"}, "subscription right is full"},
		{[]string{"left", "right"}, "subscription left is full, and others refuse too"},
	} {
		r := d.do(subject(c.subjects...)).Results[0]
		if r.Detail != c.want {
			t.Errorf("%q: %q, want %q", c.subjects, r.Detail, c.want)
		}
	}
}

// TestMaxTenants: a queue has at most MaxTenants tenants besides "". One more is refused by
// name, those that exist are not, whichever operation brings the message. After one has no
// messages there is room again.
func TestMaxTenants(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Fair: true}})
	of := func(from, count int) []byte {
		var records []byte
		for i := from; i < from+count; i++ {
			records = append(records, recordsOfKind(1, 2, record.Message{Tenant: fmt.Sprint("t", i)})...)
		}
		return records
	}
	publish := func(from, count int) command.Command {
		return &command.Publish{OpHeader: d.op(), Queue: "q", Count: uint32(count), Records: of(from, count)}
	}
	commit := func(from, count int) command.Command {
		return &command.Commit{OpHeader: d.op(), Publishes: []command.CommitPublish{{Queue: "q", Count: uint32(count), Records: of(from, count)}}}
	}
	weight := func(i int) command.Command {
		return &command.TenantWeight{OpHeader: d.op(), Queue: "q", Tenant: fmt.Sprint("t", i), Weight: 2}
	}
	d.publish("q", 1)
	d.many(api.MaxTenants/500-1, func(i int) command.Command { return publish(i*500, 500) })
	d.ok(commit(api.MaxTenants-500, 500))
	tooMany := Result{Code: api.CodeBusy, Cause: api.CauseTenants, RetryAfterMs: api.RetryFullMillis}
	d.refused(publish(api.MaxTenants, 1), tooMany)
	d.refused(commit(api.MaxTenants, 1), tooMany)
	d.refused(commit(api.MaxTenants-api.MaxItems/2, api.MaxItems), tooMany)
	d.refused(weight(api.MaxTenants), tooMany)
	d.ok(publish(api.MaxTenants-api.MaxItems, api.MaxItems))
	d.ok(commit(0, api.MaxItems))
	d.ok(weight(7))
	d.publish("q", 1)
	a := d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 3})
	first := &a.Effects[1] // of t0, which has another message; the effect before is for the tenant ""
	d.refused(&command.Commit{OpHeader: d.op(), Settles: []api.SettleItem{{Incarnation: first.Incarnation, Place: first.Place, Token: first.Token, Action: api.ActionAck}},
		Publishes: []command.CommitPublish{{Queue: "q", Count: 1, Records: of(api.MaxTenants, 1)}}}, tooMany)
	d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"})
	d.ok(commit(api.MaxTenants, 1))
}

// An entry updates at most as many message groups for new settings as one queue may have,
// however many updates it has. The next entry does the rest.
func TestChangesOfSettingsInAnEntryAreBounded(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	const groups = 4 * api.MaxItems
	for i := range groups / api.MaxItems {
		var records []byte
		for k := range api.MaxItems {
			records = append(records, recordsOfKind(1, 4, record.Message{GroupKey: fmt.Sprint(i, "-", k)})...)
		}
		d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: api.MaxItems, Records: records})
	}
	const afforded = api.MaxGroups / groups
	var all []command.Command
	for i := range afforded + 3 {
		all = append(all, &command.QueueUpdate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{GroupBatch: 2 + uint32(i%900)}})
	}
	for i, r := range d.do(all...).Results {
		if busy := i >= afforded; busy != (r.Code == api.CodeBusy) || busy != (r.RetryAfterMs == api.RetryRoomMillis) || (!busy && r.Code != api.CodeOK) {
			t.Errorf("change %d of %d: %+v", i, afforded, r)
		}
	}
	d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{GroupBatch: 999}})
}
