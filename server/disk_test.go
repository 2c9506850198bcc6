package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/store"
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
