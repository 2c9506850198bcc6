package fsm

import (
	"fmt"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A replay publishes the messages of a history to a queue. The leader of that queue runs it as an ordinary client
// (package replay), so the history may be in another shard. The state has only its position, in the queue.
//
// Each commit of the replay moves the position, and is refused unless it begins there. So no message is published
// twice or left out, whichever nodes run the replay, and however often they are interrupted.

var noSuchReplay = Result{Code: api.CodeConflict, Detail: "the replay has ended or moved on"}

// setReplay stores the replay into a queue.
func (s *view) setReplay(q *queue, r api.Replay) {
	if r.State == api.ReplayRunning && r.At == r.Range.Last {
		r.State = api.ReplayDone
	}
	q.replay = &r
	if r.State == api.ReplayRunning {
		s.replaying.Set(q.id, struct{}{})
	} else {
		s.replaying.Delete(q.id)
	}
}

// RunningReplay is a replay that the leader has to run.
type RunningReplay struct{ Queue, Owner string }

func (s *view) RunningReplays() (all []RunningReplay) {
	for _, id := range s.replaying.Keys() {
		q, _ := s.queues.Get(id)
		all = append(all, RunningReplay{q.name, q.replay.Owner})
	}
	return all
}

// actOnReplay carries out a Replay. The value of its result is the ID of the replay.
func (s *state) actOnReplay(x *session, c *command.Replay) Result {
	if !s.version.KeepsHistories() {
		return needsHistories
	}
	q := s.queueNamed(c.Queue)
	switch {
	case q == nil && s.isTopic(c.Queue):
		return Result{Code: api.CodeInvalid, Detail: "a replay goes to a queue, not to a topic: name one of its subscriptions"}
	case q == nil:
		return s.notFound(c.Queue, "")
	case c.Action == api.ReplayStart:
		return s.startReplay(x, q, &c.Replay)
	case q.replay == nil || q.replay.ID != c.Step.ID:
		return noSuchReplay
	}
	r := *q.replay
	switch {
	case c.Action == api.ReplayContinue:
		return s.continueReplay(x, q, r, &c.Replay)
	case !s.mayChangeReplay(x, q):
		return notYourReplay
	case c.Action == api.ReplaySeen:
		r.Awaited = false
	case c.Action == api.ReplayStop && r.State == api.ReplayRunning:
		if failure := c.Replay.Failure; len(failure) > api.MaxReplayFailureBytes || !utf8.ValidString(failure) {
			return Result{Code: api.CodeInvalid, Detail: "the failure of a replay is at most 1024 bytes of UTF-8"}
		}
		r.State, r.Failure = api.ReplayStopped, c.Replay.Failure
	case c.Action == api.ReplayCancel && r.State.Unfinished():
		r.State, r.Awaited = api.ReplayCancelled, false
	case c.Action == api.ReplayAdvance && stepFits(&r, &c.Step):
		r.At, r.Missing = c.Step.To, r.Missing+c.Step.Missing
	default:
		return noSuchReplay
	}
	s.setReplay(q, r)
	return Result{Value: r.ID}
}

var notYourReplay = Result{Code: api.CodeDenied, Detail: "the replay is another user's, so this needs the right manage on the queue"}

func (s *view) mayChangeReplay(x *session, q *queue) bool {
	return !s.access.HasUsers() || x.user() == q.replay.Owner || s.access.Rules.May(x.user(), access.Manage, q.name)
}

// startReplay starts a replay, or continues that of an interrupted command with the same request.
func (s *state) startReplay(x *session, q *queue, wanted *api.Replay) Result {
	request, in := &wanted.Request, &wanted.Range
	switch was := q.replay; {
	case q.kept != nil:
		return onlyRead
	case q.deadLetter == 0:
		return Result{Code: api.CodeInvalid, Detail: "a dead-letter queue is filled by the system only"}
	case q.lifetime.dormant:
		return queueDormant
	case nameFault("history", request.History) != "" || len(request.As) > api.MaxNameBytes || in.After > in.Last || in.Last > maxSequence:
		return Result{Code: api.CodeInvalid, Detail: "the history or the range of the replay is invalid"}
	case was != nil && was.Resumes(request, wanted.Awaited):
		return s.continueReplay(x, q, *was, wanted)
	case was != nil && was.State.Unfinished():
		return Result{Code: api.CodeInUse, Detail: "another replay into " + q.name + " is unfinished: wait for it, continue it, or cancel it"}
	case s.replaying.Len() >= api.MaxReplays:
		return tooManyReplays
	}
	s.setReplay(q, api.Replay{Request: *request, Range: *in, Rate: wanted.Rate, Partial: wanted.Partial, Awaited: wanted.Awaited,
		ID: s.index, State: api.ReplayRunning, Owner: s.creatorOf(x), StartedMs: s.clock.WallMillis, At: in.After})
	return Result{Value: s.index}
}

var tooManyReplays = Result{Code: api.CodeTooLarge, Detail: "the shard runs 256 replays, which is the limit: wait for some, or cancel them"}

// continueReplay lets a replay go on with the user as its owner, unless it is done.
func (s *state) continueReplay(x *session, q *queue, r api.Replay, wanted *api.Replay) Result {
	switch {
	case r.State == api.ReplayCancelled || r.Request != wanted.Request: // the node has checked the rights for wanted
		return noSuchReplay
	case r.State == api.ReplayStopped && s.replaying.Len() >= api.MaxReplays:
		return tooManyReplays
	}
	r.State, r.Failure, r.Owner = api.ReplayRunning, "", s.creatorOf(x)
	r.Rate, r.Partial, r.Awaited = wanted.Rate, r.Partial || wanted.Partial, r.Awaited || wanted.Awaited
	s.setReplay(q, r)
	return Result{Value: r.ID}
}

func stepFits(r *api.Replay, step *api.ReplayStep) bool {
	return r != nil && r.State == api.ReplayRunning && step.ID == r.ID && step.From == r.At &&
		step.To > step.From && step.To <= r.Range.Last && step.Missing <= step.To-step.From
}

// checkStep returns why a commit cannot be a step of a replay, or CodeOK.
func (b *batch) checkStep(x *session, c *command.Commit) Result {
	if len(b.targets) != 1 || b.targets[0].queue == nil || len(c.Settles) > 0 {
		return Result{Code: api.CodeInvalid, Detail: "a step of a replay publishes to one queue, and settles nothing"}
	}
	q := b.targets[0].queue
	switch {
	case !stepFits(q.replay, c.Replay):
		return noSuchReplay
	case !b.s.mayChangeReplay(x, q):
		return notYourReplay
	}
	var more load
	for i := range b.messages {
		more = more.plus(loadOf(b.messages[i].size, b.messages[i].headers))
	}
	alone := more.messages == 1 && q.messageCount() == 0
	switch {
	case alone && q.dropsAt(more, 1) != api.CauseNone:
		return Result{Code: api.CodeTooLarge, Detail: "the queue would drop it at once, because of its limits"}
	case !alone && q.dropsAt(more, replayShare) != api.CauseNone:
		return Result{Code: api.CodeBusy, Cause: q.dropsAt(more, replayShare), RetryAfterMs: api.RetryFullMillis}
	}
	return Result{}
}

// replayShare is the part of a limit that a replay fills, if the queue drops messages at that limit. The rest is for
// new messages.
const replayShare = 2

// dropsAt returns a limit at which the queue would drop messages, if it had more, and the limit were smaller by a
// factor.
func (q *queue) dropsAt(more load, factor uint64) api.Cause {
	cause := api.CauseNone
	if q.settings.Overflow != api.OverflowReject {
		cause = q.within(factor*(q.messageCount()+more.messages), factor*(q.bytes+more.bytes))
	}
	switch r, ready := q.rules(), q.limitedReady(); {
	case cause != api.CauseNone || r.RefuseWhenFull:
	case !r.MaxReady.Allows(factor * (ready.messages + more.messages)):
		return api.CauseMessages
	case !r.MaxReadyBytes.Allows(factor * (ready.bytes + q.limitedBytes(more))):
		return api.CauseBytes
	}
	return cause
}

// takeStep moves the position of a replay whose messages are stored.
func (b *batch) takeStep(step *api.ReplayStep) {
	q := b.targets[0].queue
	r := *q.replay
	r.At, r.Missing = step.To, r.Missing+step.Missing
	for _, v := range b.verdicts {
		if v.Code == api.CodeDuplicate {
			r.Skipped++
		} else {
			r.Published++
		}
	}
	b.s.setReplay(q, r)
}

// checkReplays checks the replays, and the index of those that run.
func (s *checker) checkReplays() error {
	running := 0
	for _, q := range s.queues.Values() {
		r := q.replay
		if r == nil {
			continue
		}
		_, listed := s.replaying.Get(q.id)
		running += int(bit(listed))
		if r.State < api.ReplayRunning || r.State > api.ReplayCancelled || listed != (r.State == api.ReplayRunning) || r.At < r.Range.After || r.At > r.Range.Last {
			return fmt.Errorf("replay into queue %d: %+v", q.id, *r)
		}
	}
	if running != s.replaying.Len() {
		return fmt.Errorf("%d replays run, %d listed", running, s.replaying.Len())
	}
	return nil
}
