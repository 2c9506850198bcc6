package latency

import (
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Max is the longest duration; longer ones count as Max.
const Max = 10 * time.Minute

// Set is a set of durations, in microseconds with three digits. It is used from one
// goroutine.
type Set struct{ h *hdrhistogram.Histogram }

// New returns an empty set.
func New() Set { return Set{hdrhistogram.New(1, Max.Microseconds(), 3)} }

// Add adds a duration.
func (s Set) Add(d time.Duration) {
	// Cannot fail: the value is within the bounds.
	_ = s.h.RecordValue(min(max(d.Microseconds(), 1), Max.Microseconds()))
}

// Merge adds all durations of other.
func (s Set) Merge(other Set) { s.h.Merge(other.h) }

// Millis returns a percentile, 0 to 100, in milliseconds.
func (s Set) Millis(percentile float64) float64 {
	return float64(s.h.ValueAtQuantile(percentile)) / 1000
}

// MaxMillis returns the maximum in milliseconds.
func (s Set) MaxMillis() float64 { return float64(s.h.Max()) / 1000 }

// Len returns the number of durations.
func (s Set) Len() int64 { return s.h.TotalCount() }
