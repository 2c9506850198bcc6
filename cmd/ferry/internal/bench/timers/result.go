package timers

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/latency"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Bounds and defaults.
const (
	NDefault      = 1_000_000
	WindowDefault = 10 * time.Minute
	RateDefault   = 5000
	LimitDefault  = 100 * time.Millisecond

	nMax       = 10_000_000
	rateMax    = 100_000
	windowMin  = time.Second
	windowMax  = time.Hour
	limitMin   = time.Millisecond
	limitMax   = time.Minute
	bodyBytes  = 32
	batch      = 1000 // timers in a publish
	loaders    = 4    // concurrent publishes
	consumers  = 2    // of the timers, each with a connection
	prefetch   = 2048
	behindPart = 50 // the steady load may end late by this part of the window, besides the limit

	// loadPerSecond is the expected rate of publishing timers. If publishing takes
	// longer, it is repeated with loadMore times as much time.
	loadPerSecond = 15_000
	loadLeast     = 1500 * time.Millisecond
	loadSpare     = 500 * time.Millisecond // part of that time, for the consumers to attach
	loadMore      = 3
	loadTries     = 4

	requestTimeout = time.Minute      // of publishes into a busy cluster
	drainTimeout   = 60 * time.Second // for missing messages after the window
)

// Options of a run. All are required.
type Options struct {
	URL    string
	N      int           // timers
	Window time.Duration // the timers are due in it, uniformly distributed
	Rate   int           // messages per second of the steady load; may be 0
	Limit  time.Duration // of the 99th percentile of lateness
	Say    func(format string, args ...any)
	Tick   func(due uint64) // called every second with the number of arrived timers
}

// Validate returns all mistakes, joined.
func (o Options) Validate() error {
	var errs []error
	between := func(name string, ok bool, v, low, high any) {
		if !ok {
			errs = append(errs, fmt.Errorf("--%s: %v is not between %v and %v", name, v, low, high))
		}
	}
	between("n", o.N >= 1 && o.N <= nMax, o.N, 1, nMax)
	between("window", o.Window >= windowMin && o.Window <= windowMax, o.Window, windowMin, windowMax)
	between("rate", o.Rate >= 0 && o.Rate <= rateMax, o.Rate, 0, rateMax)
	between("limit", o.Limit >= limitMin && o.Limit <= limitMax, o.Limit, limitMin, limitMax)
	return errors.Join(errs...)
}

// Result of a run.
type Result struct {
	N         int // published
	Due       int // arrived, each counted once
	Early     int // arrived before they were due
	Repeated  int // further arrivals
	Unknown   int // arrivals of messages that were not published
	Left      uint64
	Elections uint64 // from the first publish to the end
	Loading   time.Duration
	Lateness  latency.Set // from the due time to the arrival at the consumer

	Sent    int // of the steady load
	Acked   int
	Behind  time.Duration // from the end of the window to the last ack
	Confirm latency.Set   // from the planned time to the confirm of the publish
	Through latency.Set   // from the planned time to the confirm of the ack
	Failed  error         // first error of a publish or ack

	window time.Duration
}

func (r *run) result(left, elections uint64) Result {
	t, b := r.timers.count(), r.background.count()
	res := Result{
		N: r.o.N, Due: t.arrived, Repeated: t.repeated + b.repeated, Unknown: t.unknown + b.unknown,
		Left: left, Elections: elections, Loading: r.loading, Lateness: latency.New(),
		Sent: r.background.total, Acked: b.acked, Failed: errors.Join(t.failed, b.failed), window: r.o.Window,
	}
	res.Confirm, res.Through, res.Behind = r.background.measured()
	for _, a := range r.due {
		res.Early += a.early
		res.Lateness.Merge(a.lateness)
	}
	return res
}

// Verdict returns an error for everything that was not as required.
func (r *Result) Verdict(o Options) error {
	var errs []error
	must := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	must(r.Failed == nil, "a publish or an ack failed: %w", r.Failed)
	must(r.Due == r.N, "%d of %d timers did not arrive", r.N-r.Due, r.N)
	must(r.Acked == r.Sent, "%d of %s of the steady load not acked", r.Sent-r.Acked, api.Count(r.Sent, "message"))
	must(r.Early == 0, "%s early", api.Count(r.Early, "timer"))
	must(r.Repeated == 0, "%s arrived once more", api.Count(r.Repeated, "message"))
	must(r.Unknown == 0, "%s arrived without being published", api.Count(r.Unknown, "message"))
	must(r.Left == 0, "%s left in the queues", api.Count(r.Left, "message"))
	must(r.Behind <= o.Limit+o.Window/behindPart, "the steady load ended %s after the window: %.0f/s", r.Behind, r.PerSecond())
	late := time.Duration(r.Lateness.Millis(99) * float64(time.Millisecond))
	must(late <= o.Limit, "p99 of lateness is %s, more than %s", late, o.Limit)
	return errors.Join(errs...)
}

// PerSecond returns the rate of the steady load.
func (r *Result) PerSecond() float64 { return float64(r.Acked) / (r.window + r.Behind).Seconds() }

// Line returns the result line for programs, without its last word.
func (r *Result) Line() string {
	l := r.Lateness
	return fmt.Sprintf("timers: due=%d lost=%d early=%d repeated=%d p50=%.1fms p90=%.1fms p99=%.1fms p99.9=%.1fms max=%.1fms background=%.0f/s",
		r.Due, r.N-r.Due, r.Early, r.Repeated, l.Millis(50), l.Millis(90), l.Millis(99), l.Millis(99.9), l.MaxMillis(), r.PerSecond())
}

// tally records which messages, with the numbers 0 to n-1, have arrived and are acked.
// It is safe for concurrent use.
type tally struct {
	all chan struct{} // closed when all are acked

	mu   sync.Mutex
	seen []bool // by number
	counts
}

type counts struct {
	arrived  int // different ones
	acked    int
	repeated int   // further arrivals
	unknown  int   // arrivals with a number that was not published
	failed   error // first error of a publish or ack
}

func newTally(n int) *tally {
	t := &tally{seen: make([]bool, n), all: make(chan struct{})}
	if n == 0 {
		close(t.all)
	}
	return t
}

// arrive records an arrival. It returns false for repeated and unknown messages.
func (t *tally) arrive(number uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case number >= uint64(len(t.seen)):
		t.unknown++
		return false
	case t.seen[number]:
		t.repeated++
		return false
	}
	t.seen[number] = true
	t.arrived++
	return true
}

// settled records that a message is acked.
func (t *tally) settled() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.acked++; t.acked == len(t.seen) {
		close(t.all)
	}
}

func (t *tally) fail(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failed == nil {
		t.failed = err
	}
}

// count returns the present counts.
func (t *tally) count() counts {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.counts
}

// arrivals records the lateness of timers at one consumer. Only the consumer's
// goroutine uses it until that has ended.
type arrivals struct {
	early    int
	lateness latency.Set
}

// receive receives timers and acks them until ctx ends.
func (a *arrivals) receive(ctx context.Context, c *client.Conn, t *tally) error {
	return consume(ctx, c, timersQueue, t, func(d *client.Delivery, now time.Time) {
		if now.Before(d.DeliverAt) {
			a.early++
		}
		a.lateness.Add(now.Sub(d.DeliverAt))
	}, nil)
}

// consume acks all messages of a queue until ctx ends. It calls arrived for each new
// message, and acked, unless nil, when its ack is confirmed.
func consume(ctx context.Context, c *client.Conn, queue string, t *tally,
	arrived func(*client.Delivery, time.Time), acked func(number uint64, now time.Time)) error {
	for d, err := range c.Messages(ctx, queue, client.WithPrefetch(prefetch)) {
		if err != nil {
			if ctx.Err() != nil {
				return nil // the run has ended
			}
			return err
		}
		now := time.Now()
		number := binary.BigEndian.Uint64(d.Body)
		counts := t.arrive(number)
		if counts {
			arrived(d, now)
		}
		d.AckAsync(func(err error) {
			switch {
			case err != nil:
				t.fail(err)
			case counts:
				if acked != nil {
					acked(number, time.Now())
				}
				t.settled()
			}
		})
	}
	return nil
}
