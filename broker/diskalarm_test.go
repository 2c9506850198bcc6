package broker

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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
		var full atomic.Bool
		b := startBroker(t, "a", newLeading(t, "a"), nil, func(o *Options) {
			o.OthersFull = func(uint32) bool { return full.Load() }
		})
		c := attached(t, b, 1)
		c.create("q")
		c.consume("q", 1)
		c.wantCode(c.publish("q", "x"), api.CodeOK)
		full.Store(true)
		require.Equal(t, api.CauseDisk, c.wantCode(c.publish("q", "x"), api.CodeBusy).Cause)
		c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK)
	})
}
