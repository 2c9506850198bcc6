package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// replayOf returns an action on a replay of the places 1 to 10. The history may be in another shard, so it need not
// exist.
func replayOf(h command.OpHeader, queue string, action api.ReplayAction, id uint64) *command.Replay {
	return &command.Replay{OpHeader: h, Queue: queue, Action: action, Step: api.ReplayStep{ID: id},
		Replay: api.Replay{Request: api.ReplayRequest{History: "orders.history"}, Range: api.HistoryRange{Last: 10}}}
}

func (d *driver) startReplay(queue string) (id uint64) {
	d.t.Helper()
	return d.ok(replayOf(d.op(), queue, api.ReplayStart, 0)).Results[0].Value
}

// step returns a commit that publishes messages of 4 bytes as a step of a replay.
func (d *driver) step(queue string, step api.ReplayStep, messages int) *command.Commit {
	return &command.Commit{OpHeader: d.op(), Replay: &step,
		Publishes: []command.CommitPublish{{Queue: queue, Count: uint32(messages), Records: testRecords(messages, 4)}}}
}

func TestAStepOfAReplayMustBeginAtItsPosition(t *testing.T) {
	d := newKeepDriver(t)
	id := d.startReplay("q")
	d.ok(d.step("q", api.ReplayStep{ID: id, To: 4, Missing: 1}, 3))
	d.restored()
	advance := func(step api.ReplayStep) command.Command {
		return &command.Replay{OpHeader: d.op(), Queue: "q", Action: api.ReplayAdvance, Step: step}
	}
	for _, step := range []api.ReplayStep{
		{ID: id, To: 4}, {ID: id, From: 3, To: 6}, {ID: id, From: 5, To: 6}, {ID: id, From: 4, To: 4}, {ID: id, From: 4, To: 11},
		{ID: id, From: 4, To: 6, Missing: 3}, {ID: id + 1, From: 4, To: 6},
	} {
		d.refused(d.step("q", step, 1), noSuchReplay)
		d.refused(advance(step), noSuchReplay)
	}
	d.ok(advance(api.ReplayStep{ID: id, From: 4, To: 8, Missing: 2}))
	require.Equal(t, []RunningReplay{{Queue: "q"}}, d.s.RunningReplays())

	last := api.ReplayStep{ID: id, From: 8, To: 10}
	both := d.do(d.step("q", last, 2), d.step("q", last, 2)).Results // as from an old and a new leader
	require.Equal(t, []api.Code{api.CodeOK, api.CodeConflict}, []api.Code{both[0].Code, both[1].Code})
	q := d.queue("q")
	require.Equal(t, api.ReplayDone, q.Replay.State)
	require.Equal(t, []uint64{5, 5, 3, 10}, []uint64{q.Ready, q.Replay.Published, q.Replay.Missing, q.Replay.At})
	require.Empty(t, d.s.RunningReplays())
}

func TestARefusedStepLeavesThePositionOfAReplay(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{MaxMessages: 2}})
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	step := api.ReplayStep{ID: d.startReplay("q"), To: 2}
	d.publish("q", 1)
	require.Equal(t, api.CodeBusy, d.code(d.step("q", step, 2)))
	require.Equal(t, api.CodeInvalid, d.code(d.step("t", step, 1)))
	for _, change := range []func(*command.Commit){
		func(c *command.Commit) { c.Publishes = nil },
		func(c *command.Commit) { c.Publishes = append(c.Publishes, c.Publishes[0]) },
		func(c *command.Commit) { c.Publishes[0].Count++ },
		func(c *command.Commit) {
			c.Publishes[0].Queue, c.Publishes[0].Records = "", routedMessage(t, record.Message{}, "", "q")
		},
	} {
		c := d.step("q", step, 1)
		change(c)
		require.Equal(t, api.CodeInvalid, d.code(c))
	}
	require.Zero(t, d.queue("q").Replay.At)
	d.ok(d.step("q", step, 1))
}

func TestAReplayCountsTheJobsThatItsQueueHas(t *testing.T) {
	d := newKeepDriver(t)
	d.ok(createWith(d.op(), "jobs", api.QueueRules{Unique: true}))
	id := d.startReplay("jobs")
	for from := uint64(0); from < 4; from += 2 {
		c := d.step("jobs", api.ReplayStep{ID: id, From: from, To: from + 2}, 2)
		c.Publishes[0].Records = recordsOfKind(2, 4, record.Message{DedupID: "job"})
		require.True(t, d.code(c).Accepted())
	}
	r := d.queue("jobs").Replay
	require.Equal(t, []uint64{4, 1, 3}, []uint64{r.At, r.Published, r.Skipped})
}

func TestAReplayFillsADroppingQueueOnlyToHalfItsLimits(t *testing.T) {
	d := newKeepDriver(t)
	for name, c := range map[string]struct {
		settings api.QueueSettings
		rules    api.QueueRules
		takes    uint64
		then     api.Code
	}{
		"refuses":       {settings: api.QueueSettings{MaxMessages: 6}, takes: 6, then: api.CodeBusy},
		"refuses-ready": {rules: api.QueueRules{MaxReady: api.LimitOf(6), RefuseWhenFull: true}, takes: 6, then: api.CodeBusy},
		"oldest":        {settings: api.QueueSettings{MaxMessages: 6, Overflow: api.OverflowDropOldest}, takes: 3, then: api.CodeBusy},
		"new":           {settings: api.QueueSettings{MaxBytes: 24, Overflow: api.OverflowDropNew}, takes: 3, then: api.CodeBusy},
		"ready":         {rules: api.QueueRules{MaxReady: api.LimitOf(6)}, takes: 3, then: api.CodeBusy},
		"ready-bytes":   {rules: api.QueueRules{MaxReadyBytes: api.LimitOf(24)}, takes: 3, then: api.CodeBusy},
		"one":           {settings: api.QueueSettings{MaxMessages: 1, Overflow: api.OverflowDropOldest}, takes: 1, then: api.CodeBusy},
		"none":          {rules: api.QueueRules{MaxReady: api.LimitOf(0)}, then: api.CodeTooLarge},
		"small":         {settings: api.QueueSettings{MaxBytes: 3, Overflow: api.OverflowDropNew}, then: api.CodeTooLarge},
	} {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: name, Settings: c.settings, Options: api.QueueOptions{Rules: c.rules}})
		id := d.startReplay(name)
		for at := range c.takes {
			d.ok(d.step(name, api.ReplayStep{ID: id, From: at, To: at + 1}, 1))
		}
		require.Equal(t, c.then, d.code(d.step(name, api.ReplayStep{ID: id, From: c.takes, To: c.takes + 1}, 1)), name)
		q := d.queue(name)
		require.Equal(t, []uint64{c.takes, c.takes, 0}, []uint64{q.Ready, q.Replay.At, q.Overflowed}, name)
	}
}

func TestOnlyTheSameRequestResumesAReplay(t *testing.T) {
	d := newKeepDriver(t)
	start := func(since int64, awaited bool) Result {
		c := replayOf(d.op(), "q", api.ReplayStart, 0)
		c.Replay.Request.SinceMs, c.Replay.Awaited = since, awaited
		c.Replay.Range.Last += d.s.Index() // the history has grown
		return d.do(c).Results[0]
	}
	id := start(0, true).Value
	last := d.queue("q").Replay.Range.Last
	d.ok(d.step("q", api.ReplayStep{ID: id, To: 4}, 4))
	require.Equal(t, api.CodeInUse, start(-1000, true).Code)

	stop := replayOf(d.op(), "q", api.ReplayStop, id)
	stop.Replay.Failure = strings.Repeat("x", api.MaxReplayFailureBytes+1)
	require.Equal(t, api.CodeInvalid, d.code(stop))
	stop.OpHeader, stop.Replay.Failure = d.op(), "no right"
	d.ok(stop)
	d.restored()
	require.Equal(t, "no right", d.queue("q").Replay.Failure)
	require.Empty(t, d.s.RunningReplays())
	d.refused(d.step("q", api.ReplayStep{ID: id, From: 4, To: 5}, 1), noSuchReplay)
	require.Equal(t, api.CodeInUse, start(-1000, true).Code)

	require.Equal(t, id, start(0, false).Value)
	require.Empty(t, d.queue("q").Replay.Failure)
	d.ok(d.step("q", api.ReplayStep{ID: id, From: 4, To: last}, 1))
	require.Equal(t, id, start(0, true).Value, "its command has not seen the end")
	require.Equal(t, api.ReplayDone, d.queue("q").Replay.State)
	d.ok(replayOf(d.op(), "q", api.ReplaySeen, id))

	second := start(0, true).Value
	require.Greater(t, second, id)
	d.refused(replayOf(d.op(), "q", api.ReplayCancel, id), noSuchReplay)
	d.ok(replayOf(d.op(), "q", api.ReplayCancel, second))
	d.refused(replayOf(d.op(), "q", api.ReplayContinue, second), noSuchReplay)
	d.refused(d.step("q", api.ReplayStep{ID: second, To: 1}, 1), noSuchReplay)
	require.Greater(t, start(0, true).Value, second)
}

func TestAReplayIsChangedByItsOwnerOrByAManagerOfItsQueue(t *testing.T) {
	d := newKeepDriver(t)
	only := []string{"q"}
	d.setUsers(access.User{Name: "root", Admin: true}, access.User{Name: "a", Publish: only}, access.User{Name: "b", Publish: only},
		access.User{Name: "manager", Manage: only})
	id := d.ok(replayOf(d.as("a"), "q", api.ReplayStart, 0)).Results[0].Value
	step := func(user string) command.Command {
		c := d.step("q", api.ReplayStep{ID: id, To: 1}, 1)
		c.OpHeader = d.as(user)
		return c
	}
	d.refused(step("b"), notYourReplay)
	for _, action := range []api.ReplayAction{api.ReplayStop, api.ReplayCancel, api.ReplaySeen, api.ReplayAdvance} {
		d.refused(replayOf(d.as("b"), "q", action, id), notYourReplay)
	}
	other := replayOf(d.as("b"), "q", api.ReplayContinue, id)
	other.Replay.Request.History = "own.history"
	d.refused(other, noSuchReplay)

	d.ok(replayOf(d.as("b"), "q", api.ReplayContinue, id))
	require.Equal(t, []RunningReplay{{"q", "b"}}, d.s.RunningReplays())
	d.refused(step("a"), notYourReplay)
	d.ok(step("b"))
	d.ok(replayOf(d.as("manager"), "q", api.ReplayCancel, id))
}

func TestAShardRunsALimitedNumberOfReplays(t *testing.T) {
	d := newKeepDriver(t)
	stopped := d.startReplay("q")
	d.ok(replayOf(d.op(), "q", api.ReplayStop, stopped))
	d.many(api.MaxReplays+1, func(i int) command.Command { return &command.QueueCreate{OpHeader: d.op(), Queue: fmt.Sprint("q", i)} })
	d.many(api.MaxReplays, func(i int) command.Command { return replayOf(d.op(), fmt.Sprint("q", i+1), api.ReplayStart, 0) })
	d.restored()
	d.refused(replayOf(d.op(), "q0", api.ReplayStart, 0), tooManyReplays)
	d.refused(replayOf(d.op(), "q", api.ReplayContinue, stopped), tooManyReplays)
	d.ok(&command.QueueDelete{OpHeader: d.op(), Queue: "q1"})
	d.ok(replayOf(d.op(), "q", api.ReplayContinue, stopped))
}
