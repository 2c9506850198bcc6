//go:build race

package cluster

import "runtime"

// The timers of a synctest bubble share one context of the race detector. If two threads run
// such a timer at the same moment, the process ends with "ThreadSanitizer: CHECK failed"
// (golang/go#78156). Many nodes on one fake clock make that likely. One thread prevents it,
// and the detector needs no second one to find a race.
func init() { runtime.GOMAXPROCS(1) }
