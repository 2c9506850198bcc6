package fsm

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
)

const (
	keptHour  = 3_600_000
	keptStart = 1_800_000_000_000 // the wall clock at which the tests of histories begin
)

var ample = api.HistorySize{Bytes: 1 << 40, Memory: 1 << 30}

// newKeepDriver returns a driver at the newest version, with the queue q.
func newKeepDriver(t testing.TB) *driver {
	d := newDriver(t)
	d.ahead = keptStart
	d.ok(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	return d
}

// keepOf returns a Keep for an hour with ample limits. A source that begins with "amq." or "x" is an exchange.
func keepOf(h command.OpHeader, source string) *command.Keep {
	isExchange := strings.HasPrefix(source, "amq.") || strings.HasPrefix(source, "x")
	return &command.Keep{OpHeader: h, Room: api.HistorySize{Bytes: math.MaxInt64, Memory: math.MaxInt64},
		Settings: api.HistorySettings{Source: source, Exchange: isExchange, AgeMs: keptHour, Max: ample}}
}

func (d *driver) kept(source string) *api.HistoryInfo {
	d.t.Helper()
	return d.queue(source + api.HistorySuffix).History
}

// readKept returns the reader of a history, and all its messages.
func (d *driver) readKept(source string) (History, []KeptMessage) {
	d.t.Helper()
	h, ok := d.s.History(source + api.HistorySuffix)
	require.True(d.t, ok)
	all, _ := h.Read(make([]KeptMessage, 0, d.kept(source).Messages), 0, h.Last(), math.MaxInt)
	return h, all
}

func (d *driver) deleteKept(source string, m KeptMessage) {
	d.t.Helper()
	d.ok(&command.Amend{OpHeader: d.op(), Queue: source + api.HistorySuffix, Action: api.AmendDelete,
		Items: []api.AmendItem{{Place: m.Place, Index: m.ID.Index, Position: m.ID.Position}}})
}

func (d *driver) routeOne(m record.Message, exchange string, keys ...string) *command.Route {
	return &command.Route{OpHeader: d.op(), Count: 1, Records: routedMessage(d.t, m, exchange, keys...)}
}

// restored continues with the state of a snapshot. Two calls in a row use both formats.
func (d *driver) restored() {
	d.t.Helper()
	d.do()
	back := copyOf(d.t, d.s)
	require.Equal(d.t, d.s.Hash(), back.Hash())
	d.s = back
}

// withHistories returns a driver whose snapshot has every kind of item of histories and replays.
func withHistories(t testing.TB) *driver {
	d := newKeepDriver(t)
	d.ok(keepOf(d.op(), "amq.direct"))
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	d.ok(&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "s", Filter: ">"})
	d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.direct", Destination: "q", Key: "a"}})
	for range 3 {
		d.ok(d.routeOne(record.Message{Body: []byte("an order of ours"), GroupKey: "g"}, "amq.direct", "a", "b"))
		d.ahead -= 10_000
	}
	_, all := d.readKept("amq.direct")
	d.deleteKept("amq.direct", all[1])
	d.ok(replayOf(d.op(), "q", api.ReplayStart, 0))
	return d
}

func TestHistoriesAndReplaysNeedVersion11(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.SetVersion{Version: api.VersionHistories - 1})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.refused(keepOf(d.op(), "q"), needsHistories)
	d.refused(replayOf(d.op(), "q", api.ReplayStart, 0), needsHistories)
	d.refused(d.step("q", api.ReplayStep{ID: 1, To: 1}, 1), noSuchReplay)
	d.ok(&command.SetVersion{Version: api.VersionHistories})
	d.ok(keepOf(d.op(), "q"))
}

func TestKeepNamesWhyASourceCannotHaveAHistory(t *testing.T) {
	d := newKeepDriver(t)
	long := strings.Repeat("n", api.MaxHistorySourceBytes)
	for _, name := range []string{"a", "a.history", "b", long, long + "n"} {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: name})
	}
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "b.history"})
	d.ok(keepOf(d.op(), "q"))
	d.ok(keepOf(d.op(), long))
	for source, text := range map[string]string{
		"a": "has the name a.history", "b": "has the name b.history", "q.history": "this is a history", "q.dlq": ".dlq",
		"none": "no queue or topic none", "x": "no exchange x", long + "n": "at most 188 bytes",
	} {
		require.Contains(t, d.do(keepOf(d.op(), source)).Results[0].Detail, text)
	}
	all, _ := d.s.Histories("", "", 10)
	require.Len(t, all, 2)
}

func TestAHistoryIsOnlyRead(t *testing.T) {
	const name = "q.history"
	d := newKeepDriver(t)
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	d.ok(keepOf(d.op(), "q"))
	d.publish("q", 1)
	_, all := d.readKept("q")
	one, before := testRecords(1, 4), d.queue(name)
	items := []api.AmendItem{{Place: 1, Index: all[0].ID.Index, Position: all[0].ID.Position}}
	request := recordsOfKind(1, 4, record.Message{DeadlineMillis: keptStart + 1000})
	for _, c := range []command.Command{
		&command.Consume{OpHeader: d.op(), Queue: name, Consumer: 1},
		&command.Take{OpHeader: d.op(), Queue: name, Consumer: 1, MaxMessages: 1, Door: "http"},
		&command.Publish{OpHeader: d.op(), Queue: name, Count: 1, Records: one},
		&command.Commit{OpHeader: d.op(), Publishes: []command.CommitPublish{{Queue: name, Count: 1, Records: one}}},
		&command.Request{OpHeader: d.op(), Queue: name, Polled: true, Records: request},
		&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.fanout", Destination: name}},
		&command.Amend{OpHeader: d.op(), Queue: name, Action: api.AmendMove, To: "q", Items: items},
		&command.Amend{OpHeader: d.op(), Queue: "q", Action: api.AmendMove, To: name, Items: items},
		&command.Amend{OpHeader: d.op(), Queue: name, Action: api.AmendRequeue, Items: items},
		&command.Amend{OpHeader: d.op(), Queue: name, Action: api.AmendSchedule, AtMillis: keptStart + 1000, Items: items},
		&command.Amend{OpHeader: d.op(), Queue: name, Action: api.AmendEdit, Items: items, Record: scheduleOf(t, "", "", record.Message{}).Record},
		&command.QueueUpdate{OpHeader: d.op(), Queue: name, Settings: api.QueueSettings{MaxMessages: 1}},
		&command.QueueChange{OpHeader: d.op(), Queue: name, Change: api.QueueChange{Settings: api.QueueSettings{Fair: true}, Named: api.SettingFair}},
		&command.QueueOptions{OpHeader: d.op(), Queue: name, Change: api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{ExpiresAfterMs: 1000}}}},
		&command.QueueOptions{OpHeader: d.op(), Queue: "q", Change: api.OptionsChange{Set: api.QueueOptions{DeadLetterTarget: name}}},
		&command.QueuePause{OpHeader: d.op(), Queue: name, Paused: true},
		&command.TenantWeight{OpHeader: d.op(), Queue: name, Tenant: "t", Weight: 2},
		replayOf(d.op(), name, api.ReplayStart, 0),
	} {
		r := d.do(c).Results[0]
		require.Equal(t, onlyRead.Code, r.Code, "%+v: %s", c, r.Detail)
		require.Contains(t, r.Detail, onlyRead.Detail, "%+v", c)
	}
	for _, c := range []command.Command{
		&command.QueueCreate{OpHeader: d.op(), Queue: name},
		&command.TopicCreate{OpHeader: d.op(), Topic: name},
		&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: name, Filter: ">"},
	} {
		require.Equal(t, api.CodeConflict, d.code(c), "%T", c)
	}
	require.Equal(t, api.CodeNotFound, d.act("", api.ScheduleCreate, scheduleOf(t, name, "often", record.Message{})))
	require.Equal(t, api.CodeUnroutable, d.code(d.routeOne(record.Message{}, "", name)))
	d.do(&command.Breaker{OpHeader: d.op(), Queue: name, Action: api.BreakerOpen}, &command.QueueTouch{OpHeader: d.op(), Queue: name},
		&command.GroupResume{OpHeader: d.op(), Queue: name, Group: "g"}, &command.Pace{Queue: name, EveryMillis: 100})
	d.restored()
	require.Equal(t, before, d.queue(name))
}

// A feed may name a queue that is missing, and a history may get that name later.
func TestOlderFeedsPutNothingIntoAHistory(t *testing.T) {
	const name = "q.history"
	d := newKeepDriver(t)
	d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: "x", Exchange: api.Exchange{Type: api.ExchangeFanout}})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: name})
	d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "x", Destination: name}})
	d.ok(&command.Schedule{OpHeader: d.op(), Action: api.ScheduleCreate, Schedule: scheduleOf(t, name, "often", record.Message{})})
	d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "x", Destination: name, Key: snstopic.Key("x", name),
		Arguments: table.Append(nil, snstopic.Revision, table.Int(1))}})
	a := d.do(&command.QueueDelete{OpHeader: d.op(), Queue: name}, keepOf(d.op(), "q"), d.routeOne(record.Message{}, "x", ""))
	require.Equal(t, api.CodeOK, a.Results[1].Code)
	require.Equal(t, api.CodeUnroutable, a.Results[2].Code)
	d.restored()
	require.Equal(t, api.CodeUnroutable, d.code(d.routeOne(record.Message{}, "x", "")))
	require.Zero(t, d.kept("q").Kept)
}

func TestAHistoryIsNoBacklog(t *testing.T) {
	d := newKeepDriver(t)
	id := d.ok(keepOf(d.op(), "q")).Results[0].Value
	d.publish("q", 100)
	d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"})
	d.publish("q", 1)
	require.EqualValues(t, 101, d.kept("q").Messages)
	require.Zero(t, d.queue("q.history").Ready)

	always := func(Backlog) api.Cause { return api.CauseBytes }
	size := func(q *queue) Backlog { return d.s.Backlog(q.id) }
	source, _ := d.s.QueueID("q")
	require.Zero(t, d.s.largestHeld([]uint64{id}, always, size))
	require.Equal(t, d.s.largestHeld([]uint64{source}, always, size), d.s.largestHeld([]uint64{id, source}, always, size))

	queues, _ := d.s.Queues("", "", 10)
	summaries, _ := d.s.Summaries("", "", 10)
	loads, _ := d.s.QueueLoads(nil, 0, 10)
	require.Equal(t, []int{2, 1, 1}, []int{len(queues), len(summaries), len(loads)}, "only q, and its dead-letter queue")
	_, offered := d.s.Offer(id, d.lease, 10)
	require.False(t, offered)
}

func TestNoJumpOfTheWallClockEndsAKeptMessageEarly(t *testing.T) {
	const apart = 10_000
	for name, jumps := range map[string][]int64{
		"ahead":           {0, 100 * keptHour, 0},
		"back":            {0, -100 * keptHour, 0},
		"there and back":  {0, 2 * keptHour, -2 * keptHour, -2 * keptHour, 2 * keptHour},
		"drifts":          {0, 999, -999, -999, 600, 600, 600, -4000},
		"more than noted": slices.Repeat([]int64{2 * keptHour, -keptHour, -2 * keptHour}, keptClocksMax),
	} {
		t.Run(name, func(t *testing.T) {
			d := newKeepDriver(t)
			d.ok(keepOf(d.op(), "q"))
			for _, jump := range jumps {
				d.lease, d.ahead = d.lease+apart, d.ahead+jump
				d.publish("q", 1)
			}
			d.ahead += 1000 * keptHour
			d.restored()
			for i := range jumps {
				d.lease = int64(i+1)*apart + keptHour - 1
				d.do()
				require.LessOrEqual(t, d.kept("q").Expired, uint64(i))
				if len(jumps) <= keptClocksMax {
					d.lease += 3 * clockSlack
					d.do()
					require.EqualValues(t, i+1, d.kept("q").Expired)
				}
			}
			d.lease += 100 * keptHour
			d.do()
			require.EqualValues(t, len(jumps), d.kept("q").Expired)
			require.Zero(t, d.kept("q").Cut)
		})
	}
}

func TestAnEntryEndsALimitedNumberOfKeptMessages(t *testing.T) {
	for name, change := range map[string]func(*driver, *api.HistorySettings){
		"age":  func(d *driver, _ *api.HistorySettings) { d.lease += 2 * keptHour },
		"size": func(_ *driver, h *api.HistorySettings) { h.Max.Memory = 1 },
	} {
		d := newKeepDriver(t)
		d.s.bounds.Due = 10
		d.ok(keepOf(d.op(), "q"))
		d.publish("q", 35)
		d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"})
		c := keepOf(d.op(), "q")
		change(d, &c.Settings)
		d.ok(c)
		for _, left := range []uint64{25, 15, 5} {
			require.Equal(t, left, d.kept("q").Messages, name)
			at, _ := d.s.NextDeadline()
			require.True(t, at.SteadyMillis > 0 && at.SteadyMillis <= d.s.clock.SteadyMillis, "%s: the next entry is due at %+v", name, at)
			d.restored()
		}
		require.Zero(t, d.kept("q").Messages+d.s.Bodies().Len(), name)
	}
}

func TestAFullHistoryKeepsUpWithAnyRate(t *testing.T) {
	d := newKeepDriver(t)
	d.s.bounds.Due = 1
	c := keepOf(d.op(), "q")
	c.Settings.Max.Memory = 10 * api.KeptMemoryBytes
	d.ok(c)
	d.publish("q", 2*api.MaxItems)
	require.EqualValues(t, 10, d.kept("q").Messages)
	require.EqualValues(t, 2*api.MaxItems-10, d.kept("q").Cut)
}

func TestAKeptMessageCountsOnlyItsOwnGroupAndTenant(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(keepOf(d.op(), "q"))
	var records []byte
	for _, m := range []record.Message{{GroupKey: "group", Tenant: "us"}, {Tenant: "they"}, {TTLMillis: 1000}} {
		records = append(records, recordsOfKind(1, 100, m)...)
	}
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 3, Records: records})
	require.EqualValues(t, 3*api.KeptMemoryBytes+2*attributeBytes+len("group"+"us"+"they"), d.kept("q").Size.Memory)
}

func TestAKeptGroupCountsInFullBesideAShortBody(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(keepOf(d.op(), "q"))
	group := strings.Repeat("g", 36)
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: recordsOfKind(1, 5, record.Message{GroupKey: group})})
	d.restored()
	require.EqualValues(t, api.KeptMemoryBytes+attributeBytes+len(group), d.kept("q").Size.Memory)
}

func TestHistoriesOfExchangesCountAsTheFanOutOfAnEntry(t *testing.T) {
	const histories = 5
	d := newKeepDriver(t)
	d.s.bounds.FanOut = 2 * histories
	for i := range histories {
		name := fmt.Sprint("x", i)
		d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: name})
		d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.fanout", Destination: name, ToExchange: true}})
		d.ok(keepOf(d.op(), name))
	}
	var m record.Message
	a := d.do(d.routeOne(m, "amq.fanout", ""), d.routeOne(m, "amq.fanout", ""), d.routeOne(m, "amq.fanout", ""))
	require.Equal(t, api.CodeUnroutable, a.Results[1].Code)
	require.Equal(t, api.CauseEntry, a.Results[2].Cause)
	require.EqualValues(t, 2, d.kept("x0").Messages)
}

func TestAHistoryKeepsNeitherAReplayNorALetterThatReturns(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(keepOf(d.op(), "q"))
	d.ok(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: recordsOfKind(1, 4, record.Message{ReplayOf: "1-2-3"})})
	require.Zero(t, d.kept("q").Kept)

	d.ok(keepOf(d.op(), "amq.fanout"))
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "wait", Options: api.QueueOptions{Rules: api.QueueRules{
		DeadLetterRoute: api.DeadLetterRoute{Set: true, Exchange: "amq.fanout"}}}})
	d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "amq.fanout", Destination: "q"}})
	for _, diedIn := range []string{"other", "q"} {
		d.publish("wait", 1)
		d.ok(&command.Settle{OpHeader: d.op(), Items: d.takeFrom("wait", 1, api.ActionReject)})
		r := d.s.RoutedLetters(d.queue("wait").Incarnation, 0, 1)
		death := table.Append(nil, "queue", table.Text(diedIn))
		p := table.Properties{Headers: table.Append(nil, "x-death", table.Array(table.Nested(death)))}
		letter := record.Message{Envelope: &record.Envelope{Keys: []string{""}, Properties: p.AppendTo(nil)}}
		d.ok(&command.Commit{OpHeader: d.op(), Settles: []api.SettleItem{r.Settle(&r.Letters[0])},
			Publishes: []command.CommitPublish{{Count: 1, Records: addressed(t, letter, routed.Address{Exchange: "amq.fanout", Keys: []string{""}, DeadLetter: true})}}})
		require.EqualValues(t, 1, d.kept("q").Kept, diedIn)
		require.EqualValues(t, 1, d.kept("amq.fanout").Kept, diedIn)
	}
	require.EqualValues(t, 3, d.queue("q").Ready)
}

func TestTheEndOfItsCopyInAHistoryAnswersNoRequest(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(keepOf(d.op(), "q"))
	request := func() {
		d.ok(&command.Request{OpHeader: d.as(""), Queue: "q", Polled: true, Records: recordsOfKind(1, 4, record.Message{DeadlineMillis: keptStart + 1000})})
	}
	request()
	require.Empty(t, d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q.history"}).Effects)
	request()
	require.Empty(t, d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: "q.history"}).Effects)
	require.Len(t, d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"}).Effects, 2)
}

func TestAHistoryStopsWhileItsOwnerLacksARight(t *testing.T) {
	d := newKeepDriver(t)
	root, only := access.User{Name: "root", Admin: true}, []string{"q"}
	d.setUsers(root, access.User{Name: "u", Manage: only, Consume: only})
	d.ok(keepOf(d.as("u"), "q"))
	publish := func() {
		d.lease += 10
		d.ok(&command.Publish{OpHeader: d.as("root"), Queue: "q", Count: 1, Records: testRecords(1, 4)})
	}
	publish()
	for _, u := range []access.User{{Name: "u", Manage: only}, {Name: "u", Consume: only}, {Name: "other"}} {
		d.setUsers(root, u)
		publish()
		d.restored()
		require.True(t, d.kept("q").Stopped)
		require.Contains(t, d.s.StoppedFeeds(), "q.history (owner u)")
	}
	d.ok(keepOf(d.as("root"), "q"))
	publish()
	h, all := d.readKept("q")
	require.Equal(t, []uint64{1, 5}, []uint64{all[0].Place, all[1].Place})
	in, _ := h.Range(&api.ReplayRequest{}, 0)
	require.EqualValues(t, 3, in.Missing)
}

func TestAPinnedSnapshotKeepsItsHistories(t *testing.T) {
	for name, change := range map[string]func(*driver){
		"keep":    func(d *driver) { d.ok(d.routeOne(record.Message{}, "amq.direct", "a", "c")) },
		"purge":   func(d *driver) { d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "amq.direct.history"}) },
		"delete":  func(d *driver) { d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: "amq.direct.history"}) },
		"age":     func(d *driver) { d.lease += 2 * keptHour },
		"advance": func(d *driver) { d.ok(d.step("q", api.ReplayStep{ID: d.queue("q").Replay.ID, To: 1}, 1)) },
	} {
		d := withHistories(t)
		want, pinned := snapshotOf(t, d.s), d.s.Snapshot()
		change(d)
		d.do()
		var got bytes.Buffer
		_, err := pinned.WriteTo(&got)
		require.NoError(t, err)
		require.Equal(t, want, got.Bytes(), name)
	}
}

func TestALongHistoryComesBackFromIndexFiles(t *testing.T) {
	x := &indexed{driver: newKeepDriver(t)}
	x.ok(keepOf(x.op(), "q"))
	x.publish("q", 20_000)
	x.ok(&command.QueuePurge{OpHeader: x.op(), Queue: "q"})
	x.rounds(10)
	first := x.snapshot()
	require.NotEmpty(t, x.index.Files)
	for i := range 3 {
		_, all := x.readKept("q")
		x.deleteKept("q", all[5000*i])
		x.publishKind(100, record.Message{GroupKey: "g"})
		require.Less(t, x.snapshot(), first/5)
		want := x.kept("q")
		x.restart()
		require.Equal(t, want, x.kept("q"))
	}
}

// The checksums are correct, so that the damage reaches the readers of the items.
func TestNoDamagedSnapshotOfHistoriesPanics(t *testing.T) {
	whole := snapshotOf(t, withHistories(t).s)
	for i := range whole {
		for _, v := range []byte{0, whole[i] + 1, whole[i] - 1, 0x7f, 0xc0} {
			bad := bytes.Clone(whole)
			bad[i] = v
			s, err := restoreState(bytes.NewReader(fixSums(bad)), nil)
			if err != nil {
				continue
			}
			all, _ := s.Histories("", "", 10)
			for _, info := range all {
				h, _ := s.History(info.Name)
				in, _ := h.Range(&api.ReplayRequest{SinceMs: keptStart - 5000, UntilMs: keptStart + 1}, keptStart)
				h.Read(make([]KeptMessage, 0, 10), in.After, in.Last, math.MaxInt)
			}
			_, err = s.Apply(s.Index()+1, entryOf(command.Clock{SteadyMillis: 2 * keptHour}))
			if err == nil {
				require.NoError(t, s.Check(), "byte %d is %d", i, v)
			}
		}
	}
}

func TestAHistoryIsInTheShardOfItsSourceAndOnDisk(t *testing.T) {
	d := newShardDriver(t, groupBilling)
	d.takeLayout(owning(t, 1, assigned("q", groupBilling)))
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	require.Equal(t, api.CauseHistoryShard, d.do(keepOf(d.as(""), "q")).Results[0].Cause)
	require.Equal(t, api.CauseOtherShard, d.do(keepOf(d.as(""), "elsewhere")).Results[0].Cause)

	d = newShardDriver(t, groupMemory)
	d.takeLayout(owning(t, 1, assigned("m.>", groupMemory)))
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "m.q", Durability: api.DurabilityMemory})
	require.Contains(t, d.do(keepOf(d.as(""), "m.q")).Results[0].Detail, "kept in memory")
}

func TestASplitKeepsAHistoryWithItsSource(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "target"})
	d.ok(keepOf(d.op(), "q"))
	d.publishKind(3, record.Message{ReplyTo: "target"})
	d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"})
	d.ok(replayOf(d.op(), "target", api.ReplayStart, 0))
	require.NoError(t, d.s.PrepareSplit())
	var ties []Tie
	require.NoError(t, d.s.Ties(func(tie Tie) { ties = append(ties, tie) }))
	require.Equal(t, []Tie{{"q.history", "is the history of", "q"}}, ties)

	l := owning(t, 1, assigned("q", groupBilling), assigned("q.history", groupBilling), assigned("target", groupHere))
	for group, want := range map[uint32][3]int{groupBilling: {1, 3, 0}, groupHere: {0, 0, 1}} {
		part := copyOf(t, d.s)
		require.NoError(t, part.KeepShard(l, group))
		part = copyOf(t, part)
		require.Equal(t, d.s.HashOf(func(name string) bool { return l.Owner(name) == group }), part.HashOf(func(string) bool { return true }))
		require.NoError(t, part.StartNewCluster(0, keptStart))
		histories, _ := part.Histories("", "", 10)
		require.Equal(t, want, [3]int{len(histories), int(part.Bodies().Len()), len(part.RunningReplays())})
	}
}
