package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// newTakeDriver returns a state with these users, and the queues q and r with four messages each.
func newTakeDriver(t *testing.T, users ...access.User) *driver {
	d := newUsersDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionTakes})
	d.setUsers(users...)
	for _, name := range []string{"q", "r"} {
		d.ok(&command.QueueCreate{OpHeader: d.as(access.AdminUser), Queue: name})
		d.ok(&command.Publish{OpHeader: d.as(access.AdminUser), Queue: name, Count: 4, Records: testRecords(4, 4)})
	}
	return d
}

// takeAs takes one message for a user, and returns its ack.
func (d *driver) takeAs(user, queue string, leaseMillis uint32) []api.SettleItem {
	d.t.Helper()
	e := d.ok(&command.Take{OpHeader: d.as(user), Queue: queue, LeaseMillis: leaseMillis}).Effects[0]
	return []api.SettleItem{{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionAck}}
}

func (d *driver) requireNoFailures(queue string) {
	d.t.Helper()
	d.s.Messages(queue, func(m MessageInfo) bool {
		require.Zero(d.t, m.Failures)
		return true
	})
}

func TestTakenLeaseIsSettledOnlyWithTheRightConsume(t *testing.T) {
	d := newTakeDriver(t, access.User{Name: "a", Consume: []string{"q"}}, access.User{Name: "b", Consume: []string{"q"}},
		access.User{Name: "c", Consume: []string{"r"}, Manage: []string{">"}, Publish: []string{">"}})
	leased, ranOut := d.takeAs("a", "q", 60_000), d.takeAs("a", "q", 0)
	for _, ack := range [][]api.SettleItem{leased, ranOut} {
		require.Equal(t, api.CodeDenied, d.code(&command.Settle{OpHeader: d.as("c"), Items: ack}))
		require.Equal(t, api.CodeDenied, d.code(&command.Commit{OpHeader: d.as("c"), Settles: ack}))
		require.Equal(t, api.CodeOK, d.code(&command.Settle{OpHeader: d.as("b"), Items: ack}))
		require.Equal(t, api.CodeDenied, d.code(&command.Settle{OpHeader: d.as("c"), Items: ack}), "also for a lease that has ended")
	}

	e := d.ok(&command.Consume{OpHeader: d.as("a"), Queue: "q", Consumer: 1}).Effects[0]
	ofConsumer := []api.SettleItem{{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionAck}}
	require.Equal(t, api.CauseNotHolder, d.do(&command.Settle{OpHeader: d.as("a"), Items: ofConsumer}).Results[0].Cause)
}

func TestTakesReturnInPiecesWhenTheirUserLosesConsume(t *testing.T) {
	a, b := access.User{Name: "a", Consume: []string{"q", "r"}}, access.User{Name: "b", Consume: []string{"q"}}
	d := newTakeDriver(t, a, b)
	first := d.takeAs("a", "q", 60_000)
	d.takeAs("a", "q", 60_000)
	d.takeAs("a", "r", 60_000)
	d.takeAs("b", "q", 60_000)
	bounds := d.s.Bounds()
	bounds.Due = 1
	d.s.SetBounds(bounds)

	a.Consume = []string{"r"}
	d.setUsers(a, b)
	require.EqualValues(t, 2, d.queue("q").Leased)
	d.s = copyOf(t, d.s)
	d.do()
	require.EqualValues(t, 1, d.queue("q").Leased, "the take of b")
	require.EqualValues(t, 3, d.queue("q").Ready)
	require.EqualValues(t, 1, d.queue("r").Leased)
	d.requireNoFailures("q")
	require.Equal(t, api.CauseRequeued, d.do(&command.Settle{OpHeader: d.as("b"), Items: first}).Results[0].Cause)
}

func TestTakesOfAShardFollowTheUsersOfMain(t *testing.T) {
	d := newTakeDriver(t, access.User{Name: "a", Consume: []string{"q"}})
	d.takeAs("a", "q", 60_000)
	rules, err := access.Compile(2, access.Document{}.Encode())
	require.NoError(t, err)
	main := EmptyCatalog()
	main.Access = Access{Rules: rules, Revoked: 2}
	d.ok(main.CopyFor(0, 1))
	require.Zero(t, d.queue("q").Leased)
}

func TestTakesReturnInANewCluster(t *testing.T) {
	d := newTakeDriver(t, access.User{Name: "a", Consume: []string{"q"}})
	ack := d.takeAs("a", "q", 60_000)
	d.s = copyOf(t, d.s)
	require.NoError(t, d.s.StartNewCluster(d.s.Index(), 1_800_000_000_000))
	require.EqualValues(t, 4, d.queue("q").Ready)
	d.requireNoFailures("q")
	require.Equal(t, api.CodeLeaseLost, d.code(&command.Settle{OpHeader: d.as("a"), Items: ack}))
}

func TestTakesAreListedBetweenConsumersButNotCounted(t *testing.T) {
	d := newTakeDriver(t, access.User{Name: "a", Consume: []string{"q"}})
	for range 2 {
		d.takeAs("a", "q", 60_000)
		d.ok(&command.Consume{OpHeader: d.as("a"), Queue: "q", Consumer: 1, CreditMessages: 1})
	}
	for _, queue := range []string{"q", ""} {
		var takers []string
		for after, more := uint64(0), true; more; {
			var page []Holder
			page, more, _ = d.s.Consumers(queue, after, 1)
			after, takers = page[0].Serial, append(takers, page[0].Taker.User)
		}
		require.Equal(t, []string{"a", "", "a", ""}, takers)
	}
	counts, _ := d.s.QueueCounts(d.queue("q").Incarnation)
	require.Equal(t, 2, counts.Consumers)
	require.EqualValues(t, 1, counts.OldestToken)
	require.Equal(t, 2, d.s.Sessions().Consumers)
}

func TestAckAfterANackRemovesOnlyAMessageTakenThroughSQS(t *testing.T) {
	for _, x := range []struct {
		door    string
		version command.Version
		want    api.Code
	}{{"sqs", 8, api.CodeOK}, {"sqs", 7, api.CodeLeaseLost}, {"http", 8, api.CodeLeaseLost}, {"amqp", 8, api.CodeLeaseLost}, {"", 8, api.CodeLeaseLost}} {
		d := newUsersDriver(t)
		d.ok(&command.SetVersion{Version: x.version})
		d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 1, Records: testRecords(1, 4)})
		ack := d.takeThrough(x.door, "q", 1, api.ActionAck)
		nack := ack[0]
		nack.Action, nack.Reason = api.ActionNack, api.ReasonMessage
		d.ok(&command.Settle{OpHeader: d.as(""), Items: []api.SettleItem{nack}})
		require.Equal(t, x.want, d.code(&command.Settle{OpHeader: d.as(""), Items: ack}), "%+v", x)
		require.Equal(t, x.want == api.CodeOK, d.queue("q").Bytes == 0, "%+v", x)
	}
}

func TestTakenMessageThatFailsWithoutEndLetsOthersPass(t *testing.T) {
	for _, x := range []struct {
		door     string
		version  command.Version
		settings api.QueueSettings
		next     uint64
	}{
		{"sqs", 4, api.QueueSettings{FailureLimit: api.FailureLimitUnlimited}, 2},
		{"amqp", 4, api.QueueSettings{FailureLimit: api.FailureLimitUnlimited}, 1},
		{"", 4, api.QueueSettings{FailureLimit: api.FailureLimitUnlimited}, 1},
		{"sqs", 3, api.QueueSettings{FailureLimit: api.FailureLimitUnlimited}, 1},
		{"sqs", 4, api.QueueSettings{FailureLimit: api.FailureLimitUnlimited, Exclusive: true}, 1},
		{"sqs", 4, api.QueueSettings{FailureLimit: 20}, 1},
	} {
		d := newUsersDriver(t)
		d.ok(&command.SetVersion{Version: x.version})
		x.settings.Retry = api.RetryImmediate
		d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q", Settings: x.settings})
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 2, Records: testRecords(2, 4)})
		for range endlessFailures {
			nack := d.takeThrough(x.door, "q", 1, api.ActionNack)
			require.EqualValues(t, 1, nack[0].Place)
			nack[0].Reason = api.ReasonMessage
			d.ok(&command.Settle{OpHeader: d.as(""), Items: nack})
		}
		require.Equal(t, x.next, d.takeFrom("q", 1, api.ActionAck)[0].Place, "%+v", x)
	}
}

func TestMessageThatFailsWithoutEndGoesToTheBackOfAQuorumQueue(t *testing.T) {
	unlimited := api.QueueSettings{FailureLimit: api.FailureLimitUnlimited}
	for _, x := range []struct {
		queueType string
		version   command.Version
		settings  api.QueueSettings
		kind      record.Message
		next      uint64
	}{
		{"quorum", 5, unlimited, record.Message{}, 2},
		{"quorum", 5, unlimited, record.Message{Priority: new(uint8(9))}, 2},
		{"quorum", 5, unlimited, record.Message{GroupKey: "g"}, 1},
		{"quorum", 4, unlimited, record.Message{}, 1},
		{"classic", 5, unlimited, record.Message{}, 1},
		{"quorum", 5, api.QueueSettings{FailureLimit: api.FailureLimitUnlimited, Exclusive: true}, record.Message{}, 1},
		{"quorum", 5, api.QueueSettings{FailureLimit: 21}, record.Message{}, 1},
	} {
		d := newUsersDriver(t)
		d.ok(&command.SetVersion{Version: x.version})
		x.settings.Retry = api.RetryImmediate
		labels := []api.Label{{Name: "amqp.declaration", Value: `{"x-queue-type":"` + x.queueType + `"}`}}
		d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q", Settings: x.settings, Options: api.QueueOptions{Labels: labels}})
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 2, Records: recordsOfKind(2, 4, x.kind)})
		for range endlessFailures {
			nack := d.takeThrough("amqp", "q", 1, api.ActionNack)
			require.EqualValues(t, 1, nack[0].Place)
			nack[0].Reason = api.ReasonMessage
			d.ok(&command.Settle{OpHeader: d.as(""), Items: nack})
		}
		require.Equal(t, x.next, d.takeFrom("q", 1, api.ActionAck)[0].Place, "%+v", x)
	}
}

// A node that learns of version 10 between two sends of an operation adds the attempt ID only to the second.
func TestTakeThatIsSentAgainMayGainItsAttemptID(t *testing.T) {
	d := newTakeDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionRepeatedTakes})
	x := &command.Take{OpHeader: d.as(access.AdminUser), Queue: "q", QueueLease: true, Door: "sqs"}
	token := d.ok(x).Effects[0].Token
	x.AttemptID = "x"
	require.Equal(t, token, d.ok(x).Effects[0].Token)
}

func TestAttemptIDCountsAsMemoryUntilItsTakeChanges(t *testing.T) {
	d := newTakeDriver(t)
	d.ok(&command.SetVersion{Version: command.VersionRepeatedTakes})
	e := d.ok(&command.Take{OpHeader: d.as(access.AdminUser), Queue: "q", QueueLease: true, AttemptID: "x"}).Effects[0]
	before := d.s.HistoryMemory()
	extend := api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionExtend}
	d.ok(&command.Settle{OpHeader: d.as(access.AdminUser), Items: []api.SettleItem{extend}})
	require.EqualValues(t, attemptIDBytes, before-d.s.HistoryMemory())
}

// The node of a repeat has reserved memory only for the bytes that it asks for.
func TestARepeatedTakeGetsOnlyTheBytesThatItAsksFor(t *testing.T) {
	d := newBrakeDriver(t, 10, "q")
	take := func(bytes uint32) (delivered int) {
		for _, e := range d.step(0, &command.Take{OpHeader: d.op(), Queue: "q", MaxMessages: 5, MaxBytes: bytes, QueueLease: true, AttemptID: "x"}).Effects {
			if e.Kind == EffectDeliver {
				delivered++
			}
		}
		return delivered
	}
	require.Equal(t, 5, take(0))
	require.Equal(t, 1, take(1), "the first message may have any size")
	require.Equal(t, 5, take(0))
	require.EqualValues(t, 5, d.queue("q").Leased)
}
