package console

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	deadMax      = 10_000 // dead letters that are sorted by error for a page
	errorsShown  = 200    // groups of dead letters on a page
	samplesShown = 3      // dead letters of each group
)

type deadLettersData struct {
	Queue   string
	Errors  []*deadError
	LeftOut int // groups beyond errorsShown
	Looked  int
	More    bool // there are more than deadMax
	Jobs    []job
}

// publishedHere is in place of the reason of a message that a program published to the
// dead-letter queue.
const publishedHere = "published here"

// deadLetter is what a page needs of a dead letter.
type deadLetter struct {
	id           client.MessageID
	reason, text string
	at           time.Time
}

// readDeadLetters returns the first dead letters of a queue, and whether there are more.
func readDeadLetters(ctx context.Context, conn *client.Conn, queue string) (all []deadLetter, more bool, err error) {
	for m, err := range conn.Browse(ctx, queue, client.Filter{}) {
		switch {
		case err != nil:
			return nil, false, err
		case len(all) == deadMax:
			return all, true, nil
		case m.Death == nil:
			all = append(all, deadLetter{id: m.ID, reason: publishedHere, at: m.EnqueuedAt})
		default:
			all = append(all, deadLetter{m.ID, m.Death.Reason, m.Death.Error, m.Death.At})
		}
	}
	return all, false, nil
}

// deadError are the dead letters with the same error. Its title is true of each of them.
type deadError struct {
	Title       string
	Reason      string
	Key         string
	First, Last time.Time
	IDs         []client.MessageID
	Command     *remedy.Command
	Others      int // dead letters with other errors that Command also redrives
	Offers      []offer

	pattern errorPattern
}

// Samples returns some of the dead letters.
func (e *deadError) Samples() []client.MessageID { return e.IDs[:min(len(e.IDs), samplesShown)] }

// byError sorts dead letters by their error, the most frequent first.
func byError(letters []deadLetter) (all []*deadError) {
	var patterns errorPatterns
	for _, l := range letters {
		patterns.learn(l.text)
	}
	known := map[string]*deadError{}
	for _, l := range letters {
		p := patterns.of(l.text)
		key := l.reason + ": " + p.key()
		e := known[key]
		if e == nil {
			e = &deadError{Title: cmp.Or(p.title(), l.reason), Reason: l.reason, Key: key, First: l.at, Last: l.at, pattern: p}
			known[key] = e
			all = append(all, e)
		}
		e.IDs = append(e.IDs, l.id)
		if l.at.Before(e.First) {
			e.First = l.at
		}
		if l.at.After(e.Last) {
			e.Last = l.at
		}
	}
	slices.SortStableFunc(all, func(a, b *deadError) int { return cmp.Compare(len(b.IDs), len(a.IDs)) })
	return all
}

// offerRedrive sets the command that comes closest to the button. It selects by a part of the error.
func (e *deadError) offerRedrive(queue string, letters []deadLetter) {
	if e.Reason == publishedHere {
		return // there is no queue to return to
	}
	e.Command = remedy.Ferry("dlq redrive", queue).Flag("--reset").Flag("--reason", e.Reason)
	part := e.pattern.longest()
	if part != "" {
		e.Command = e.Command.Flag("--error", part)
	}
	e.Others = -len(e.IDs)
	for _, l := range letters {
		if l.reason == e.Reason && strings.Contains(l.text, part) {
			e.Others++
		}
	}
}

func (c *caller) deadLetters(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	queue := words.FromPath(r.PathValue("queue"))
	letters, more, err := readDeadLetters(r.Context(), conn, queue)
	if err != nil {
		return view{}, err
	}
	all := byError(letters)
	d := deadLettersData{Queue: queue, Errors: all[:min(len(all), errorsShown)], LeftOut: max(0, len(all)-errorsShown),
		Looked: len(letters), More: more, Jobs: c.console.jobs.list(c.may)}
	for _, e := range d.Errors {
		if e.offerRedrive(queue, letters); e.Command != nil {
			e.Offers = c.offers(url.Values{"queue": {queue}, "error": {e.Key}}, "redrive")
		}
	}
	return view{Page: "deadletters", Title: "Dead letters of " + shown(strings.TrimSuffix(queue, api.DeadLetterSuffix)), Live: true, Data: d}, nil
}
