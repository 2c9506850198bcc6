package view

import "github.com/ferrymq/ferrymq/client"

// State returns the first reason why the queue delivers nothing, or "running".
func (q Queue) State() string {
	switch {
	case q.Subscription != nil && q.Subscription.Stopped:
		return "stopped"
	case q.Paused:
		return "paused"
	case q.Breaker.State == client.BreakerOpen.String():
		return "breaker open"
	}
	return "running"
}

// Waiting returns the messages that are scheduled, or wait for a retry or for room in the dead-letter queue.
func (q Queue) Waiting() uint64 { return q.Scheduled + q.Retrying + q.Parked }
