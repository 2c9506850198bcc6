package settings

import (
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

// maxCounted limits the messages that a forecast reads. Beyond it, a number is an upper bound.
const maxCounted = 10_000

const (
	unrouted     = "the exchange permanently deletes those that it routes to no queue"
	waitNoLonger = "those that wait for a route can be deleted permanently"
)

// Effect is what a change does to the messages that a queue has.
type Effect struct {
	Flag    string // of the setting that causes it
	Text    string
	Loses   bool   // it may delete messages, now or later
	Deletes uint64 // the most that it deletes at once, or at the next publish
	Letters uint64 // the most messages that it turns into dead letters
}

// Forecast compares a queue before and after a change.
type Forecast struct {
	Was, Next *client.QueueInfo
	Letters   uint64 // in its dead-letter queue

	browse func(queue string) browsed // nil: numbers that depend on single messages are upper bounds
}

type browsed = iter.Seq2[client.BrowsedMessage, error]

func messagesIn(q *client.QueueInfo) uint64 {
	return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked
}

// Effects returns what the change does to the messages and dead letters of the queue.
func (f *Forecast) Effects() []Effect {
	was, next, n := &f.Was.Rules, &f.Next.Rules, messagesIn(f.Was)
	all, messages := slices.Concat(f.onLetters(), f.onBacklog()), api.Count(n, "message")
	add := func(happens, loses bool, flag, format string, args ...any) {
		if happens {
			all = append(all, Effect{Flag: flag, Loses: loses, Text: fmt.Sprintf(format, args...)})
		}
	}
	add(n > 0 && f.Next.Settings.TTL != f.Was.Settings.TTL, false, "ttl",
		"it applies only to messages that are published from now on, and does not change the expiry of the %s in the queue", messages)
	add(n > 0 && next.MinAgeMs < was.MinAgeMs, true, "min-age",
		"it has %s, which can then expire before they have waited %s", messages, duration.Format(f.Was.Options().MinAge))
	if letters := api.Count(f.Letters, "dead letter"); n+f.Letters > 0 {
		const lost = "it has %s and %s, which are lost when the queue deletes itself"
		add(next.AutoDelete && !was.AutoDelete, true, "auto-delete", lost, messages, letters)
		add(next.ExpiresAfterMs > 0 && next.ExpiresAfterMs != was.ExpiresAfterMs, true, "expires-after", lost, messages, letters)
	}
	return all
}

func forwards(q *client.QueueInfo) bool {
	return q.DeadLetterTarget != "" || q.Rules.DeadLetterRoute.Set
}

// letterTTL returns after how long dead letters expire, or 0. They do not while they have a target or exchange.
func letterTTL(q *client.QueueInfo) time.Duration {
	if forwards(q) {
		return 0
	}
	return q.Options().DeadLetterTTL
}

func (f *Forecast) reroutes() bool {
	return f.Next.Rules.DeadLetterRoute.Set && f.Next.Rules.DeadLetterRoute != f.Was.Rules.DeadLetterRoute
}

func (f *Forecast) onLetters() []Effect {
	has := "it has " + api.Count(f.Letters, "dead letter") + ", and "
	dropsUnrouted := f.Next.Rules.DeadLetterRoute.Set && !f.Next.Rules.KeepRejected
	switch ttl, old := letterTTL(f.Next), letterTTL(f.Was); {
	case f.Letters == 0:
	case ttl > 0 && (old == 0 || ttl < old):
		n, exact := f.countOldest(f.Was.DeadLetter, f.Letters, func(m *client.BrowsedMessage) bool {
			return m.Death == nil || time.Since(m.Death.At) >= ttl
		})
		if n == 0 { // they may be old enough a moment later
			return []Effect{{Flag: "dlq-ttl", Loses: true, Text: has + "each is deleted permanently when it is " + duration.Format(ttl) + " old"}}
		}
		return []Effect{{Flag: "dlq-ttl", Loses: true, Deletes: n,
			Text: has + "those older than " + duration.Format(ttl) + " are deleted permanently at once" + amount(n, exact, "dead letter")}}
	case f.reroutes():
		return []Effect{{Flag: Exchange.Flag, Loses: true, Text: has + unrouted}}
	case dropsUnrouted && f.Was.Rules.KeepRejected:
		return []Effect{{Flag: "keep-rejected", Loses: true, Text: has + waitNoLonger}}
	case dropsUnrouted && f.Was.AMQPDeclaration != "" && f.Next.Rules.DropDeadLetters && !f.Was.Rules.DropDeadLetters:
		return []Effect{{Flag: "drop-dead-letters", Loses: true, Text: has + waitNoLonger}}
	case forwards(f.Next) && f.Next.Rules.DropDeadLetters: // as AMQP declares a queue
		for _, l := range f.newLimits() {
			if l.Name == api.LimitReadyBytes || (l.Name == api.LimitReady && l.Used+f.Letters > l.Max) {
				return []Effect{{Flag: l.Name, Loses: true, Text: has + "those above the limit can be deleted permanently while their target is full"}}
			}
		}
	}
	return nil
}

// newLimits returns the limits that drop the oldest messages, and did not do so in the same way before.
func (f *Forecast) newLimits() []client.QueueLimit {
	was := f.Was.Limits()
	return slices.DeleteFunc(f.Next.Limits(), func(l client.QueueLimit) bool {
		drops := l.Overflow == api.OverflowDropOldest || (l.CountsReady() && !f.Next.Rules.RefuseWhenFull)
		return !drops || (slices.Contains(was, l) && f.Was.Rules.RefuseWhenFull == f.Next.Rules.RefuseWhenFull && !f.reroutes())
	})
}

// onBacklog returns the effect of the limit that drops the most messages.
func (f *Forecast) onBacklog() (all []Effect) {
	var most uint64
	for _, l := range f.newLimits() {
		n, exact := f.above(l)
		if n <= most {
			continue
		}
		if l.Name == api.LimitReadyBytes && f.Was.AMQPDeclaration != "" { // its limit may count only bodies
			exact = false
		}
		e, fate := Effect{Flag: l.Name}, "become dead letters"
		switch ttl := letterTTL(f.Next); {
		case f.Next.Rules.DeadLetterRoute.Set:
			e.Loses, fate = true, fate+", and "+unrouted
		case f.Next.Rules.DropDeadLetters && !forwards(f.Next):
			e.Loses, e.Deletes, fate = true, n, "are deleted permanently"
		case ttl > 0:
			e.Loses, fate = true, fate+", which are deleted permanently after "+duration.Format(ttl)
		}
		e.Letters = n - e.Deletes
		e.Text = "it has " + api.Count(messagesIn(f.Was), "message") + ", and the oldest ones above the limit " + fate + amount(n, exact, "message")
		if !l.CountsReady() {
			e.Text += ", at the next publish"
		}
		all, most = []Effect{e}, n
	}
	return all
}

// above returns how many messages exceed a limit. It counts all as ready, because they may become so.
func (f *Forecast) above(l client.QueueLimit) (n uint64, exact bool) {
	all, left := messagesIn(f.Was), f.Was.Bytes
	switch {
	case l.Name == api.LimitMessages || l.Name == api.LimitReady:
		return all - min(all, l.Max), all == f.Was.Ready
	case left <= l.Max:
		return 0, true
	case all != f.Was.Ready:
		return all, false
	}
	return f.countOldest(f.Was.Name, all, func(m *client.BrowsedMessage) bool {
		over := left > l.Max
		left -= min(left, uint64(m.Bytes))
		return over
	})
}

// countOldest counts the messages of a queue before the first one that is not hit. It returns all if it
// cannot tell, for example without the right look.
func (f *Forecast) countOldest(queue string, all uint64, hit func(*client.BrowsedMessage) bool) (n uint64, exact bool) {
	if f.browse == nil {
		return all, false
	}
	for m, err := range f.browse(queue) {
		if err != nil || n == maxCounted {
			return all, false
		}
		if !hit(&m) {
			break
		}
		n++
	}
	return n, true
}

func amount(n uint64, exact bool, noun string) string {
	if exact {
		return ": " + api.Count(n, noun)
	}
	return ": up to " + api.Count(n, noun)
}
