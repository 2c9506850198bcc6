// Package status says what the answers of a cluster mean: which nodes answer, how a shard is, and
// whether a queue works. Pages and findings both use it, so that they agree.
package status

import (
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/delayqueue"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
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

// The states of a queue.
var (
	Paused         = State{"paused", Blocked}
	BreakerOpen    = State{"breaker open", Blocked}
	HalfOpen       = State{"breaker half-open", Notice}
	GroupsParked   = State{"groups parked", Blocked}
	NoConsumer     = State{"no consumer", Blocked}
	HasLetters     = State{"dead letters", Blocked}
	Stuck          = State{"consumer stuck", Blocked}
	Looping        = State{"requeue loop", Blocked}
	Stalled        = State{"stalled", Blocked}
	PublishersWait = State{"publishers wait", Urgent}
	Paced          = State{"paced", Blocked}
	Stopped        = State{"stopped", Urgent}
	Empty          = State{"empty", ""}
	Works          = State{"works", Good}
)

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
	*client.QueueInfo
	In, Out float32       // messages a second that are published and acked
	Failing float32       // attempts a second that fail
	Left    float32       // messages a second that leave in any way: also dead, expired or deleted
	Rated   bool          // the rates are known, which takes two samples
	Age     time.Duration // of the oldest ready message; 0 if there is none
	Stuck   bool          // a consumer has leased one of its messages for long
	Looping bool          // its messages keep returning without backoff
	Stalled bool          // it delivers nothing, for a reason that its counts do not show

	PublishersWait bool // the leader reports it as a held queue
	Paced          bool // the leader slows its deliveries down
}

// Find returns the queue with a name in a list that is sorted by name, or nil.
func Find(queues []Queue, name string) *Queue {
	if i, found := slices.BinarySearchFunc(queues, name, func(q Queue, name string) int { return strings.Compare(q.Name, name) }); found {
		return &queues[i]
	}
	return nil
}

// IsDeadLetters reports whether the queue has the dead letters of another.
func (q Queue) IsDeadLetters() bool { return q.DeadLetter == "" }

// Letters returns how many of its messages are dead letters.
func (q Queue) Letters() uint64 { return letters.Count(q.QueueInfo) }

// KeepsLetters reports whether its dead letters stay in its dead-letter queue.
func (q Queue) KeepsLetters() bool { return q.DeadLetterTarget == "" && !q.Rules.DeadLetterRoute.Set }

// IsDelayQueue reports whether its messages only wait to expire and be forwarded, as in a retry loop.
func (q Queue) IsDelayQueue() bool { return q.delaySigns().Recognized() }

// MayBeDelayQueue reports whether it is a delay queue, or will count as one when a message has expired.
func (q Queue) MayBeDelayQueue() bool { return q.delaySigns().Possible() }

func (q Queue) delaySigns() delayqueue.Signs {
	return delayqueue.Signs{ForwardsExpired: q.Settings.ExpiredDead && !q.KeepsLetters(), TTL: q.Settings.TTL,
		Consumers: q.Consumers, Delivered: q.Delivered, Taken: q.Taken, Acked: q.Acked, Expired: q.Expired}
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

// Waiting returns the messages that are neither ready nor leased, like WAITING of `ferry queue list`.
func (q Queue) Waiting() uint64 { return q.Scheduled + q.Retrying + q.Parked }

// Backlog returns all messages of the queue.
func (q Queue) Backlog() uint64 { return q.Ready + q.Leased + q.Waiting() }

// Connected returns the number of consumers that are connected.
func (q Queue) Connected() int { return q.Consumers - q.ConsumersDetached }

// State returns the state of the queue, according to a sample.
func (q Queue) State() State {
	switch {
	case q.Paused:
		return Paused
	case q.Breaker.State == client.BreakerOpen:
		return BreakerOpen
	case q.Looping:
		return Looping
	case q.GroupsParked > 0:
		return GroupsParked
	case q.Ready > 0 && q.Connected() <= 0 && !q.Polled && !q.IsDelayQueue():
		if q.Ready <= q.ForwardedLetters {
			return HasLetters
		}
		return NoConsumer
	case q.Stopped:
		return Stopped
	case q.Stuck && q.Leased > 0:
		return Stuck
	case q.PublishersWait:
		return PublishersWait
	case q.Paced:
		return Paced
	case q.Breaker.State == client.BreakerHalfOpen && q.Backlog() > 0: // it can last for ever, so it must hide no other cause
		return HalfOpen
	case q.Stalled && q.Ready+q.Parked > 0:
		return Stalled
	case q.Backlog() == 0:
		return Empty
	}
	return Works
}
