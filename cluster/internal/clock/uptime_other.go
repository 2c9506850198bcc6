//go:build !linux

package clock

// MachineUptime returns the time since this call. A clock that continues after the
// process exists only on Linux.
func MachineUptime() Uptime { return processUptime() }
