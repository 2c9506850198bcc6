package broker

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	auditQueueMax    = 1 << 16          // lines that wait to be written; more are lost, and counted
	auditTextMax     = 1024             // bytes of a name or detail
	auditWindow      = 10 * time.Second // in which equal refusals are counted
	auditRefusalsMax = 32               // different refusals of a user in a window; the others share a line
)

// AuditEvent is a line of the audit log. It must not contain secrets or contents of messages.
type AuditEvent struct {
	User    string
	Address string
	Door    Door
	Op      string
	Name    string // of a queue, topic, node or user
	Detail  string
	Code    api.Code
}

// isRefusal reports whether nothing was done, and a client may cause the event again and again.
func (e *AuditEvent) isRefusal() bool {
	return e.Code == api.CodeDenied || e.Code == api.CodeLimit || e.Code.Retryable() && e.Code != api.CodeUnknownOutcome
}

type auditLine struct {
	AuditEvent
	at    time.Time
	count int
}

// auditLog writes lines in its own goroutine, so that a slow disk delays no client.
type auditLog struct {
	to     slog.Handler
	faults *transport.LimitedLog
	lost   prometheus.Counter
	wake   chan struct{} // capacity 1

	mu      sync.Mutex
	queue   []auditLine
	repeats map[string]map[AuditEvent]int // refusals in this window that have no line yet, by user
}

// Audit adds an event to the audit log. Of equal refusals, the first is written at once, and the
// others as one line with their count.
func (b *Broker) Audit(e AuditEvent) {
	for _, text := range []*string{&e.Op, &e.Name, &e.Detail} {
		if len(*text) > auditTextMax {
			*text = strings.ToValidUTF8((*text)[:auditTextMax], "") + "…"
		}
	}
	l := &b.auditLog
	l.mu.Lock()
	defer l.mu.Unlock()
	if !e.isRefusal() || !l.countRepeat(e) {
		l.add(e, 1)
	}
}

// audit adds an event of the connection's user.
func (c *conn) audit(e AuditEvent) {
	e.User, e.Address, e.Door = c.principal.User, c.remote, c.door
	c.b.Audit(e)
}

// countRepeat reports whether a refusal was counted for a later line. The caller holds l.mu.
func (l *auditLog) countRepeat(e AuditEvent) bool {
	e.Address = hostOf(e.Address)
	seen := l.repeats[e.User]
	if seen == nil {
		seen = map[AuditEvent]int{}
		l.repeats[e.User] = seen
	}
	if _, ok := seen[e]; !ok {
		if len(seen) < auditRefusalsMax {
			seen[e] = 0
			return false
		}
		e = AuditEvent{User: e.User, Door: e.Door, Op: "other", Code: e.Code}
	}
	seen[e]++
	return true
}

// add queues a line. The caller holds l.mu.
func (l *auditLog) add(e AuditEvent, count int) {
	if len(l.queue) >= auditQueueMax {
		l.lost.Inc()
		return
	}
	l.queue = append(l.queue, auditLine{e, time.Now(), count})
	signal(l.wake)
}

func (l *auditLog) run(ctx context.Context) {
	window := time.NewTicker(auditWindow)
	defer window.Stop()
	for {
		select {
		case <-l.wake:
			l.flush()
		case <-window.C:
			l.endWindow()
		case <-ctx.Done():
			return // Broker.Close writes the rest
		}
	}
}

// endWindow queues the counts. A refusal that goes on gets only one line in the next window.
func (l *auditLog) endWindow() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for user, seen := range l.repeats {
		for e, count := range seen {
			if count == 0 {
				delete(seen, e)
				continue
			}
			l.add(e, count)
			seen[e] = 0
		}
		if len(seen) == 0 {
			delete(l.repeats, user)
		}
	}
}

func (l *auditLog) flush() {
	l.mu.Lock()
	lines := l.queue
	l.queue = nil
	l.mu.Unlock()
	if !l.to.Enabled(context.Background(), slog.LevelInfo) {
		return
	}
	if len(lines) == auditQueueMax {
		l.faults.Log(slog.LevelError, "", "audit lines are lost: they are written too slowly", "")
	}
	for i := range lines {
		if err := l.to.Handle(context.Background(), lines[i].record()); err != nil {
			l.lost.Inc()
			l.faults.Log(slog.LevelError, "", "audit lines are lost: "+err.Error(), "")
		}
	}
}

func (x *auditLine) record() slog.Record {
	outcome := x.Code.String()
	if x.Code == api.CodeUnknownOutcome {
		outcome = "unknown"
	}
	r := slog.NewRecord(x.at, slog.LevelInfo, "audit", 0)
	r.Add("user", x.User, "address", x.Address, "door", string(x.Door), "op", x.Op, "name", x.Name, "outcome", outcome)
	if x.Detail != "" {
		r.Add("detail", x.Detail)
	}
	if x.count > 1 {
		r.Add("count", x.count)
	}
	return r
}
