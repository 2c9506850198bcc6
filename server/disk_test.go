package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/sys/diskspace"
	"github.com/ferrymq/ferrymq/server/config"
)

func TestDiskSpace(t *testing.T) {
	require.Nil(t, DiskSpace(&config.Config{Data: t.TempDir()}), "no mark")
	if !diskspace.Known {
		return
	}
	c := &config.Config{Data: t.TempDir(), DiskLow: config.Mark{Percent: 5, Bytes: 1 << 20}}
	free, low, err := DiskSpace(c)()
	require.NoError(t, err)
	require.Greater(t, low, uint64(1<<20), "with what is under way")
	require.LessOrEqual(t, low, uint64(1<<20+inFlightBytes+store.DefaultSegmentBytes))
	require.Positive(t, free)
	c.Data += "/nowhere"
	_, _, err = DiskSpace(c)()
	require.Error(t, err)
}

func TestLogFilesAreSmallOnASmallDisk(t *testing.T) {
	d := disk{conf: config.Default()}
	for total, want := range map[uint64]uint64{100 << 20: 1 << 20, 1 << 30: 4 << 20, 16 << 30: 64 << 20, 1 << 40: 64 << 20} {
		require.Equal(t, want, d.logFileOn(total))
	}
}

// Without holds, a queue grew until the alarm began, beside one log file of the default size.
func TestHeldQueueGetsMostOfTheDisk(t *testing.T) {
	const total, usable = 10 << 30, 10<<30 - 96<<20 // without the store's reserve
	d := disk{conf: config.Default()}
	untilAlarm := usable - d.conf.DiskLow.Of(total) - inFlightBytes - 2*store.DefaultSegmentBytes

	low := int64(d.low(total, total))
	room := usable - low - low/8
	held := budget.DiskRoom(room, 0).Limit(0, 0)
	share := budget.New(budget.Options{}).NewShare(0, false, budget.Sizes{})
	share.Join()
	share.Update(budget.Usage{Stored: held, FreeDisk: room - held})
	held = budget.DiskRoom(room-budget.SlackKinds*share.Sizes().Slack.Bytes, 0).Limit(0, 0)
	require.Greater(t, float64(held)/float64(untilAlarm), 0.92)
}
