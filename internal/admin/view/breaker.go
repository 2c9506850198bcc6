package view

import (
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// Breaker is the JSON of a circuit breaker.
type Breaker struct {
	State      string `json:"state"` // off, closed, open, half-open
	ByHand     bool   `json:"by_hand,omitempty"`
	Until      string `json:"until,omitempty"` // RFC 3339
	OpenMillis int64  `json:"open_for_ms,omitempty"`
	Outcomes   int    `json:"outcomes,omitempty"`
	Failures   int    `json:"failures,omitempty"`
	Downstream int    `json:"downstream,omitempty"`
	Probes     int    `json:"probes,omitempty"`
	Cause      string `json:"cause,omitempty"` // why it opened, in words
	LastError  string `json:"last_error,omitempty"`
	LastAt     string `json:"last_error_at,omitempty"` // RFC 3339
}

// BreakerOf converts a circuit breaker.
func BreakerOf(b client.BreakerInfo) Breaker {
	return Breaker{State: b.State.String(), ByHand: b.ByHand, Until: Time(b.Until), OpenMillis: b.OpenFor.Milliseconds(),
		Outcomes: b.Outcomes, Failures: b.Failures, Downstream: b.Downstream, Probes: b.Probes,
		Cause: b.Cause, LastError: b.LastError, LastAt: Time(b.LastErrorAt)}
}

// NextProbe returns when a consumer gets its next probe, in words, or "" if its breaker is closed.
func NextProbe(b client.BreakerInfo, now time.Time) string {
	switch b.State {
	case client.BreakerOpen:
		return duration.In(b.Until.Sub(now))
	case client.BreakerHalfOpen:
		return "as soon as possible"
	}
	return ""
}

// QueueBreaker is a circuit breaker with the name of its queue.
type QueueBreaker struct {
	Queue string `json:"queue"`
	Breaker
}
