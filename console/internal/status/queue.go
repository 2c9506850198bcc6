// Package status gives the verdicts of package health on nodes, shards and queues their colours and the
// values of a sample. Pages and findings both use it, so that they agree.
package status

import (
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

// State is a state in a word or two.
type State struct {
	Text  string
	Class string // its colour in the style sheet, or ""
}

// The colours of states and findings.
const (
	Urgent  = "urgent"
	Blocked = "blocked"
	Notice  = "notice"
	Good    = "good"
)

// queueClasses has the colours of the states of a queue that are not Blocked.
var queueClasses = map[health.QueueState]string{
	health.PublishersWait: Urgent, health.Stopped: Urgent, health.HalfOpen: Notice, health.Empty: "", health.Works: Good,
}

// OfQueue returns a state of a queue with its colour.
func OfQueue(s health.QueueState) State {
	if class, listed := queueClasses[s]; listed {
		return State{string(s), class}
	}
	return State{string(s), Blocked}
}

// Probes says why a consumer gets only probes and when it gets the next one, in a sentence that is safe to show.
// It returns "" if the consumer's breaker is closed.
func Probes(b client.BreakerInfo, now time.Time) string {
	when := view.NextProbe(b, now)
	if when == "" {
		return ""
	}
	return "Its circuit breaker sends the next probe " + when + ": " + visible.Lines(b.Cause) + "."
}

// Queue is a queue with what a sample adds to it.
type Queue struct {
	health.Queue
	In, Out float32       // messages a second that are published and acked
	Failing float32       // attempts a second that fail
	Left    float32       // messages a second that leave in any way: also dead, expired or deleted
	Rated   bool          // the rates are known, which takes two samples
	Age     time.Duration // of the oldest ready message; 0 if there is none
}

// Find returns the queue with a name in a list that is sorted by name, or nil.
func Find(queues []Queue, name string) *Queue {
	if i, found := slices.BinarySearchFunc(queues, name, func(q Queue, name string) int { return strings.Compare(q.Name, name) }); found {
		return &queues[i]
	}
	return nil
}

// Refuses reports whether it has reached a limit at which it refuses publishes.
func (q Queue) Refuses() bool {
	return slices.ContainsFunc(q.Limits(), func(l client.QueueLimit) bool { return l.Overflow == api.OverflowReject && l.Used >= l.Max })
}

// Title returns its name for a sentence, safe to show.
func (q Queue) Title() string { return q.names().Title(q.Name) }

// Label returns its name without its vhost.
func (q Queue) Label() string { return q.names().Label(q.Name) }

func (q Queue) names() words.Names { return func(string) string { return q.AMQPName } }

// RedriveName returns the name with which a command redrives only its dead-letter queue. That is its own name
// if it can be and AMQP has another one, because --vhost cannot name a dead-letter queue.
func (q Queue) RedriveName() string {
	if q.KeepsLetters() && q.Label() != q.Name {
		return q.Name
	}
	return q.DeadLetter
}

// Shown returns the state of the queue with its colour.
func (q Queue) Shown() State { return OfQueue(q.State()) }
