package clock

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// MachineUptime returns the time since the machine was started. It counts the time that
// the machine was suspended.
func MachineUptime() Uptime {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil || !hasBootTime() {
		return processUptime()
	}
	// A container may have a boot time that is shifted.
	shift, _ := os.ReadFile("/proc/self/timens_offsets")
	return Uptime{
		Boot: strings.Join(strings.Fields(string(boot)+string(shift)), " "),
		Now: func() time.Duration {
			var t unix.Timespec
			_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) // the same call has succeeded before
			return time.Duration(t.Nano())
		},
	}
}

func hasBootTime() bool {
	var t unix.Timespec
	return unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) == nil
}
