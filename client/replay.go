package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	durations "github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A replay publishes the messages of a history (history.go) to a queue again. The cluster runs it, and keeps its
// position in that queue. So the calls here only start, watch and end it.

// Moment is a time, or an age. The zero value is none.
type Moment struct{ millis int64 }

// At returns the moment at a time.
func At(t time.Time) Moment { return Moment{max(1, t.UnixMilli())} }

// Ago returns the moment so long before the start of a replay, by the clock of the cluster.
func Ago(d time.Duration) Moment { return Moment{-max(1, roundUp(d))} }

// ParseMoment parses an age such as 2h or 3d, or a time such as 2027-01-09T14:00:00Z. The text "" is the zero value.
func ParseMoment(text string) (Moment, error) {
	if text == "" {
		return Moment{}, nil
	}
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return At(t), nil
	}
	if d, err := durations.Parse(text); err == nil && d >= 0 {
		return Ago(d), nil
	}
	return Moment{}, fmt.Errorf("%.60q is neither an age such as 2h or 3d, nor a time with its zone such as 2027-01-09T14:00:00Z", text)
}

// String returns a text for ParseMoment.
func (m Moment) String() string {
	switch {
	case m.millis < 0:
		return durations.Format(time.Duration(-m.millis) * time.Millisecond)
	case m.millis > 0:
		return time.UnixMilli(m.millis).UTC().Format(time.RFC3339Nano)
	}
	return ""
}

func (m Moment) from(now time.Time) int64 {
	if m.millis < 0 {
		return now.UnixMilli() + m.millis
	}
	return m.millis
}

// ReplayOptions say which messages a replay publishes, and where.
type ReplayOptions struct {
	// To is the queue that gets the messages. "" is the source, if that is a queue.
	To string
	// As is the queue whose bindings, or whose subscription with its filter and form, select the messages. "" is To.
	As string
	// All selects every message, whatever the bindings and filters are.
	All bool

	// Since and Until limit the time at which the messages were published. Until is not included. Their zero values
	// are the oldest message, and the start of the replay.
	Since, Until Moment
	// UntilSubscribed leaves out the messages that reached the queue when they were published. So a new subscriber
	// gets each message once.
	UntilSubscribed bool
	// Message selects a single message, in place of a range.
	Message MessageID

	// Partial accepts a range that the history does not have in full. Otherwise the error Is ErrIncomplete.
	Partial bool
	// Rate limits the messages per second; 0: no limit.
	Rate int
	// Progress is called by Replay several times a second, if it is not nil.
	Progress func(ReplayInfo)
}

// request checks the options, and returns the part that selects messages.
func (o *ReplayOptions) request(source, as string) (api.ReplayRequest, error) {
	r := api.ReplayRequest{History: HistoryName(source), As: as, SinceMs: o.Since.millis, UntilMs: o.Until.millis,
		UntilSubscribed: o.UntilSubscribed, Message: api.MessageID(o.Message)}
	if o.All {
		r.As = ""
	}
	fault, now := "", time.Now()
	switch {
	case o.Rate < 0 || int64(o.Rate) > math.MaxUint32:
		fault = fmt.Sprintf("the rate %d is not 0 to %d", o.Rate, uint32(math.MaxUint32))
	case o.All && (o.As != "" || o.UntilSubscribed):
		fault = "all messages are selected, so no queue's bindings or subscription can apply"
	case o.Message != MessageID{} && (o.Since != Moment{} || o.Until != Moment{}):
		fault = "it takes either one message or a range of time"
	case o.Until != Moment{} && o.Until.from(now) <= o.Since.from(now):
		fault = fmt.Sprintf("the end of the range, %v, is not after its beginning, %v", o.Until, o.Since)
	default:
		return r, checkQueue("replay", source)
	}
	return r, errorf(api.CodeInvalid, "replay", source, "%s", fault)
}

// ReplayState is the state of a replay.
type ReplayState = api.ReplayState

const (
	ReplayRunning   = api.ReplayRunning
	ReplayStopped   = api.ReplayStopped // by an interrupt or a failure; a replay with the same options continues it
	ReplayDone      = api.ReplayDone
	ReplayCancelled = api.ReplayCancelled
)

// ReplayInfo describes a replay.
type ReplayInfo struct {
	ID      uint64
	Source  string
	Options ReplayOptions // with which it is continued
	State   ReplayState
	Failure string // why it has stopped; "" if it was interrupted
	Owner   string // the user with whose rights it runs; "" in a cluster without users
	Started time.Time

	// Handled is the number of messages in the range that it has looked at so far, and Total that of all.
	Handled, Total uint64
	Published      uint64
	Skipped        uint64 // unique jobs that the queue had already
	Missing        uint64 // messages that the history lacked, or that could not be published
	// Cut is the time of the history's oldest message at the start, if the range began before that.
	Cut time.Time
	// Continued says that the call which has returned this has found the replay, and started none.
	Continued bool

	stored api.Replay
}

func replayInfoFrom(queue string, r *api.Replay) *ReplayInfo {
	if r == nil {
		return nil
	}
	q := &r.Request
	o := ReplayOptions{To: queue, As: q.As, All: q.As == "", Since: Moment{q.SinceMs}, Until: Moment{q.UntilMs}, UntilSubscribed: q.UntilSubscribed,
		Message: MessageID(q.Message), Partial: r.Partial, Rate: int(r.Rate)}
	return &ReplayInfo{ID: r.ID, Source: strings.TrimSuffix(q.History, api.HistorySuffix), Options: o, State: r.State, Failure: r.Failure, Owner: r.Owner,
		Started: timeOf(r.StartedMs), Handled: r.At - r.Range.After, Total: r.Range.Last - r.Range.After,
		Published: r.Published, Skipped: r.Skipped, Missing: r.Missing, Cut: timeOf(r.Range.CutMs), stored: *r}
}

// ReplayCount is what a replay would do.
type ReplayCount struct {
	Messages uint64    // that it would publish
	Repeats  uint64    // those of them that the queue got when they were published
	Missing  uint64    // messages of the range that the history lacks, or that cannot be published
	Cut      time.Time // as in ReplayInfo
}

// CountReplay is a dry run of Replay. It publishes nothing.
func (c *Conn) CountReplay(ctx context.Context, source string, o ReplayOptions) (n ReplayCount, err error) {
	request, _, err := c.replayTarget(ctx, source, &o)
	var in api.HistoryRange
	if err == nil {
		in, err = c.replayRange(ctx, &request, o.Partial)
	}
	if err != nil {
		return n, err
	}
	n.Cut = timeOf(in.CutMs)
	for page, err := range c.keptPages(ctx, transport.KeptQuery{Request: request, Range: in}, o.Partial) {
		if err != nil {
			return n, err
		}
		n.Messages, n.Repeats, n.Missing = n.Messages+uint64(page.Count), n.Repeats+uint64(page.Repeats), n.Missing+page.Missing
	}
	if request.As != o.To {
		n.Repeats = 0
	}
	return n, nil
}

// replayTarget sets o.To, and returns the request and the last replay into that queue.
func (c *Conn) replayTarget(ctx context.Context, source string, o *ReplayOptions) (api.ReplayRequest, *ReplayInfo, error) {
	named := o.To != ""
	o.To = cmp.Or(o.To, source)
	request, err := o.request(source, cmp.Or(o.As, o.To))
	if err == nil {
		err = c.requireVersion(ctx, api.VersionHistories, "replay", source)
	}
	var h HistoryInfo
	if err == nil {
		h, err = c.History(ctx, source)
	}
	var to QueueInfo
	if err == nil {
		to, err = c.Queue(ctx, o.To)
	}
	if !named && h.Name != "" && (h.Settings.Exchange || errors.Is(err, ErrNotFound)) {
		err = errorf(api.CodeInvalid, "replay", source, "it is no queue, so name the queue that gets the messages (--to)")
	} else if err == nil && to.History != nil {
		err = errorf(api.CodeInvalid, "replay into", o.To, "this is a history, which is only read")
	} else if err == nil && to.DeadLetter == "" {
		err = errorf(api.CodeInvalid, "replay into", o.To, "a dead-letter queue is filled by the system only")
	} else if err == nil && o.As != "" && o.As != source && !h.Settings.Exchange { // an SNS subscription may lack its queue
		_, err = c.Queue(ctx, o.As)
	}
	return request, to.Replay, err
}

// replayRange returns the range of a request, which must be whole unless partial is set.
func (c *Conn) replayRange(ctx context.Context, request *api.ReplayRequest, partial bool) (api.HistoryRange, error) {
	page, err := c.Internal().ReadKept(ctx, &transport.KeptQuery{Request: *request}, 0, 0)
	switch in := page.Range; {
	case err != nil || partial || in.IsWhole():
		return in, err
	case in.CutMs != 0:
		return in, incomplete(request.History, "it reaches back only to %v", Moment{in.CutMs})
	default:
		return in, incomplete(request.History, "it lacks %s (deleted or not kept)", api.Count(in.Missing, "message"))
	}
}

// StartReplay starts a replay, and does not wait for it. QueueInfo.Replay shows its progress. It needs the rights
// consume on the history and publish on the queue, for as long as it runs.
//
// A queue has one replay at a time. If an unfinished one has the same range and selection, it goes on from where it
// is. With any other, the error Is ErrInUse.
func (c *Conn) StartReplay(ctx context.Context, source string, o ReplayOptions) (ReplayInfo, error) {
	return c.startReplay(ctx, source, &o, false)
}

func (c *Conn) startReplay(ctx context.Context, source string, o *ReplayOptions, awaits bool) (ReplayInfo, error) {
	request, last, err := c.replayTarget(ctx, source, o)
	m := transport.Replay{Queue: o.To, Action: api.ReplayStart, Replay: api.Replay{Request: request, Rate: uint32(o.Rate), Partial: o.Partial, Awaited: awaits}}
	switch {
	case err != nil:
	case last != nil && last.stored.Resumes(&request, awaits):
		m.Action, m.Step.ID = api.ReplayContinue, last.ID
	default:
		m.Replay.Range, err = c.replayRange(ctx, &request, o.Partial)
	}
	var r transport.Result
	if err == nil {
		err = onceRaised(ctx, func() (err error) {
			r, err = c.result(ctx, transport.OpReplay, "replay into", o.To, &m, &m.OpHeader)
			return err
		})
	}
	if err != nil {
		return ReplayInfo{}, err
	}
	info, err := c.replayWithID(ctx, o.To, r.Value)
	if err != nil && !errors.Is(err, ErrConflict) { // it has started all the same
		m.Replay.ID, m.Replay.State, m.Replay.At = r.Value, ReplayRunning, m.Replay.Range.After
		info, err = *replayInfoFrom(o.To, &m.Replay), nil
	}
	info.Continued = r.Value != r.Index
	return info, err
}

func (c *Conn) replayWithID(ctx context.Context, queue string, id uint64) (ReplayInfo, error) {
	q, err := c.Queue(ctx, queue)
	if err == nil && (q.Replay == nil || q.Replay.ID != id) {
		err = errorf(api.CodeConflict, "replay into", queue, "the replay has ended, and another has taken its place")
	}
	if err != nil {
		return ReplayInfo{}, err
	}
	return *q.Replay, nil
}

const (
	replayPoll = 100 * time.Millisecond
	// replayParting limits the call by which Replay stops the replay, or marks it as seen.
	replayParting = 5 * time.Second
)

// Replay is like StartReplay, and waits for the end, also while the cluster has no leader. The queue gets the messages
// in their order, behind those that it has. If ctx ends, the replay is stopped.
//
// After any error, or a crash of the program, call it again with the same options. It then continues, or returns the
// result of the replay that has ended meanwhile. So each message is published once.
func (c *Conn) Replay(ctx context.Context, source string, o ReplayOptions) (ReplayInfo, error) {
	info, err := c.startReplay(ctx, source, &o, true)
	if err != nil {
		return info, err
	}
	for continued := info.Continued; info.State == ReplayRunning && ctx.Err() == nil; info.Continued = continued {
		if o.Progress != nil {
			o.Progress(info)
		}
		select {
		case <-time.After(replayPoll):
		case <-ctx.Done():
		}
		if now, err := c.replayWithID(ctx, o.To, info.ID); err == nil {
			info = now
		} else if ctx.Err() == nil && !asError(err).Retryable && !errors.Is(err, context.DeadlineExceeded) {
			return info, err
		}
	}
	parting, cancel := context.WithTimeout(context.WithoutCancel(ctx), replayParting)
	defer cancel()
	switch info.State {
	case ReplayRunning:
		if err := c.Internal().ActOnReplay(parting, o.To, api.ReplayStop, api.ReplayStep{ID: info.ID}, ""); err != nil && !errors.Is(err, ErrConflict) {
			return info, fmt.Errorf("%w, and the replay may go on, because it could not be stopped: %v", ctx.Err(), err)
		}
		if last, err := c.replayWithID(parting, o.To, info.ID); err == nil {
			last.Continued, info = info.Continued, last
		}
		return info, ctx.Err()
	case ReplayStopped:
		return info, errorf(api.CodeConflict, "replay into", o.To, "it has stopped: %s", cmp.Or(info.Failure, "another user or command has interrupted it"))
	case ReplayCancelled:
		return info, errorf(api.CodeConflict, "replay into", o.To, "it was cancelled")
	}
	_ = c.Internal().ActOnReplay(parting, o.To, api.ReplaySeen, api.ReplayStep{ID: info.ID}, "") // or else the next call gets this result
	return info, nil
}

// CancelReplay ends the unfinished replay into a queue for good. The messages that it has published stay. The replay
// of another user needs the right manage on the queue. The error Is ErrNotFound if none is unfinished.
func (c *Conn) CancelReplay(ctx context.Context, queue string) (ReplayInfo, error) {
	q, err := c.Queue(ctx, queue)
	if err == nil && (q.Replay == nil || !q.Replay.State.Unfinished()) {
		err = errorf(api.CodeNotFound, "cancel the replay into", queue, "none is unfinished")
	}
	if err == nil {
		err = c.Internal().ActOnReplay(ctx, queue, api.ReplayCancel, api.ReplayStep{ID: q.Replay.ID}, "")
	}
	if err != nil {
		return ReplayInfo{}, err
	}
	return c.replayWithID(ctx, queue, q.Replay.ID)
}

// The other calls are for nodes.

// StoredReplay returns a replay as the cluster has it.
func (Internal) StoredReplay(r *ReplayInfo) api.Replay { return r.stored }

// StartReplayOnce is like StartReplay, but a repeat starts no second replay even if the first is done. That holds until
// api.ReplaySeen, or until another replay takes its place.
func (c Internal) StartReplayOnce(ctx context.Context, source string, o ReplayOptions) (ReplayInfo, error) {
	return c.startReplay(ctx, source, &o, true)
}

// ActOnReplay acts on the replay step.ID into a queue. failure is for api.ReplayStop.
func (c Internal) ActOnReplay(ctx context.Context, queue string, action api.ReplayAction, step api.ReplayStep, failure string) error {
	m := transport.Replay{Queue: queue, Action: action, Step: step}
	m.Replay.Failure = strings.ToValidUTF8(failure[:min(len(failure), api.MaxReplayFailureBytes)], "")
	return c.change(ctx, transport.OpReplay, "replay into", queue, &m, &m.OpHeader)
}

// CommitReplayStep publishes the messages of a page, and moves the position of a replay. It makes one attempt. It calls
// queued, unless it fails first, as soon as any later step is sure to be sent behind this one.
func (c Internal) CommitReplayStep(ctx context.Context, queue string, step api.ReplayStep, page *KeptPage, queued func()) error {
	ctl := &control{op: transport.OpReplay, name: "replay into", resource: queue, callerRetries: true, queued: queued,
		encode: func(dst []byte, h transport.OpHeader) []byte {
			return transport.Replay{OpHeader: h, Queue: queue, Action: api.ReplayAdvance, Step: step}.AppendTo(dst)
		},
	}
	if n := int(page.Count); n > 0 {
		ctl.op, ctl.count, ctl.messages, ctl.bytes = transport.OpCommit, n, n, len(page.Messages)
		if n == 1 { // the node would close the connection at a frame above its limit
			ctl.largest = page.largest()
		}
		ctl.encode = func(dst []byte, h transport.OpHeader) []byte {
			return transport.Commit{OpHeader: h, Publishes: []transport.CommitPublish{{Queue: queue, Count: page.Count, Records: page.Messages}}, Replay: &step}.AppendTo(dst)
		}
	}
	_, err := c.shardConnOf(queue).operate(ctx, ctl, nil)
	return err
}
