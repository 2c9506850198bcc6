package serve

import (
	"math"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/config"
	"github.com/ferrymq/ferrymq/internal/diskspace"
)

// DiskSpace returns a function that returns the free disk space and the limit below
// which publishes are refused; nil without a limit.
func DiskSpace(c *config.Config) func() (free, low uint64, err error) {
	if c.DiskLow == (config.Mark{}) || !diskspace.Known {
		return nil
	}
	return func() (free, low uint64, err error) {
		free, total, err := diskspace.Of(c.Data)
		return free, c.DiskLow.Of(total), err
	}
}

// roomOf implements cluster.GroupOptions.Room.
func roomOf(c *config.Config) func() cluster.Room {
	return func() cluster.Room {
		free, total, err := diskspace.Of(c.Data)
		if err != nil { // a write finds out
			return cluster.Room{BeforeAlarm: math.MaxInt64, BeforeFull: math.MaxInt64}
		}
		return cluster.Room{BeforeAlarm: int64(free - min(free, c.DiskLow.Of(total))), BeforeFull: int64(free)}
	}
}
