package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
)

func TestTheCopiesOfANotificationCountOnceWithOneID(t *testing.T) {
	d := newDriver(t)
	d.do(&command.SetVersion{Version: command.VersionCurrent})
	d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: "t", Exchange: api.Exchange{Labels: []api.Label{{Name: snstopic.Label, Value: "true"}}}})
	for queue, window := range map[string]uint32{"a": topicWindowMillis, "b": topicWindowMillis, "long": topicWindowMillis + 1} {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: queue, Settings: api.QueueSettings{DedupMs: window, DedupCapacity: 10}})
		d.ok(&command.Bind{OpHeader: d.op(), Binding: api.Binding{Source: "t", Destination: queue, Key: queue}})
	}
	copyFor := func(id string, mark routed.Mark, keys ...string) command.CommitPublish {
		return command.CommitPublish{Count: 1, Records: addressed(t, record.Message{DedupID: id}, routed.Address{Exchange: "t", Keys: keys, Mark: mark})}
	}
	commit := func(id string) *command.Commit {
		return &command.Commit{Publishes: []command.CommitPublish{copyFor(id, routed.First, "a", "b"), copyFor(id, routed.Further, "b", "long")}}
	}
	plain, _ := d.s.CopiesMemory(commit(""))
	c := commit("1")
	withIDs, _ := d.s.CopiesMemory(c)
	c.OpHeader = d.op()
	d.ok(c)
	require.EqualValues(t, 2*IDBytes, d.s.IDMemory(), "in the topic and the queue with the longer window")
	require.Equal(t, d.s.IDMemory(), withIDs-plain)
	require.Zero(t, d.s.Widths(nil).MostCopies(copyFor("2", routed.Filtered, "a", "b")))

	var firsts uint64
	for _, queue := range []string{"a", "b", "long"} {
		firsts += d.queue(queue).Published - d.queue(queue).Copies
	}
	require.EqualValues(t, 1, firsts)
}
