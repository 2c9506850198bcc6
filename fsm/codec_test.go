package fsm

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// everyCommand has one of each command, with no field at its zero value.
func everyCommand() []command.Command {
	h := command.OpHeader{Session: sessionID("s"), Connection: 1 << 31, Epoch: 3, Number: 1 << 40, AnsweredThrough: 1 << 39, Ordered: true, Predecessor: 300}
	set := api.QueueSettings{MaxMessages: 1 << 50, MaxBytes: 70000, Overflow: 1, FailureLimit: -1, LeaseMs: 5000, DLQMessages: 9, DLQBytes: 1 << 33,
		TTLMs: 1 << 36, ExpiredDead: true, Retry: api.RetryLinear, RetryBaseMs: 70, RetryMaxMs: 71, RetryFactor: 3,
		StarvationGuard: -1, GroupFailure: api.GroupDead, GroupBatch: 17, Exclusive: true, Fair: true,
		DedupMs: 5000, DedupCapacity: 1 << 20, Breaker: true, DispatchRate: 1 << 21, DispatchBurst: 19}
	long := strings.Repeat("é", 40000)
	step := api.ReplayStep{ID: 1 << 40, From: 2, To: 300, Missing: 4}
	return []command.Command{
		&command.Leader{Node: "n1"}, &command.DetachNode{Node: "n2"}, &command.ProcessEnded{Process: command.Process{Node: "n3", Boot: 1 << 63}},
		&command.Open{Session: h.Session, Secret: command.SecretHash{1, 31: 2}, Principal: "p", IdleExpiryMillis: 77},
		&command.Attach{Session: h.Session, Connection: 1, Again: true, Secret: command.SecretHash{9}, Epoch: 4, Node: "n", Resume: true, Tokens: []uint64{1, 200, 1 << 60}, Revision: 7, Principal: "p", Boot: 1 << 63},
		&command.Detach{Session: h.Session, Connection: 2, Epoch: 5, Node: "n", Cause: command.DetachNodeLost},
		&command.End{Session: h.Session, Connection: 3, Epoch: 6},
		&command.Publish{OpHeader: h, Queue: "q", Count: 2, Records: testRecords(2, 300)},
		&command.Settle{OpHeader: h, Items: []api.SettleItem{
			{Incarnation: 1, Place: 2, Token: 3, Action: api.ActionAck},
			{Incarnation: 1 << 40, Place: 1 << 41, Token: 1 << 42, Action: 255, Reason: 255, DelayMs: 7, Error: long},
		}},
		&command.Consume{OpHeader: h, Consumer: 8, Queue: "q", CreditMessages: 9, CreditBytes: 10, Concurrency: 11, NoAck: true, LeaseMillis: 12, Sole: true},
		&command.Cancel{OpHeader: h, Consumer: 13, Return: true},
		&command.SetCredit{OpHeader: h, Consumer: 8, CreditMessages: 9, CreditBytes: 10},
		&command.Credit{Session: h.Session, Connection: 4, Epoch: 14, Consumer: 15, Through: 16},
		&command.QueueCreate{OpHeader: h, Room: command.QueueRoom{Bytes: 1 << 33, Assured: 9}, Escapes: "cap", Queue: "q", Settings: set, IfMissing: true}, &command.QueueUpdate{OpHeader: h, Queue: long, Settings: set},
		&command.QueueDelete{OpHeader: h, Queue: "q", IfEmpty: true, IfUnused: true, OnlyReady: true, Force: true, IfNoneWaiting: true},
		&command.QueuePurge{OpHeader: h, Queue: "q", Taken: true, DedupIDs: true}, &command.QueuePause{OpHeader: h, Queue: "q", Paused: true},
		&command.SetVersion{Version: 1}, &command.Checkpoint{},
		&command.Commit{OpHeader: h, Settles: []api.SettleItem{{Incarnation: 1, Place: 2, Token: 3, Action: api.ActionAck}},
			Replay:    &step,
			Publishes: []command.CommitPublish{{Queue: "a", Count: 1, Records: testRecords(1, 10)}, {Queue: "b", Count: 2, Records: testRecords(2, 300)}}},
		&command.Amend{OpHeader: h, Queue: "q", Action: api.AmendMove, To: "r", AtMillis: 1 << 41, Reset: true,
			Items: []api.AmendItem{{Place: 1, Index: 2, Position: 3}, {Place: 1 << 60, Index: 1 << 61, Position: 1 << 31}}},
		&command.Breaker{OpHeader: h, Queue: "q", Action: api.BreakerClose}, &command.GroupResume{OpHeader: h, Queue: "q", Group: "g"},
		&command.TenantWeight{OpHeader: h, Queue: "q", Tenant: "t", Weight: 9},
		&command.TopicCreate{OpHeader: h, Topic: "t", Settings: api.TopicSettings{DedupMs: 1000, DedupCapacity: 70000}, Durability: api.DurabilityMemory},
		&command.TopicDelete{OpHeader: h, Topic: "t", IfUnused: true},
		&command.ExchangeCreate{OpHeader: h, PolicyOwner: "boss", Name: "x", Exchange: api.Exchange{Type: api.ExchangeTopic, AutoDelete: true, Internal: true, Delayed: true,
			Alternate: "rest", HashHeader: "user", HashProperty: "timestamp", Labels: []api.Label{{Name: "team", Value: "billing"}}}},
		&command.ExchangeRelabel{OpHeader: h, Name: "x", Set: []api.Label{{Name: "sqs.a", Value: "1"}}, Remove: []string{"sqs.b"}},
		&command.ExchangeDelete{OpHeader: h, Name: "x", IfUnused: true},
		&command.Bind{OpHeader: h, Binding: api.Binding{Source: "x", Destination: "y", ToExchange: true, Key: "k", Arguments: []byte("\x01at\x01")}, If: "none"},
		&command.Unbind{OpHeader: h, Binding: api.Binding{Source: "x", Destination: "q", Key: "k", Arguments: []byte("\x01at\x01")}, If: "none"},
		&command.Subscribe{OpHeader: h, Room: command.QueueRoom{Bytes: 1 << 33, Assured: 9}, Escapes: "cap", Topic: "t", Queue: "q", Filter: "a.*", Required: true, Session: true, Settings: set, IfMissing: true, Durability: 255},
		&command.Request{OpHeader: h, Queue: "q", NoRetry: true, Taken: []uint64{3, 1 << 40}, Records: testRecords(1, 9)},
		&command.Reply{OpHeader: h, Incarnation: 1, Place: 2, Token: 1 << 40, Records: testRecords(1, 9)},
		&command.Await{Session: h.Session, Connection: 5, Epoch: 4, Number: 9},
		&command.Unread{Incarnation: 1, Place: 2, Token: 1 << 40, Node: "n1", Client: "c", NoMemory: true},
		&command.AccessSet{Revision: 1 << 40, Document: []byte(`{"users":[]}`), Extras: []byte{1}, Whole: true, KeepRoutes: true, OwnAlternates: []string{"x"}},
		&command.PoliciesDone{Revision: 3},
		&command.Pace{Queue: "q", EveryMillis: 100},
		&command.Brake{Window: 10, AckedMillis: 60_000, EveryMillis: 100, Widened: []uint64{3, 7}},
		&command.Certificates{User: "u", Allowed: true},
		&command.LayoutSet{Revision: 1 << 40, Document: []byte("{}")}, &command.Copy{Layout: []byte("{}"), Access: []byte{1}},
		&command.Take{OpHeader: h, Consumer: 1 << 31, Queue: "q", MaxMessages: 9, MaxBytes: 10, LeaseMillis: 11, QueueLease: true, Door: "http", AttemptID: "try-1"},
		&command.Route{OpHeader: h, Stop: api.StopBusy, Count: 2, Records: testRecords(2, 9)},
		&command.QueueOptions{OpHeader: h, Queue: "q", Change: api.OptionsChange{RemoveLabels: []string{"a", long}, RemoveTarget: true, RemoveRules: 300,
			Set: api.QueueOptions{Labels: []api.Label{{Name: "n", Value: long}, {}}, DeadLetterTarget: "to", Rules: api.QueueRules{
				Owned: true, ExpiresAfterMs: 1 << 40, MaxReady: api.LimitOf(0), MaxReadyBytes: api.LimitOf(2), RefuseWhenFull: true, MaxPriority: api.LimitOf(3),
				DeadLetterRoute: api.DeadLetterRoute{Set: true, Exchange: "x", HasKey: true, Key: "k"}, UniqueReplace: true, DeadLetterTTLMs: 1 << 35, MinAgeMs: 1 << 34}}}},
		&command.QueueChange{OpHeader: h, PolicyOwner: "boss", Queue: "q", Change: api.QueueChange{Settings: set, Named: api.SettingFair, Options: api.OptionsChange{RemoveTarget: true}}},
		&command.QueueTouch{OpHeader: h, Queue: "q"},
		&command.Schedule{OpHeader: h, Action: api.ScheduleSet, Schedule: api.Schedule{Target: "q", Name: long,
			Timing: api.Timing{Cron: "0 3 * * *", Zone: "Europe/Berlin", EveryMs: 1 << 40}, Record: []byte("record"), Paused: true}},
		&command.Keep{OpHeader: h, Room: api.HistorySize{Bytes: 1 << 42, Memory: 1 << 33},
			Settings: api.HistorySettings{Source: "x", Exchange: true, AgeMs: 1 << 35, Max: api.HistorySize{Bytes: 1 << 41, Memory: 300}, Shared: true}},
		&command.Replay{OpHeader: h, Queue: "q", Action: api.ReplayStop, Step: step, Replay: api.Replay{
			Request: api.ReplayRequest{History: "x.history", As: "r", SinceMs: -1, UntilMs: 1 << 41, UntilSubscribed: true, Message: api.MessageID{Group: 1, Index: 2, Position: 3}},
			Range:   api.HistoryRange{Incarnation: 4, After: 5, Last: 6, SinceMs: 7, UntilMs: 8, Missing: 9, CutMs: 10},
			Rate:    11, Partial: true, Awaited: true, ID: 12, State: api.ReplayStopped, Owner: "u", StartedMs: 13, At: 14, Published: 15, Skipped: 16, Missing: 17, Failure: long}},
		&command.ScheduleTick{Ticks: []command.Tick{{ID: 1, Revision: 1 << 40, DueMs: 1 << 41, Missed: 3, SinceMs: -1, NextMs: 1 << 42}, {}}},
	}
}

func entryOf(at command.Clock, commands ...command.Command) []byte {
	b := command.AppendEntryHeader(nil, command.VersionCurrent, at, len(commands))
	for _, c := range commands {
		b = command.Append(b, c)
	}
	return b
}

func TestCommandsKeepEveryField(t *testing.T) {
	all := everyCommand()
	slices.SortFunc(all, func(a, b command.Command) int { return int(a.Kind()) - int(b.Kind()) })
	if len(all) != command.Kinds {
		t.Fatalf("%d commands, %d kinds", len(all), command.Kinds)
	}
	at := command.Clock{WallMillis: 1 << 41, LeaseMillis: 1 << 30, SteadyMillis: 1 << 31}
	h, got, err := command.DecodeEntry(entryOf(at, all...))
	if err != nil || h.Clock != at || h.Version != command.VersionCurrent {
		t.Fatal(h, err)
	}
	for i := range all {
		if all[i].Kind() != command.Kind(i+1) || !reflect.DeepEqual(all[i], got[i]) {
			t.Errorf("kind %d:\n%+v\n%+v", i+1, all[i], got[i])
		}
	}
}

func TestEveryKindHasAHandler(t *testing.T) {
	apart := []command.Kind{command.KindPublish, command.KindSettle, command.KindCommit} // see runCommand
	for k := command.Kind(1); int(k) <= command.Kinds; k++ {
		if (handlers[k] == nil) != slices.Contains(apart, k) || k.String() == "" {
			t.Errorf("kind %d, %q", k, k)
		}
	}
}

// A command that is encoded gets a result, whatever its fields are. It must never stop a
// node.
func TestEveryCommandIsCarriedOut(t *testing.T) {
	for _, c := range everyCommand() {
		if _, err := newState(1).Apply(1, entryOf(command.Clock{}, c)); err != nil {
			t.Errorf("%T: %v", c, err)
		}
	}
}

func TestUndecodableEntriesStopTheNode(t *testing.T) {
	good := entryOf(command.Clock{}, &command.Leader{Node: "n"}, &command.End{})
	change := func(at int, v byte) []byte {
		b := append([]byte(nil), good...)
		b[at] = v
		return b
	}
	for name, c := range map[string]struct {
		entry []byte
		want  error
	}{
		"empty":             {nil, command.ErrEntry},
		"short header":      {good[:20], command.ErrEntry},
		"cut":               {good[:len(good)-1], command.ErrEntry},
		"trailing":          {append(append([]byte(nil), good...), 0), command.ErrEntry},
		"newer format":      {change(0, 2), command.ErrVersion},
		"newer version":     {change(2, byte(command.VersionCurrent)+1), command.ErrVersion},
		"version 0":         {change(2, 0), command.ErrEntry},
		"negative clock":    {change(3, 0xff), command.ErrEntry},
		"clock too large":   {change(11, 0x7f), command.ErrEntry},
		"more claimed":      {change(22, 3), command.ErrEntry},
		"huge claim":        {change(19, 0xff), command.ErrEntry},
		"fewer claimed":     {change(22, 1), command.ErrEntry},
		"unknown kind":      {change(command.EntryHeaderMax+2, 99), command.ErrEntry},
		"not a binary":      {change(command.EntryHeaderMax, 0xc0), command.ErrEntry},
		"raised beyond us":  {entryOf(command.Clock{}, &command.SetVersion{Version: command.VersionCurrent + 1}), command.ErrVersion},
		"field left over":   {append(command.AppendEntryHeader(nil, 1, command.Clock{}, 1), 0xc4, 2, byte(command.KindCheckpoint), 0), command.ErrEntry},
		"index not rising":  {good, ErrBroken},
		"records cut short": {change(len(good)-1, 0xcf), command.ErrEntry},
	} {
		s := newState(1)
		index := uint64(1)
		if name == "index not rising" {
			index = 0
		}
		_, err := s.Apply(index, c.entry)
		if !errors.Is(err, c.want) {
			t.Errorf("%s: %v", name, err)
		}
		if _, again := s.Apply(5, good); again == nil || s.Check() == nil {
			t.Errorf("%s: the state went on", name)
		}
	}
}

func TestNames(t *testing.T) {
	for name, good := range map[string]bool{
		"q": true, "A-z_0.9": true, strings.Repeat("n", 196): true, "a.dlqx": true, ".": true,
		"": false, strings.Repeat("n", 197): false, "$q": false, "q.dlq": false, ".dlq": false, "a b": false, "ä": false, "a/b": false,
	} {
		if fault := nameFault("queue", name); (fault == "") != good {
			t.Errorf("%q: %q", name, fault)
		}
	}
}

func TestErrorsAreCutAtCharacters(t *testing.T) {
	for text, want := range map[string]int{
		strings.Repeat("a", 1024):        1024,
		strings.Repeat("a", 2000):        1024,
		"a" + strings.Repeat("é", 1000):  1023,
		"aa" + strings.Repeat("€", 1000): 1022,
	} {
		if got := cut(text); len(got) != want || !strings.HasPrefix(text, got) {
			t.Errorf("%d bytes, want %d", len(got), want)
		}
	}
}
