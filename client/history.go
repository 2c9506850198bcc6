package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A history keeps the messages of a queue, a topic or an exchange, also after they were acked. This file creates,
// lists and reads histories, and replay.go publishes their messages again. A history is a queue with the name
// HistoryName(source): Browse, DeleteMessages, PurgeQueue and DeleteQueue work on it.

// HistoryName returns the name of the history of a source.
func HistoryName(source string) string { return source + api.HistorySuffix }

// HistorySettings say until when a history keeps a message. The oldest messages leave at the first of the three limits.
type HistorySettings struct {
	// Exchange says that the source is an exchange or a topic of SNS, and not a queue or topic.
	Exchange bool
	// For is the age, from one second to ten years.
	For time.Duration
	// MaxBytes and MaxMemory limit the disk space and the memory on each node. The limits of all histories may add
	// up to a third of what a node has, see Conn.HistoryRoom.
	MaxBytes, MaxMemory uint64
	// Shared replaces these two by one allowance for all shared histories of a shard, which the cluster chooses.
	// SNS's ArchivePolicy uses it.
	Shared bool
}

// HistoryInfo describes a history.
type HistoryInfo struct {
	Name, Source string
	Settings     HistorySettings // for a shared history, the limits are those of the allowance

	Messages      uint64
	Bytes, Memory uint64    // as the limits count them
	Oldest        time.Time // when its oldest message was published; zero: it is empty
	// WholeSince is the time after which it has every message. It is zero if it lacks none.
	WholeSince time.Time
	// Reach is for how long it keeps a message at the traffic so far. That is less than Settings.For if a limit of
	// size comes first.
	Reach time.Duration
	// NearsLimit says that it has most of a limit of size, and that its Reach is clearly less than Settings.For.
	NearsLimit bool

	Kept    uint64 // messages since it was created
	Expired uint64 // that have left at their age
	Cut     uint64 // that have left earlier, at a limit of size

	Owner    string // the user whose rights it needs; "" if the cluster had no users then
	Stopped  bool   // it gets no messages, because Owner lacks the rights manage and consume on the source
	NoSource bool   // the source was deleted; it goes on if one with that name is created
}

func historyInfoFrom(name string, h *api.HistoryInfo) *HistoryInfo {
	if h == nil {
		return nil
	}
	s := &h.Settings
	return &HistoryInfo{
		Name: name, Source: s.Source,
		Settings: HistorySettings{s.Exchange, time.Duration(s.AgeMs) * time.Millisecond, s.Max.Bytes, s.Max.Memory, s.Shared},
		Messages: h.Messages, Bytes: h.Size.Bytes, Memory: h.Size.Memory, Oldest: timeOf(h.OldestMs), WholeSince: timeOf(h.LacksMs),
		Reach: h.Reach(time.Now()), NearsLimit: h.NearsLimit(time.Now()),
		Kept: h.Kept, Expired: h.Expired, Cut: h.Cut, Owner: h.Owner, Stopped: h.Stopped, NoSource: h.NoSource,
	}
}

// Keep creates or changes the history of a source, which must exist at first. A lower limit deletes messages. The
// user becomes the owner, and needs the rights manage and consume on the source, and declare on the history.
func (c *Conn) Keep(ctx context.Context, source string, s HistorySettings) error {
	const op = "keep the history of"
	m := transport.Keep{Settings: api.HistorySettings{Source: source, Exchange: s.Exchange, AgeMs: uint64(roundUp(max(s.For, 0))),
		Max: api.HistorySize{Bytes: s.MaxBytes, Memory: s.MaxMemory}, Shared: s.Shared}}
	if fault := m.Settings.Fault(); fault != "" {
		return errorf(api.CodeInvalid, op, source, "%s", fault)
	}
	if err := c.requireVersion(ctx, api.VersionHistories, op, source); err != nil {
		return err
	}
	keep := func() error { return c.change(ctx, transport.OpKeep, op, source, &m, &m.OpHeader) }
	err := onceRaised(ctx, keep)
	if e, ok := errors.AsType[*Error](err); !ok || e.Cause != api.CauseHistoryShard {
		return err
	}
	shard, name := c.router.current().shardOf(source).name, HistoryName(source)
	if _, err := c.AssignNames(ctx, shard, name); err != nil {
		return fmt.Errorf("a history must be in the shard of its source, so this needs `%v`: %w", remedy.Ferry("shard assign", shard, name), err)
	}
	return keep()
}

// History describes the history of a source. The error Is ErrNotFound if there is none.
func (c *Conn) History(ctx context.Context, source string, opts ...ReadOption) (HistoryInfo, error) {
	info, err := c.Queue(ctx, HistoryName(source), opts...)
	switch queue, isDeadLetters := strings.CutSuffix(source, api.DeadLetterSuffix); {
	case isDeadLetters && errors.Is(err, ErrNotFound):
		return HistoryInfo{}, errorf(api.CodeNotFound, "read the history of", source, "a dead-letter queue can have none: the history of %s also keeps the messages that die there", queue)
	case errors.Is(err, ErrNotFound), err == nil && info.History == nil:
		return HistoryInfo{}, errorf(api.CodeNotFound, "read the history of", source, "it has none: ferry keep starts one")
	case err != nil:
		return HistoryInfo{}, err
	}
	return *info.History, nil
}

// Histories lists the histories whose names begin with prefix, ordered by name. If it fails, the last pair has the
// error.
func (c *Conn) Histories(ctx context.Context, prefix string, opts ...ReadOption) iter.Seq2[HistoryInfo, error] {
	return func(yield func(HistoryInfo, error) bool) {
		for q, err := range c.queueList(ctx, "list histories", transport.Query{Kind: transport.QueryHistories, Name: prefix}, opts) {
			switch {
			case hasCode(err, api.CodeUnsupported): // a node of the last release, whose cluster has none
			case err != nil:
				yield(HistoryInfo{}, err)
			case q.History != nil && !yield(*q.History, nil):
				return
			}
		}
	}
}

// HistoryRoom returns what the limits of a new history may be, beside those that the nodes of its source have.
func (c *Conn) HistoryRoom(ctx context.Context, source string) (bytes, memory uint64, err error) {
	const op = "read the room for the history of"
	var room api.HistoryRoom
	if err = c.requireVersion(ctx, api.VersionHistories, op, source); err == nil {
		err = c.query(ctx, op, transport.Query{Kind: transport.QueryHistoryRoom, Name: source}, &room, nil)
	}
	free := room.Max.Less(room.Taken)
	return free.Bytes, free.Memory, err
}

// KeptMessage is a message in a history.
type KeptMessage struct {
	MessageRef
	PublishedAt time.Time
	Message
}

// ReadHistory returns the messages that a replay with these options would select, in order and as they were kept.
// Without As, these are all messages of the range. It ignores To, Rate and Progress, and the filters of SNS. It needs
// the right consume on the history. If it fails, the last pair has the error.
func (c *Conn) ReadHistory(ctx context.Context, source string, o ReplayOptions) iter.Seq2[KeptMessage, error] {
	return func(yield func(KeptMessage, error) bool) {
		request, err := o.request(source, o.As)
		var in api.HistoryRange
		if err == nil {
			in, err = c.replayRange(ctx, &request, o.Partial)
		}
		if err != nil {
			yield(KeptMessage{}, err)
			return
		}
		for page, err := range c.keptPages(ctx, transport.KeptQuery{Request: request, Range: in, Form: transport.KeptAsIs}, o.Partial) {
			for list := wire.NewCursor(page.Messages); err == nil && list.Left() > 0; {
				m := KeptMessage{MessageRef: MessageRef{list.Uint(), MessageID{page.group, list.Uint(), list.Uint32()}}, PublishedAt: time.UnixMilli(int64(list.Uint()))}
				if m.Message, _, err = MessageOf(list.Bytes()); err == nil && !yield(m, nil) {
					return
				}
			}
			if err != nil {
				yield(KeptMessage{}, err)
				return
			}
		}
	}
}

// KeptPage is a page of a history. It has the places up to Next.
type KeptPage struct {
	transport.KeptReply
	Next  uint64
	group uint32
}

// Lack returns why the page lacks messages, or nil.
func (p *KeptPage) Lack(history string) error {
	switch {
	case p.Fault != "":
		return incomplete(history, "%s", p.Fault)
	case p.Missing > 0:
		return incomplete(history, "%s of the range left the history before their turn", api.Count(p.Missing, "message"))
	}
	return nil
}

// ErrIncomplete means that a history lacks messages of a range. ReplayOptions.Partial accepts the rest.
var ErrIncomplete = errors.New("the history does not have the whole range")

func incomplete(history, format string, args ...any) error {
	return fmt.Errorf("replay %s: %w: %s", strings.TrimSuffix(history, api.HistorySuffix), ErrIncomplete, fmt.Sprintf(format, args...))
}

// ReadKept returns the page of a history behind a place. It has no more than limit messages.
func (c Internal) ReadKept(ctx context.Context, k *transport.KeptQuery, after uint64, limit int) (KeptPage, error) {
	const op = "read history"
	q := transport.BrowseQuery{Queue: k.Request.History, After: after, Limit: uint32(limit), Envelopes: c.opts.envelopes, Kept: k}
	for {
		var reply transport.BrowseReply
		group, err := c.queryGroup(ctx, op, transport.Query{Kind: transport.QueryBrowse, Name: q.Queue, Body: q.AppendTo(nil)}, &reply, nil)
		switch {
		case err != nil:
			return KeptPage{}, err
		case reply.Kept == nil:
			return KeptPage{}, errorf(api.CodeUnsupported, op, q.Queue, "the node knows no histories: upgrade all nodes")
		case reply.Next > after || k.Range.Incarnation == 0:
			return KeptPage{*reply.Kept, reply.Next, group}, nil
		case !reply.Kept.Large || q.Large:
			return KeptPage{}, errorf(api.CodeMalformed, op, q.Queue, "a page that goes nowhere")
		}
		q.Large, q.Limit = true, 1
	}
}

// keptPages returns the pages of a range. It reads each while the caller has the one before. Unless partial is set,
// a page that lacks messages is an error.
func (c *Conn) keptPages(ctx context.Context, k transport.KeptQuery, partial bool) iter.Seq2[KeptPage, error] {
	type result struct {
		page KeptPage
		err  error
	}
	return func(yield func(KeptPage, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		results := make(chan result, 1)
		read := func(after uint64) {
			page, err := c.Internal().ReadKept(ctx, &k, after, api.MaxItems)
			if err == nil && !partial {
				err = page.Lack(k.Request.History)
			}
			results <- result{page, err}
		}
		more := k.Range.After < k.Range.Last
		if more {
			go read(k.Range.After)
		}
		for more {
			r := <-results
			if more = r.err == nil && r.page.Next < k.Range.Last; more {
				go read(r.page.Next)
			}
			if !yield(r.page, r.err) && more {
				cancel()
				<-results
				return
			}
		}
	}
}

// largest returns the size of the headers and the body of the page's first message, for transport.KeptReplayed.
func (p *KeptPage) largest() int {
	var info record.Info
	list := wire.NewCursor(p.Messages)
	_ = info.Peek(list.Bytes()) // the node refuses a malformed one
	return info.Logical
}
