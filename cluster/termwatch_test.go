package cluster

import (
	"testing"
	"time"
)

func TestClimbingTermIsReportedOnce(t *testing.T) {
	var w termWatch
	now := time.Unix(1000, 0)
	for i, step := range []struct {
		after            time.Duration
		term             uint64
		climbing, begins bool
	}{
		{0, 0, false, false},
		{time.Second, 7, false, false}, // the first term of a new replica
		{20 * time.Second, 10, false, false},
		{20 * time.Second, 11, true, true},
		{10 * time.Second, 30, true, false},
		{10 * time.Second, 31, true, false}, // the next minute begins
		{50 * time.Second, 32, true, false},
		{10 * time.Second, 32, false, false}, // the minute before had only one change
		{30 * time.Second, 36, true, true},
	} {
		now = now.Add(step.after)
		if climbing, begins := w.observe(step.term, now); climbing != step.climbing || begins != step.begins {
			t.Errorf("step %d: climbing %t, begins %t", i, climbing, begins)
		}
	}
}
