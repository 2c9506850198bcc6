package view

import "github.com/ferrymq/ferrymq/internal/admin/health"

const running = "running"

// StateText returns the state of a queue for a table. A command does not look for all signs of trouble, so it does
// not claim that a queue works.
func StateText(q health.Queue) string {
	if s := q.State(); s != health.Works && s != health.Empty {
		return string(s)
	}
	return running
}

// jsonState returns one of the four states that programs know.
func jsonState(q health.Queue) string {
	switch s := q.Obstacle(); {
	case q.Stopped:
		return string(health.Stopped)
	case s == health.Paused, s == health.BreakerOpen:
		return string(s)
	}
	return running
}
