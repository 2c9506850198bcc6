// Package audit writes the audit log: which user did what, from where, and with which outcome.
//
// It owns the lines that wait to be written, and counts repeated refusals. It never decides
// what is audited, and never makes a caller wait for the disk. Start reading at Log.Add.
package audit

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	queueMax    = 1 << 16          // lines that wait to be written; more are lost, and counted
	textMax     = 1024             // bytes of a name or detail
	Window      = 10 * time.Second // in which equal refusals are counted
	RefusalsMax = 32               // different refusals of a user in a window; the others share a line
)

// Protocol is the way by which a request has reached a node.
type Protocol string

// Event is a line of the audit log. It must not contain secrets or contents of messages.
type Event struct {
	User     string
	Identity access.Identity // zero without single sign-on
	Address  string
	Protocol Protocol
	Op       string
	Name     string // of a queue, topic, node or user
	Detail   string
	Code     api.Code
}

// isRefusal reports whether nothing was done, and a client may cause the event again and again.
// An unknown outcome can be retried too, but is no refusal: something may have been done.
func (e *Event) isRefusal() bool {
	return e.Code == api.CodeDenied || e.Code == api.CodeLimit || (e.Code.Retryable() && e.Code != api.CodeUnknownOutcome)
}

// line is an event that waits to be written. count is the number of equal events for which it stands.
type line struct {
	Event
	at    time.Time
	count int
}

// Options are the options of a Log. All are required.
type Options struct {
	Handler slog.Handler          // gets the lines, at level info
	Faults  *transport.LimitedLog // for reports of lost lines
	Lost    prometheus.Counter    // counts lost lines
}

// Log writes lines in its own goroutine, so that a slow disk delays no client.
type Log struct {
	o      Options
	wake   chan struct{} // capacity 1
	stop   context.CancelFunc
	writer sync.WaitGroup

	mu      sync.Mutex
	queue   []line
	repeats map[string]map[Event]int // refusals in this window that have no line yet, by user
}

// New starts a Log.
func New(o Options) *Log {
	ctx, stop := context.WithCancel(context.Background())
	l := &Log{o: o, wake: make(chan struct{}, 1), stop: stop, repeats: map[string]map[Event]int{}}
	l.writer.Go(func() { l.run(ctx) })
	return l
}

// Close writes the waiting lines and counts, and stops the Log.
func (l *Log) Close() {
	l.stop()
	l.writer.Wait()
	l.endWindow()
	l.flush()
}

// Add adds an event. Of equal refusals, the first is written at once, and the others as one
// line with their count.
func (l *Log) Add(e Event) {
	e.Identity.Expires = 0 // a new token does not make a refusal different
	for _, text := range []*string{&e.Op, &e.Name, &e.Detail, &e.Identity.Name, &e.Identity.Subject} {
		if len(*text) > textMax {
			*text = strings.ToValidUTF8((*text)[:textMax], "") + "…" // the cut may have split a character
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !e.isRefusal() || !l.countRepeat(e) {
		l.enqueue(e, 1)
	}
}

// countRepeat reports whether a refusal was counted for a later line. It returns false for the first of its
// kind, which the caller writes at once. Refusals that differ only in the client's port are equal. The caller
// holds l.mu.
//
// For example, a client is denied the same publish 500 times within a Window. The log gets one line at once,
// and one with the count 499 at the end of the window.
func (l *Log) countRepeat(e Event) bool {
	if host, _, err := net.SplitHostPort(e.Address); err == nil {
		e.Address = host
	}
	seen := l.repeats[e.User]
	if seen == nil {
		seen = map[Event]int{}
		l.repeats[e.User] = seen
	}
	if _, ok := seen[e]; !ok {
		if len(seen) < RefusalsMax {
			seen[e] = 0
			return false
		}
		// The user has too many different refusals, so further ones share a line without their details.
		e = Event{User: e.User, Protocol: e.Protocol, Op: "other", Code: e.Code}
	}
	seen[e]++
	return true
}

// enqueue queues a line. The caller holds l.mu.
func (l *Log) enqueue(e Event, count int) {
	if len(l.queue) >= queueMax {
		l.o.Lost.Inc()
		return
	}
	l.queue = append(l.queue, line{e, time.Now(), count})
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// run writes the queued lines and ends the windows, until ctx ends.
func (l *Log) run(ctx context.Context) {
	window := time.NewTicker(Window)
	defer window.Stop()
	for {
		select {
		case <-l.wake:
			l.flush()
		case <-window.C:
			l.endWindow()
		case <-ctx.Done():
			return
		}
	}
}

// endWindow queues a line for each refusal that was repeated in this window, and forgets the others. A repeated one
// stays with the count 0, so if it goes on, it is not written at once again, but only counted.
func (l *Log) endWindow() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for user, seen := range l.repeats {
		for e, count := range seen {
			if count == 0 {
				delete(seen, e)
				continue
			}
			l.enqueue(e, count)
			seen[e] = 0
		}
		if len(seen) == 0 {
			delete(l.repeats, user)
		}
	}
}

// flush writes the queued lines, without holding the lock.
func (l *Log) flush() {
	l.mu.Lock()
	lines := l.queue
	l.queue = nil
	l.mu.Unlock()
	if !l.o.Handler.Enabled(context.Background(), slog.LevelInfo) {
		return
	}
	// The queue was full, so enqueue has probably dropped lines. The empty arguments of Log are a key for totals
	// and a remote address, which these faults do not have.
	if len(lines) == queueMax {
		l.o.Faults.Log(slog.LevelError, "", "audit lines are lost: they are written too slowly", "")
	}
	for i := range lines {
		if err := l.o.Handler.Handle(context.Background(), lines[i].record()); err != nil {
			l.o.Lost.Inc()
			l.o.Faults.Log(slog.LevelError, "", "audit lines are lost: "+err.Error(), "")
		}
	}
}

func (x *line) record() slog.Record {
	outcome := x.Code.String()
	if x.Code == api.CodeUnknownOutcome {
		outcome = "unknown"
	}
	// 0: the line has no position in the source. "door" is the log's key for the protocol.
	r := slog.NewRecord(x.at, slog.LevelInfo, "audit", 0)
	r.Add("user", x.User, "address", x.Address, "door", string(x.Protocol), "op", x.Op, "name", x.Name, "outcome", outcome)
	if id := x.Identity; id.Issuer != "" {
		r.Add("person", id.Name, "subject", id.Subject, "issuer", id.Issuer)
	}
	if x.Detail != "" {
		r.Add("detail", x.Detail)
	}
	if x.count > 1 {
		r.Add("count", x.count)
	}
	return r
}
