//go:build linux && !long && e2e

package jepsen

import "time"

// Length of the tests under kills. Each runs until killsWanted leaders have died
// during it. killsMax bounds all of them together.
const (
	killsWanted = 2
	killsMax    = 5 * time.Minute
)
