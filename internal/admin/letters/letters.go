// Package letters counts dead letters and groups them by cause, so that the console and the commands
// agree. It only reads. Start reading at Read.
package letters

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	lettersMax  = 10_000  // of one queue that are grouped
	messagesMax = 100_000 // among which they are searched
	causesMax   = 200     // of one queue
)

// MoveTaskLabel begins the names of the labels in which the SQS door keeps its redrives. They are no part of a
// queue's definition.
const MoveTaskLabel = "sqs.move."

// CopiesWarning is shown with a Cause that is Copied.
const CopiesWarning = "Other queues got copies of these letters. Redrive those of only one queue, or the work is done twice."

// ShortenedWarning is shown with a Cause that is Shortened.
const ShortenedWarning = "Some of these errors were shortened, because the failed messages of all queues took too much memory. " +
	"A search by error sees only what is left. Redrive or purge old dead letters to make room."

// Count returns how many messages of a queue are dead letters.
func Count(q *client.QueueInfo) uint64 {
	if q.DeadLetter == "" {
		return q.Ready + q.Leased + q.Scheduled + q.Retrying
	}
	return q.ForwardedLetters
}

// Unseen returns a warning if a queue has forwarded dead letters, and the user may lack the rights to find or
// return them. Otherwise, and if the rights cannot be read, it returns "".
func Unseen(ctx context.Context, conn *client.Conn, q *client.QueueInfo) string {
	if q.Dead == 0 || (q.DeadLetterTarget == "" && !q.Rules.DeadLetterRoute.Set) {
		return ""
	}
	holders, where := q.DeadLetterTarget, "its dead-letter target"
	if holders == "" {
		holders, where = vhost.Of(q.Name).Prefix()+access.All, "the queues behind its dead-letter exchange"
	} else if client.CheckName(holders) != nil {
		holders = access.All // the node has hidden the name
	}
	if id, err := conn.Identity(ctx); err != nil || id.Rights == nil ||
		!slices.ContainsFunc(append(access.MoveVerbs(), access.Look), func(v access.Verb) bool { return !id.Rights.May(v, holders) }) {
		return ""
	}
	return q.Name + " forwards its dead letters. They are found only if you have the right look on " + where +
		", and returned only with manage and consume there"
}

// Parked returns a warning if a queue had dead letters that a redrive of its dead-letter queue does not reach, or "".
func Parked(q *client.QueueInfo) string {
	if q.Parked == 0 {
		return ""
	}
	return fmt.Sprintf("%s waited in %s for room in %s. Another redrive moves them", api.Count(q.Parked, "dead letter"), q.Name, q.DeadLetter)
}

// Summary returns the line of an error that names its cause: the last one that is no frame of a stack trace.
func Summary(text string) string {
	text, _, _ = strings.Cut(text, "\ngoroutine ") // Go does not indent its frames
	for _, line := range slices.Backward(strings.Split(text, "\n")) {
		if strings.IndexAny(line, " \t") != 0 && strings.ContainsFunc(line, unicode.IsLetter) && !strings.HasPrefix(line, "Node.js v") {
			return strings.TrimSuffix(line, "\r")
		}
	}
	return text
}

// Causes are the dead letters in one queue.
type Causes struct {
	All     []*Cause           // the most frequent first
	LeftOut int                // rarer causes
	Looked  int                // dead letters that were grouped
	Copied  []client.MessageID // letters that an exchange has also routed to other queues, where they have the same IDs
	More    bool               // the queue has more messages than were read
}

// Cause has the dead letters that died in the same queue for the same reason, with the same Summary.
type Cause struct {
	Title       string // true of each of them, and safe to show
	Key         string // identifies it in a form
	DiedIn      string
	Reason      string
	Failures    int    // the most that one of them had
	Example     string // the whole error of the first
	First, Last time.Time
	IDs         []client.MessageID
	Command     *remedy.Command // returns them; nil if the user has no right on DiedIn
	Others      int             // dead letters of other causes that Command also returns
	Copied      bool            // an exchange has also routed some of them to other queues
	Shortened   bool            // some have only a part of their error, to save memory

	pattern errorPattern
}

type letter struct {
	id                   client.MessageID
	diedIn, reason, text string
	at                   time.Time
	copied               bool
	failures             int
}

// Read groups the first dead letters in a queue that match a filter.
func Read(ctx context.Context, conn *client.Conn, queue string, f client.Filter) (c Causes, _ error) {
	var found []letter
	read := 0
	for m, err := range conn.Browse(ctx, queue, f) {
		if err != nil {
			return c, err
		}
		if c.More = len(found) == lettersMax || read == messagesMax; c.More {
			break
		}
		read++
		if m.Death != nil && m.State != client.Parked {
			found = append(found, letter{m.ID, m.Death.Queue, m.Death.Reason, m.Death.Error, m.Death.At, m.Copied, m.Death.Failures})
			if m.Copied {
				c.Copied = append(c.Copied, m.ID)
			}
		}
	}
	all := byCause(queue, found)
	c.All, c.LeftOut, c.Looked = all[:min(len(all), causesMax)], max(0, len(all)-causesMax), len(found)
	for _, cause := range c.All {
		cause.setCommand(queue, found)
	}
	return c, nil
}

func isForwarded(queue string) bool { return !strings.HasSuffix(queue, api.DeadLetterSuffix) }

func byCause(queue string, letters []letter) (all []*Cause) {
	summary := Summary
	if slices.ContainsFunc(letters, func(l letter) bool { return lacksMiddle(l.text) }) {
		summary = summaryEnds
	}
	var patterns errorPatterns
	for _, l := range letters {
		patterns.learn(summary(l.text))
	}
	known := map[string]*Cause{}
	for _, l := range letters {
		p := patterns.of(summary(l.text))
		key := l.reason + ": " + p.key()
		if isForwarded(queue) {
			key = l.diedIn + " " + key
		}
		c := known[key]
		if c == nil {
			c = &Cause{Title: cmp.Or(p.title(), l.reason), Key: key, DiedIn: l.diedIn, Reason: l.reason, Example: l.text, First: l.at, Last: l.at, pattern: p}
			known[key] = c
			all = append(all, c)
		}
		c.IDs, c.Copied = append(c.IDs, l.id), c.Copied || l.copied
		c.Failures = max(c.Failures, l.failures)
		c.Shortened = c.Shortened || isShortened(l.text)
		if l.at.Before(c.First) {
			c.First = l.at
		}
		if l.at.After(c.Last) {
			c.Last = l.at
		}
	}
	slices.SortStableFunc(all, func(a, b *Cause) int { return cmp.Compare(len(b.IDs), len(a.IDs)) })
	return all
}

// setCommand sets the command that comes closest to the cause. It selects by a part of the error.
func (c *Cause) setCommand(queue string, letters []letter) {
	if client.CheckName(c.DiedIn) != nil {
		return // the node has hidden the name
	}
	c.Command = remedy.Ferry("dlq redrive", queue)
	if isForwarded(queue) {
		c.Command = c.Command.Flag("--forwarded").Flag("--died-in", c.DiedIn)
	}
	c.Command = c.Command.Flag("--reset").Flag("--reason", c.Reason)
	part := c.pattern.longest()
	if part != "" {
		c.Command = c.Command.Flag("--error", part)
	}
	c.Others = -len(c.IDs)
	for _, l := range letters {
		if l.diedIn == c.DiedIn && l.reason == c.Reason && strings.Contains(l.text, part) {
			c.Others++
		}
	}
}
