package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

func publishJob(d *driver, queue, id string) Result {
	return d.ok(&command.Publish{OpHeader: d.as(""), Queue: queue, Count: 1, Records: recordsOfKind(1, 10, record.Message{DedupID: id})}).Results[0]
}

func TestOnlyUniqueJobsTakeMemoryForTheirIDs(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(createWith(d.as(""), "plain", api.QueueRules{}))
	d.ok(createWith(d.as(""), "jobs", api.QueueRules{Unique: true}))
	publishJob(d, "plain", "a")
	require.Nil(t, d.s.queueNamed("plain").jobs)
	require.EqualValues(t, packedBytes, d.s.MessageMemory())
	publishJob(d, "jobs", "a")
	require.EqualValues(t, 2*packedBytes+jobBytes, d.s.MessageMemory())
	d.ok(&command.QueueDelete{OpHeader: d.as(""), Queue: "jobs"})
	require.EqualValues(t, packedBytes, d.s.MessageMemory())
}

func TestNewClusterKeepsOneMessageOfAJobAndFreesTheIDsOfLostOnes(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(createWith(d.as(""), "q", api.QueueRules{UniqueReplace: true}))
	d.ok(&command.Consume{OpHeader: d.as(""), Consumer: 1, Queue: "q", CreditMessages: 1})
	publishJob(d, "q", "a")
	successor, lost := publishJob(d, "q", "a"), publishJob(d, "q", "b")

	s := copyOf(t, d.s)
	require.NoError(t, s.StartNewCluster(0, 1_800_000_000_000))
	require.NoError(t, s.GiveUp([]body.ID{{Index: lost.Index, Position: lost.Position}}))
	q := s.queueNamed("q")
	idOf := func(text string) messageID {
		id, _ := jobID(q, &record.Info{Present: 1 << record.TagDedupID, DedupID: []byte(text)})
		return holderOf(q, id).id
	}
	require.Equal(t, messageID{successor.Index, successor.Position}, idOf("a"))
	require.Zero(t, idOf("b"))
	require.EqualValues(t, 1, q.ready())
}

func TestMoveOfAJobThatTheLeaderCannotReadIsRefused(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(createWith(d.as(""), "plain", api.QueueRules{}))
	d.ok(createWith(d.as(""), "jobs", api.QueueRules{Unique: true}))
	m := publishJob(d, "plain", "a")
	move := &command.Amend{OpHeader: d.as(""), Queue: "plain", Action: api.AmendMove, To: "jobs",
		Items: []api.AmendItem{{Place: 1, Index: m.Index, Position: m.Position}}, DedupIDs: MovedRecords{{}}.DedupIDs()}
	require.Equal(t, api.CodeConflict, d.code(move))
	require.EqualValues(t, 1, d.queue("plain").Ready)
}

func TestRequeueReadsRecordsOnlyForParkedJobs(t *testing.T) {
	d := newOptionsDriver(t)
	create := createWith(d.as(""), "q", api.QueueRules{Unique: true, MaxReady: api.Limit{Set: true, Max: 1}})
	create.Settings.DLQMessages = 1
	d.ok(create)
	publishJob(d, "q", "dead")
	parked, ready := publishJob(d, "q", "parked"), publishJob(d, "q", "ready")
	require.EqualValues(t, 1, d.queue("q").Parked)

	requeue := func(place uint64, m Result) *command.Amend {
		return &command.Amend{Queue: "q", Action: api.AmendRequeue, Items: []api.AmendItem{{Place: place, Index: m.Index, Position: m.Position}}}
	}
	require.Len(t, d.s.RecordsToIdentify(requeue(2, parked)), 1)
	require.Nil(t, d.s.RecordsToIdentify(requeue(3, ready)))
}

func TestRetryCopyBecomesTheSuccessorFromVersion7(t *testing.T) {
	for _, planned := range []bool{false, true} {
		d := newOptionsDriver(t)
		d.ok(&command.SetVersion{Version: 6})
		d.ok(createWith(d.as(""), "q", api.QueueRules{Unique: true}))
		d.ok(&command.Consume{OpHeader: d.as(""), Consumer: 1, Queue: "q", CreditMessages: 1})
		job := publishJob(d, "q", "a")
		successors := func(queue string, index uint64) int {
			m := record.Message{DedupID: "a", RetryOf: string(record.RetryMarks{}.Append(queue, index, job.Position))}
			c := &command.Publish{OpHeader: d.as(""), Queue: "q", Count: 2, Records: recordsOfKind(2, 10, m)}
			c.Ordered = planned
			d.code(c)
			return copyOf(t, d.s).queueNamed("q").jobs.Successors()
		}
		require.Zero(t, successors("q", job.Index))
		d.ok(&command.SetVersion{Version: 7})
		require.Zero(t, successors("other", job.Index))
		require.Zero(t, successors("q", job.Index+1))
		require.Equal(t, 1, successors("q", job.Index))
		require.EqualValues(t, 2, d.queue("q").Published)
	}
}

func TestWindowIgnoresTheOrderOfAMQPHeadersFromVersion7(t *testing.T) {
	d := newOptionsDriver(t)
	d.ok(&command.SetVersion{Version: 6})
	create := createWith(d.as(""), "q", api.QueueRules{})
	create.Settings.DedupMs, create.Settings.DedupCapacity = api.MaxDedupMillis, 10
	d.ok(create)
	isDuplicate := func(id string, headers ...string) bool {
		var p table.Properties
		for _, name := range headers {
			p.Headers = p.Headers.With(name, table.Text(name))
		}
		m, before := record.Message{DedupID: id, Envelope: &record.Envelope{Properties: p.AppendTo(nil)}}, d.queue("q").Duplicates
		d.code(&command.Publish{OpHeader: d.as(""), Queue: "q", Count: 1, Records: recordsOfKind(1, 10, m)})
		return d.queue("q").Duplicates > before
	}
	require.False(t, isDuplicate("old", "b", "a"))
	require.False(t, isDuplicate("old", "a", "b"))
	d.ok(&command.SetVersion{Version: 7})
	require.True(t, isDuplicate("old", "b", "a"), "a hash from before the upgrade still matches")
	require.False(t, isDuplicate("new", "b", "a"))
	require.True(t, isDuplicate("new", "a", "traceparent", "b"))
	require.False(t, isDuplicate("new", "a", "c"))
}
