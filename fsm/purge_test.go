package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

func (d *driver) purge(queue string, taken bool) Result {
	d.t.Helper()
	r := d.ok(&command.QueuePurge{OpHeader: d.as(""), Queue: queue, Taken: taken}).Results[0]
	require.NoError(d.t, copyOf(d.t, d.s).Check())
	return r
}

// takeFrom takes messages, and returns an item for each with this action.
func (d *driver) takeFrom(queue string, n uint32, action api.Action) []api.SettleItem {
	d.t.Helper()
	return d.takeThrough("", queue, n, action)
}

func (d *driver) takeThrough(door, queue string, n uint32, action api.Action) (items []api.SettleItem) {
	d.t.Helper()
	for _, e := range d.ok(&command.Take{OpHeader: d.as(""), Queue: queue, MaxMessages: n, QueueLease: true, Door: door}).Effects {
		if e.Token != 0 {
			items = append(items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: action})
		}
	}
	require.Len(d.t, items, int(n))
	return items
}

func TestPurgeRemovesTakenMessagesOnlyWithItsFlag(t *testing.T) {
	require.Equal(t, api.CodeUnsupported, func() api.Code {
		d := newUsersDriver(t)
		return d.code(&command.QueuePurge{OpHeader: d.as(""), Queue: "q", Taken: true})
	}())

	d := newOptionsDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q", Settings: api.QueueSettings{FailureLimit: 1}})
	d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 6, Records: testRecords(6, 10)})
	d.ok(&command.Consume{OpHeader: d.as(""), Queue: "q", CreditMessages: 1})
	d.ok(&command.Settle{OpHeader: d.as(""), Items: d.takeFrom("q", 1, api.ActionReject)})
	acks := d.takeFrom("q", 2, api.ActionAck)
	d.takeFrom("q.dlq", 1, api.ActionAck)

	require.EqualValues(t, 2, d.purge("q", false).Value)
	require.EqualValues(t, 2, d.purge("q", true).Value)
	require.EqualValues(t, 1, d.purge("q.dlq", true).Value)
	q := d.queue("q")
	require.Equal(t, []uint64{0, 1, 4, 1}, []uint64{q.Ready, q.Leased, q.Purged, q.Dead}, "the consumer keeps its message")
	require.EqualValues(t, 1, d.s.Bodies().Len())
	require.Equal(t, api.CodeLeaseLost, d.code(&command.Settle{OpHeader: d.as(""), Items: acks}))
}

func TestPurgeEndsTakenLeasesWithinTheBudgetOfAnEntry(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q"})
	d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 7, Records: testRecords(7, 10)})
	for range 3 {
		d.takeFrom("q", 2, api.ActionAck)
	}
	d.s.bounds.Due = 5
	first, second := d.purge("q", true), d.purge("q", true)
	require.Equal(t, []any{uint64(5), api.CauseEntry}, []any{first.Value, first.Cause})
	require.Equal(t, []any{uint64(2), api.CauseNone}, []any{second.Value, second.Cause})
	require.Zero(t, d.s.MessageMemory())
}

func TestPurgeOfTakenMessagesEndsAFailedGroup(t *testing.T) {
	for _, policy := range []api.GroupFailure{api.GroupPark, api.GroupDead} {
		d := newOptionsDriver(t)
		group := recordsOfKind(3, 10, record.Message{GroupKey: "g"})
		d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "q", Settings: api.QueueSettings{GroupFailure: policy, GroupBatch: 3}})
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 3, Records: group})
		d.ok(&command.Settle{OpHeader: d.as(""), Items: d.takeFrom("q", 3, api.ActionReject)[:1]})

		require.EqualValues(t, 2, d.purge("q", true).Value)
		require.EqualValues(t, 1, d.queue("q.dlq").Ready, "a purged message must not follow the head of its group")
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 3, Records: group})
		d.takeFrom("q", 3, api.ActionAck)
	}
}

func TestPurgeRemovesDeduplicationIDsOnlyWithItsFlag(t *testing.T) {
	d := newTakeDriver(t, access.User{Name: "a", Admin: true})
	purge := func(ids bool) api.Code {
		return d.code(&command.QueuePurge{OpHeader: d.as("a"), Queue: "once", Taken: !ids, DedupIDs: ids})
	}
	d.ok(&command.QueueCreate{OpHeader: d.as("a"), Queue: "once", Settings: api.QueueSettings{DedupMs: 60_000, DedupCapacity: 1}})
	d.ok(&command.Publish{OpHeader: d.as("a"), Queue: "once", Count: 1, Records: recordsOfKind(1, 10, record.Message{DedupID: "x"})})
	require.Equal(t, api.CodeUnsupported, purge(true))
	d.ok(&command.SetVersion{Version: command.VersionPurgeIDs})
	require.Equal(t, api.CodeOK, purge(false))
	require.EqualValues(t, 1, d.queue("once").DedupIDs)
	require.Equal(t, api.CodeOK, purge(true))
	require.Zero(t, d.queue("once").DedupIDs)
	require.NoError(t, d.s.Check())
}
