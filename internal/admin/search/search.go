// Package search finds the messages with an ID, for `ferry trace` and the console. It asks the trace first. If
// that has forgotten something, it reads the histories, and the queues in which dead letters wait or all queues. It
// only reads. Start reading at Find. history.go builds the events of the messages that were found in queues, and
// kept.go has the part for histories.
package search

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	heldMax     = 100 // messages after which a search stops
	failuresMax = 3   // queues that may fail before a search stops, because each can take a timeout
)

// Options say what Find searches.
type Options struct {
	ID        string
	OwnIDOnly bool          // ID is a client.MessageID, and is not searched among the senders' IDs
	AllQueues bool          // otherwise only the dead letters and the histories are read
	From      *Position     // read the queues from here on, in the order of their names; nil: the shortest first
	Limit     time.Duration // after which no further page of a queue is read; 0: none
	Read      []client.ReadOption
	// Progress, if not nil, gets the estimated number of messages that were read, and that of all.
	Progress func(done, total uint64)
}

// Position is a place in the queues.
type Position struct {
	Queue string
	After uint64 // see client.Filter
}

// Held is a message that a queue has now.
type Held struct {
	Queue string
	client.BrowsedMessage
}

// Result is what a search has found.
type Result struct {
	Timeline client.Timeline // has only the events of the trace
	NoTrace  error           // why the node could not search a trace; otherwise nil
	Held     []Held
	Kept     []Kept
	Coverage *Coverage // nil if the trace was enough

	stored []client.TraceEvent // that only the Held messages remember
}

// Coverage says how much of the queues a search has read. It counts no empty queues.
type Coverage struct {
	AllQueues               bool
	Histories               bool      // some of the queues are histories
	Queues, QueuesTotal     int       // that were read to their end, and that were to be read
	Messages, MessagesTotal uint64    // likewise; the part of an unfinished queue is estimated
	Denied                  int       // further queues, on which the user lacks a right
	Unseen                  bool      // dead letters may have gone to queues that the user cannot list
	Failures                []string  // shards and queues that could not be read, in words
	Unavailable             bool      // one of the Failures may pass
	Next                    *Position // where the search has stopped; nil at the end
}

// Find searches for an ID. If ctx ends while it reads the queues, it returns the messages found so far.
func Find(ctx context.Context, conn *client.Conn, o Options) (*Result, error) {
	s := searcher{conn: conn, o: o}
	s.own, _ = OwnID(o.ID)
	listing, stop := context.WithCancel(ctx)
	listed := make(chan struct{})
	defer func() {
		stop()
		<-listed
	}()
	go func() { // beside the trace, so that a silent shard does not take its time twice
		defer close(listed)
		s.histories, s.unlisted = listHistories(listing, conn, o.Read)
	}()
	var err error
	if o.OwnIDOnly {
		s.Timeline, err = conn.TimelineOf(ctx, s.own, o.Read...)
	} else {
		s.Timeline, err = conn.Timeline(ctx, o.ID, o.Read...)
	}
	if errors.Is(err, client.ErrUnsupported) {
		s.NoTrace = err
	} else if err != nil {
		return nil, err
	}
	<-listed
	s.may = rightsOf(ctx, conn)
	if o.From == nil || o.From.Queue == "" {
		s.lookUpKept(ctx)
	}
	if o.AllQueues || !s.traceIsEnough() {
		s.Coverage = &Coverage{AllQueues: o.AllQueues}
		s.readAll(ctx, s.plan(ctx))
		s.addHistories(ctx)
	}
	return &s.Result, nil
}

// OwnID returns the message ID that a text can be.
func OwnID(text string) (client.MessageID, bool) {
	id, err := client.ParseMessageID(text)
	if err != nil || id.Index == 0 || id.Group >= 1<<16 { // a random UUID parses too, but has no such shard number
		return client.MessageID{}, false
	}
	return id, true
}

// searcher is one call of Find.
type searcher struct {
	Result
	conn *client.Conn
	o    Options
	own  client.MessageID // zero if the ID cannot be one
	may  func(access.Verb, string) bool

	histories []client.HistoryInfo // that have messages
	unlisted  error                // why some are missing
}

// rightsOf returns the expected rights of the user. The node decides, but would write each refusal into the audit log.
func rightsOf(ctx context.Context, conn *client.Conn) func(access.Verb, string) bool {
	if id, err := conn.Identity(ctx, client.Stale()); err == nil && id.Rights != nil && !id.WithoutUsers {
		return id.Rights.May
	}
	return func(access.Verb, string) bool { return true }
}

// traceIsEnough reports whether the trace has the latest events of all messages with the ID. Events of a
// sender's ID do not show that, because an older message may have the same ID.
func (s *searcher) traceIsEnough() bool {
	t := &s.Timeline
	return t.ID.Index != 0 || (t.FromIndex == 1 && t.From.IsZero() && len(t.Missing) == 0 && !t.More)
}

// part is the messages of one queue that a search reads.
type part struct {
	queue, title string
	states       []client.MessageState // nil: all
	messages     uint64
	published    uint64              // about the place of the last message
	bySender     bool                // the user may search it for a sender's ID
	history      *client.HistoryInfo // nil for a queue
}

// before estimates how many of the messages are not behind a place.
func (p *part) before(place uint64) uint64 {
	return p.messages - min(p.messages, p.published-min(p.published, place))
}

// plan returns the parts that the user may read, in the order of the search.
func (s *searcher) plan(ctx context.Context) (parts []part) {
	queues, targets := s.list(ctx)
	s.Coverage.Unseen = s.Coverage.Unseen && !s.may(access.Look, access.All)
	add := func(p part) {
		p.bySender = !s.o.OwnIDOnly && s.may(access.Consume, p.queue)
		switch {
		case p.messages == 0:
		case s.may(access.Look, p.queue) && (p.bySender || s.own.Index != 0):
			parts = append(parts, p)
			s.Coverage.QueuesTotal++
			s.Coverage.MessagesTotal += p.messages
			s.Coverage.Histories = s.Coverage.Histories || p.history != nil
		default:
			s.Coverage.Denied++
		}
	}
	for i := range queues {
		q := &queues[i]
		p := part{queue: q.Name, title: vhost.Title(q.Name, q.AMQPName), messages: depth(q), published: q.Published}
		if !s.o.AllQueues && !targets[q.Name] && !getsLetters(q) {
			p.states, p.messages = []client.MessageState{client.Parked}, q.Parked
		}
		add(p)
	}
	for i, h := range s.histories {
		add(part{queue: h.Name, title: vhost.Title(h.Name, ""), messages: h.Messages, published: h.Kept, history: &s.histories[i]})
	}
	if s.unlisted != nil {
		s.Coverage.fail("not all histories were listed", s.unlisted)
	}
	slices.SortFunc(parts, func(a, b part) int { return cmp.Compare(a.queue, b.queue) })
	if s.o.From == nil { // so that one long queue hides no other
		slices.SortStableFunc(parts, func(a, b part) int { return cmp.Compare(a.messages, b.messages) })
	}
	return parts
}

// list returns the queues that have messages, and the names of the dead-letter targets.
func (s *searcher) list(ctx context.Context) (queues []client.QueueInfo, targets map[string]bool) {
	var missing []string
	targets = map[string]bool{}
	for q, err := range s.conn.Queues(ctx, "", append(slices.Clip(s.o.Read), client.MissingShards(&missing))...) {
		if err != nil {
			s.Coverage.fail("not all queues were listed", err)
			break
		}
		targets[q.DeadLetterTarget] = true
		s.Coverage.Unseen = s.Coverage.Unseen || q.Rules.DeadLetterRoute.Set || q.DeadLetterTarget == api.HiddenName
		if depth(&q) > 0 {
			queues = append(queues, q)
		}
	}
	for _, shard := range missing {
		s.Coverage.fail("the queues of shard "+shard+" were not searched", errNoAnswer)
	}
	return queues, targets
}

var errNoAnswer = errors.New("it does not answer")

func (c *Coverage) fail(what string, err error) {
	c.Failures = append(c.Failures, fmt.Sprintf("%s: %v", what, err))
	c.Unavailable = c.Unavailable || !errors.Is(err, client.ErrUnsupported)
}

func depth(q *client.QueueInfo) uint64 {
	return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked
}

// getsLetters reports whether a queue has dead letters. That includes a queue in which AMQP programs let them
// wait until they expire into a retry, and where they are not counted as dead.
func getsLetters(q *client.QueueInfo) bool {
	return letters.Count(q) > 0 || (q.Rules.DeadLetterRoute.Set && q.Settings.TTL != 0 && q.Consumers == 0)
}

// readAll reads the parts until a limit is reached. It reads at least one page, so a continued search advances.
func (s *searcher) readAll(ctx context.Context, parts []part) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	c, began, failures := s.Coverage, time.Now(), 0
	advance := func(done uint64) {
		if s.o.Progress != nil {
			s.o.Progress(done, c.MessagesTotal)
		}
		if (s.o.Limit > 0 && time.Since(began) >= s.o.Limit) || failures == failuresMax {
			stop()
		}
	}
	from := cmp.Or(s.o.From, &Position{})
	for _, p := range parts {
		if p.queue < from.Queue {
			c.Queues, c.Messages = c.Queues+1, c.Messages+p.messages
			continue
		}
		at := Position{Queue: p.queue}
		if p.queue == from.Queue {
			at = *from
		}
		err := s.read(ctx, &p, at.After, func(place uint64) {
			at.After = place
			advance(c.Messages + p.before(place))
		})
		switch {
		case err == nil, errors.Is(err, client.ErrNotFound): // it was deleted meanwhile
			c.Queues, c.Messages = c.Queues+1, c.Messages+p.messages
		case ctx.Err() != nil, errors.Is(err, errEnough):
			c.Next, c.Messages = &at, c.Messages+p.before(at.After)
			return
		case errors.Is(err, client.ErrDenied):
			c.Denied, c.QueuesTotal, c.MessagesTotal = c.Denied+1, c.QueuesTotal-1, c.MessagesTotal-p.messages
		default:
			c.fail(p.title+" was not searched", err)
			failures++
		}
		advance(c.Messages)
	}
}

var errEnough = errors.New("enough messages were found")

// read adds the messages of a part that have the ID. It calls reached with each place up to which it has read.
func (s *searcher) read(ctx context.Context, p *part, after uint64, reached func(place uint64)) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if s.own.Index != 0 && after == 0 { // the node finds this one without reading the queue
		for m, err := range s.conn.Browse(ctx, p.queue, client.Filter{ID: s.own}, s.o.Read...) {
			if err != nil {
				return err
			}
			if m.ID == s.own {
				s.add(p, m)
				return nil
			}
		}
	}
	if !p.bySender {
		return nil
	}
	f := client.Filter{SenderID: s.o.ID, States: p.states, After: after}
	for m, err := range s.conn.Browse(ctx, p.queue, f, append(slices.Clip(s.o.Read), client.BrowseProgress(reached))...) {
		if err != nil {
			return err
		}
		if s.Found() >= heldMax {
			reached(m.Place - 1)
			return errEnough
		}
		s.add(p, m)
	}
	return nil
}

func (s *searcher) add(p *part, m client.BrowsedMessage) {
	if p.history != nil {
		s.addKept(p.history, m)
	} else {
		s.Held = append(s.Held, Held{p.queue, m})
	}
}

// Found returns the number of messages that were found in queues and histories.
func (r *Result) Found() int { return len(r.Held) + len(r.Kept) }

// Summary returns one sentence about the searched queues and messages.
func (c *Coverage) Summary() string {
	where := "the dead letters"
	if c.AllQueues {
		where = "all queues"
	}
	if c.Histories {
		where += " and the histories"
	}
	switch {
	case c.QueuesTotal == 0:
		return "searched " + where + ": there are no messages"
	case c.Queues < c.QueuesTotal:
		return fmt.Sprintf("searched a part of %s: about %d of %s, and %d of %s to the end", where,
			c.Messages, api.Count(c.MessagesTotal, "message"), c.Queues, api.Count(c.QueuesTotal, "queue"))
	}
	return fmt.Sprintf("searched %s: %s in %s", where, api.Count(c.Messages, "message"), api.Count(c.Queues, "queue"))
}

// Gaps returns in words what a search could not read in the queues, and why it has no trace.
func (r *Result) Gaps() (gaps []string) {
	if r.NoTrace != nil {
		gaps = append(gaps, r.NoTrace.Error())
	}
	c := r.Coverage
	if c == nil {
		return gaps
	}
	if c.Unseen {
		gaps = append(gaps, "a dead-letter exchange or target can lead to queues on which you have no right, and those were not searched")
	}
	if c.Denied > 0 {
		gaps = append(gaps, "left out "+api.Count(c.Denied, "queue")+" on which you lack the right look or consume")
	}
	if c.Next != nil && r.Found() >= heldMax {
		gaps = append(gaps, "the search has stopped after "+api.Count(r.Found(), "message")+" with this ID")
	}
	return append(gaps, c.Failures...)
}
