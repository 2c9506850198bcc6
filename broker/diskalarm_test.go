package broker

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Publishers fill 100 MiB in much less time than lies between two checks of the other alarms.
func TestDiskAlarmBeginsBeforeMuchMoreIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const low, perMillisecond = 60 << 20, 1 << 20
		var free atomic.Uint64
		free.Store(low + 700<<20)
		b := startBroker(t, "a", newLeading(t, "a"), nil, func(o *Options) {
			o.Disk = func() (uint64, uint64, error) { return free.Load(), low, nil }
		})
		for ; len(b.Alarms(0)) == 0; time.Sleep(time.Millisecond) {
			free.Store(free.Load() - perMillisecond)
			require.Greater(t, free.Load(), uint64(low-16<<20))
		}
	})
}

func TestLeaderRefusesPublishesForTheDisksOfItsMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, shared := newLeading(t, "a"), budget.New(budget.Options{})
		share := shared.NewShare(g.ID(), false, budget.Sizes{})
		share.Join()
		b := startBroker(t, "a", g, nil, func(o *Options) { o.Budget = shared })
		c := attached(t, b, 1)
		c.create("q")
		c.consume("q", 1)
		c.wantCode(c.publish("q", "x"), api.CodeOK)
		for reason, want := range map[budget.Shortage]struct {
			alarm string
			cause api.Cause
			text  string
		}{
			budget.Disk:      {api.ExplainDisk, api.CauseDisk, "the disk is nearly full"},
			budget.Backlog:   {api.ExplainBacklog, api.CauseMemory, "this shard shares"},
			budget.Memory:    {api.ExplainMemory, api.CauseMemory, "this shard shares"},
			budget.Snapshots: {api.ExplainSnapshots, api.CauseMemory, "snapshots too slowly"},
		} {
			share.SetOthers(reason)
			refusal := c.wantCode(c.publish("q", "x"), api.CodeBusy)
			require.Equal(t, want.cause, refusal.Cause)
			require.Contains(t, refusal.Detail, want.text)
			require.Equal(t, []string{want.alarm}, b.Alarms(g.ID()))
		}
		c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK)
		share.SetOthers(0)
		c.wantCode(c.publish("q", "x"), api.CodeOK)
	})
}
