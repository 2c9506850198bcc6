package cluster

import "math"

// Room is how many more bytes a replica may write to its disk. Neither number is negative.
type Room struct {
	// BeforeAlarm is the room for new data, such as a backup that is restored. It is 0 during the
	// disk alarm.
	BeforeAlarm int64

	// BeforeFull is the room for body files and snapshots. Work that frees space, or without which
	// the replica cannot follow its leader, may use all of it.
	BeforeFull int64
}

// unlimitedRoom is the default of GroupOptions.Room.
func unlimitedRoom() Room { return Room{BeforeAlarm: math.MaxInt64, BeforeFull: math.MaxInt64} }
