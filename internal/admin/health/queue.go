package health

import (
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/delayqueue"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	"github.com/ferrymq/ferrymq/transport/api"
)

// QueueState says in a word or two whether a queue works.
type QueueState string

// The states of a queue. If several are true, the first one counts.
const (
	PublishersWait QueueState = "publishers wait" // it is held, which harms other services
	Stopped        QueueState = "stopped"         // it is a subscription whose owner lacks a right on the topic
	Paused         QueueState = "paused"
	BreakerOpen    QueueState = "breaker open"
	Looping        QueueState = "requeue loop"
	GroupsParked   QueueState = "groups parked"
	HasLetters     QueueState = "dead letters" // it has no consumer, and all of its ready messages are dead letters
	NoConsumer     QueueState = "no consumer"
	Stuck          QueueState = "consumer stuck"
	Paced          QueueState = "paced"
	HalfOpen       QueueState = "breaker half-open" // it can last for ever, so it must hide no other cause
	Stalled        QueueState = "stalled"
	Empty          QueueState = "empty"
	Works          QueueState = "works"
)

// Queue is a queue with the signs that its counts do not show. A sign that the caller has not looked for is false.
type Queue struct {
	*client.QueueInfo

	// NoteHeld sets these.
	PublishersWait bool
	Paced          bool

	// Only the console finds these, because they take several samples or further requests.
	Stuck   bool // a consumer has leased one of its messages for long
	Looping bool // its messages keep returning without backoff
	Stalled bool // it delivers nothing, for another reason
}

// QueueOf returns a queue with the signs that the status of its cluster has.
func QueueOf(info *client.QueueInfo, cluster *client.ClusterInfo) Queue {
	q := Queue{QueueInfo: info}
	q.NoteHeld(cluster)
	return q
}

// NoteHeld sets PublishersWait and Paced if a leader reports that of the queue.
func (q *Queue) NoteHeld(cluster *client.ClusterInfo) {
	for i := range cluster.Groups {
		for _, h := range cluster.Groups[i].Held {
			if h.Name == q.Name && !h.Topic {
				q.PublishersWait = q.PublishersWait || h.PublishersWait()
				q.Paced = q.Paced || h.Slowed == api.ExplainPaced
			}
		}
	}
}

// State returns the state of the queue.
func (q Queue) State() QueueState {
	switch obstacle := q.Obstacle(); {
	case q.PublishersWait:
		return PublishersWait
	case q.Stopped:
		return Stopped
	case obstacle != "":
		return obstacle
	case q.Stuck && q.Leased > 0:
		return Stuck
	case q.Paced:
		return Paced
	case q.Breaker.State == client.BreakerHalfOpen && q.Backlog() > 0:
		return HalfOpen
	case q.Stalled && q.Ready+q.Parked > 0:
		return Stalled
	case q.Backlog() == 0:
		return Empty
	}
	return Works
}

// Obstacle returns the state that keeps its messages from consumers, or "". A held or stopped queue can have one too.
func (q Queue) Obstacle() QueueState {
	switch {
	case q.Paused:
		return Paused
	case q.Breaker.State == client.BreakerOpen:
		return BreakerOpen
	case q.Looping:
		return Looping
	case q.GroupsParked > 0:
		return GroupsParked
	case q.Ready == 0 || q.Connected() > 0 || q.Polled || q.IsDelayQueue():
		return ""
	case q.Ready <= q.Letters():
		return HasLetters
	}
	return NoConsumer
}

// Waiting returns the messages that are scheduled, or wait for a retry or for room in the dead-letter queue.
func (q Queue) Waiting() uint64 { return q.Scheduled + q.Retrying + q.Parked }

// Backlog returns all messages of the queue.
func (q Queue) Backlog() uint64 { return q.Ready + q.Leased + q.Waiting() }

// Connected returns the number of consumers that are connected.
func (q Queue) Connected() int { return q.Consumers - q.ConsumersDetached }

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
