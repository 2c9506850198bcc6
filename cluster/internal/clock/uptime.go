package clock

import "time"

// Uptime is a monotonic clock of this machine: it never goes back, and changes of the
// system time do not affect it.
type Uptime struct {
	// Boot identifies the moment from which Now counts. Two processes with the same Boot
	// read the same clock. Boot is "" if the clock ends with the process.
	Boot string
	Now  func() time.Duration
}

// processUptime returns a clock that begins now and ends with the process.
func processUptime() Uptime {
	began := time.Now()
	return Uptime{Now: func() time.Duration { return time.Since(began) }}
}
