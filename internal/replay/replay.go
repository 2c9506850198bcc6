// Package replay runs the replays into the queues of the shards that a node leads.
//
// It is a client like any other, with the rights of the user who has started a replay. So limits, holds and rights
// apply as they are. It keeps nothing: each turn begins at the position that the queue has, and the state machine
// refuses a step that begins elsewhere (fsm/replay.go). Two nodes may therefore run one replay at once.
package replay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	lookEvery = 100 * time.Millisecond
	// A replay holds pages only during its turn. So turnsMax and stepsMax bound the memory, however many replays wait
	// for a full queue.
	turnsMax = 2
	stepsMax = 4 // in flight during a turn
	turnTime = time.Second
	// stepTimeout limits a call, so that a shard without a leader does not keep a turn.
	stepTimeout = 10 * time.Second

	pauseLeast = 10 * time.Millisecond
	pauseMost  = time.Second
	// ratePart is the part of a second that one step may take of a rate.
	ratePart = 10
)

// Options connect the replays with their node.
type Options struct {
	// Running returns the replays that the node has to run now.
	Running func() []fsm.RunningReplay
	// Commands returns how many commands the node has proposed as a leader.
	Commands func() int64
	// Connect returns a connection with the rights of a user.
	Connect func(ctx context.Context, user string) (*client.Conn, error)
	Rules   func() *access.Rules
	Log     *slog.Logger
}

// Run runs replays until ctx ends.
func Run(ctx context.Context, o Options) {
	var all sync.WaitGroup
	defer all.Wait()
	turns, running := make(chan struct{}, turnsMax), map[fsm.RunningReplay]context.CancelFunc{}
	shared := new(share)
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for ; ctx.Err() == nil; wait(ctx, tick.C) {
		next := map[fsm.RunningReplay]context.CancelFunc{}
		for _, x := range o.Running() {
			if next[x] = running[x]; next[x] == nil {
				own, stop := context.WithCancel(ctx)
				next[x] = stop
				all.Go(func() {
					(&runner{Options: o, RunningReplay: x, turns: turns, share: shared, limit: api.MaxItems}).run(own)
				})
			}
		}
		for x, stop := range running {
			if next[x] == nil {
				stop()
			}
		}
		running = next
	}
}

func wait(ctx context.Context, until <-chan time.Time) {
	select {
	case <-until:
	case <-ctx.Done():
	}
}

// runner runs the replays of one user into one queue.
type runner struct {
	Options
	fsm.RunningReplay
	turns chan struct{}
	share *share

	conn  *client.Conn
	limit int // of the messages in a step; it falls when the queue refuses them
	rate  *rate.Limiter

	used    use  // at the end of the last turn
	crowded bool // other clients have used the node until then
}

var errNotRunning = errors.New("the replay does not run")

func (r *runner) run(ctx context.Context) {
	defer r.disconnect()
	r.used = r.readUse()
	for pause := time.Duration(0); ctx.Err() == nil; wait(ctx, time.After(max(pause, r.ratePause()))) {
		if pause == pauseMost && !r.answers(ctx) {
			continue
		}
		select {
		case r.turns <- struct{}{}:
		case <-ctx.Done():
			return
		}
		id, moved, err := r.sharedTurn(ctx)
		<-r.turns
		pause = min(max(2*pause, pauseLeast), pauseMost)
		switch {
		case err == nil || moved:
			pause = 0
		case isSilence(err):
			pause = pauseMost
		case errors.Is(err, errNotRunning):
			pause = lookEvery
		case ctx.Err() == nil && isFinal(err):
			r.stop(ctx, id, err)
		}
	}
}

// answers reports whether the shards of the queue and its history answer. A replay that waits for one takes no turn
// from the others.
func (r *runner) answers(ctx context.Context) bool {
	if r.conn == nil {
		return true
	}
	q, err := r.conn.Queue(ctx, r.Queue)
	if err == nil && q.Replay != nil {
		_, err = r.conn.History(ctx, q.Replay.Source)
	}
	return !isSilence(err)
}

func isSilence(err error) bool {
	return errors.Is(err, client.ErrNoLeader) || errors.Is(err, client.ErrTimeout) || errors.Is(err, context.DeadlineExceeded)
}

// sharedTurn is a turn that leaves time for other clients, see share.go.
func (r *runner) sharedTurn(ctx context.Context) (id uint64, moved bool, err error) {
	if rest := r.share.restLeft(time.Now()); rest > 0 {
		wait(ctx, time.After(rest))
	}
	began, length := time.Now(), turnTime
	if r.crowded {
		length = sharedTurnTime
	}
	id, moved, err = r.turn(ctx, length)
	now := r.readUse()
	r.crowded, r.used = now.usedSince(r.used), now
	if r.crowded && moved {
		r.share.restAfter(began, now.at)
	}
	return id, moved, err
}

func (r *runner) readUse() use { return use{time.Now(), r.Commands() - r.share.steps.Load()} }

// isFinal reports whether a turn has failed for a reason that another turn would meet too.
func isFinal(err error) bool {
	for _, final := range []error{client.ErrIncomplete, client.ErrDenied, client.ErrNotFound, client.ErrInvalid, client.ErrTooLarge, errNoOwner} {
		if errors.Is(err, final) {
			return true
		}
	}
	return false
}

var errNoOwner = errors.New("the user who has started it was removed")

// stop stops a replay for a failure. That is the administrator's work, because the owner may have lost its rights.
// id is 0 if the replay could not be read.
func (r *runner) stop(ctx context.Context, id uint64, failure error) {
	r.disconnect()
	conn, err := r.Connect(ctx, access.AdminUser)
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }() // it has no unfinished operation
	q, err := conn.Queue(ctx, r.Queue)
	if err != nil || q.Replay == nil || q.Replay.Owner != r.Owner || (id != 0 && q.Replay.ID != id) {
		return
	}
	if errors.Is(failure, client.ErrIncomplete) {
		failure = fmt.Errorf("%w. Add --partial to replay the rest", failure)
	}
	if conn.Internal().ActOnReplay(ctx, r.Queue, api.ReplayStop, api.ReplayStep{ID: q.Replay.ID}, failure.Error()) == nil {
		r.Log.Warn("a replay has stopped: remove the cause and repeat its command, or cancel it", "queue", r.Queue, "error", failure)
	}
}

func (r *runner) connect(ctx context.Context) (err error) {
	user := access.AdminUser
	if rules := r.Rules(); r.Owner != "" && rules.HasUsers() {
		if user = r.Owner; rules.User(user) == nil {
			return errNoOwner
		}
	}
	if r.conn == nil {
		r.conn, err = r.Connect(ctx, user)
	}
	return err
}

func (r *runner) disconnect() {
	if r.conn != nil {
		_ = r.conn.Close() // the queue has the position
		r.conn = nil
	}
}

// turn publishes pages for a moment. It returns the ID of the replay, and whether its position has moved.
func (r *runner) turn(ctx context.Context, length time.Duration) (id uint64, moved bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, turnTime+stepTimeout)
	defer cancel()
	var q client.QueueInfo
	if err = r.connect(ctx); err == nil {
		q, err = r.conn.Queue(ctx, r.Queue)
	}
	if errors.Is(err, client.ErrClosed) {
		r.disconnect()
	}
	if err != nil {
		return 0, false, err
	}
	if q.Replay == nil || q.Replay.State != client.ReplayRunning || q.Replay.Owner != r.Owner {
		return 0, false, errNotRunning
	}
	x := r.conn.Internal().StoredReplay(q.Replay)
	k := transport.KeptQuery{Request: x.Request, Range: x.Range, Form: transport.KeptReplayed,
		// A job that waits already is not added again. But old content must not replace it, and a window would drop all.
		KeepIDs: q.Rules.Unique && !q.Rules.UniqueReplace && q.Settings.Dedup == 0}
	if rules := r.Rules(); r.Owner != "" && rules.HasUsers() && !rules.May(r.Owner, access.Admin, "") {
		k.UserID = r.Owner
	}
	if x.Request.History == api.HiddenName || x.Request.As == api.HiddenName {
		return x.ID, false, fmt.Errorf("%w: the user %s has lost a right that the replay needs", client.ErrDenied, r.Owner)
	}
	r.setRate(x.Rate)
	moved, err = r.steps(ctx, &x, &k, time.Now().Add(length))
	return x.ID, moved, err
}

// step is a page on its way to the queue.
type step struct {
	api.ReplayStep
	messages int
	done     chan error
}

// steps sends pages behind each other without waiting for their answers. After a refusal, the later ones no longer fit.
func (r *runner) steps(ctx context.Context, x *api.Replay, k *transport.KeptQuery, end time.Time) (moved bool, err error) {
	var inFlight []step
	var refused *step
	settle := func(keep int) {
		for ; len(inFlight) > keep; inFlight = inFlight[1:] {
			switch failure := <-inFlight[0].done; {
			case failure == nil:
				moved, r.limit = true, min(r.limit+r.limit/4+1, api.MaxItems)
			case refused == nil:
				refused, err = &inFlight[0], failure
			}
		}
	}
	for at := x.At; err == nil && at < x.Range.Last && time.Now().Before(end) && r.ratePause() == 0; {
		var page client.KeptPage
		if page, err = r.conn.Internal().ReadKept(ctx, k, at, r.pageLimit()); err == nil && !x.Partial {
			err = page.Lack(x.Request.History)
		}
		if err != nil {
			break
		}
		if r.rate != nil {
			r.rate.ReserveN(time.Now(), int(page.Count))
		}
		inFlight = append(inFlight, r.send(ctx, api.ReplayStep{ID: x.ID, From: at, To: page.Next, Missing: page.Missing}, &page))
		at = page.Next
		if len(page.Messages) > api.MaxMessageBytes || r.limit < api.MaxItems { // it is large, or the queue is full
			settle(0)
		}
		settle(stepsMax - 1)
	}
	settle(0)
	if refused != nil {
		err = r.afterRefusal(ctx, x, refused, err)
	}
	return moved, err
}

// send returns as soon as the step is in line.
func (r *runner) send(ctx context.Context, to api.ReplayStep, page *client.KeptPage) step {
	s, queued := step{to, int(page.Count), make(chan error, 1)}, make(chan struct{})
	r.share.steps.Add(1)
	inLine := sync.OnceFunc(func() { close(queued) })
	go func() {
		defer inLine()
		s.done <- r.conn.Internal().CommitReplayStep(ctx, r.Queue, to, page, inLine)
	}()
	<-queued
	return s
}

// afterRefusal makes the next steps smaller, and returns the error of the turn.
func (r *runner) afterRefusal(ctx context.Context, x *api.Replay, s *step, err error) error {
	ofMessage := errors.Is(err, client.ErrTooLarge) || errors.Is(err, client.ErrInvalid)
	if ofMessage || errors.Is(err, client.ErrBusy) {
		r.limit = max(1, s.messages/2)
		if s.messages > 1 {
			return nil
		}
	}
	switch {
	case !ofMessage:
		return err
	case !x.Partial:
		return fmt.Errorf("the queue refuses a message for good, which --partial would leave out: %w", err)
	}
	s.Missing++
	return r.conn.Internal().ActOnReplay(ctx, r.Queue, api.ReplayAdvance, s.ReplayStep, "")
}

func (r *runner) setRate(perSecond uint32) {
	switch {
	case perSecond == 0:
		r.rate = nil
	case r.rate == nil || r.rate.Limit() != rate.Limit(perSecond):
		r.rate = rate.NewLimiter(rate.Limit(perSecond), max(1, int(perSecond/ratePart)))
	}
}

func (r *runner) pageLimit() int {
	if r.rate == nil {
		return r.limit
	}
	return min(r.limit, r.rate.Burst())
}

// ratePause returns how long the rate allows no further page.
func (r *runner) ratePause() time.Duration {
	if r.rate == nil {
		return 0
	}
	return max(0, time.Duration((float64(r.rate.Burst())-r.rate.Tokens())/float64(r.rate.Limit())*float64(time.Second)))
}
