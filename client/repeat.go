package client

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// The cluster refuses an operation as busy if it cannot take it now, for example because a queue is
// full. Nothing was applied then, so the client may repeat the operation under a new operation number.
// This file decides how long to pause (busyPause), how many messages to try next (ramp), and when to
// give up (lastAttempt).
//
//   - Publish, Commit, Request, Take and Conn.Settle repeat on the goroutine of their caller, whatever the
//     cause (but see WithoutRetryBusy). The changes of messages in amend.go are repeated there too.
//   - The manager repeats the other operations, but only after a refusal that ends soon: the log entry
//     was full (ErrEntryFull), or the queue is dropping old messages (ErrMakingRoom). With WithRetryBusy,
//     it repeats asynchronous messages whatever the cause.
//
// sendqueue.go says how repeated messages keep their order.

const (
	// busyInitial and busyMax bound the pauses before a repeat, before jitter.
	busyInitial = 20 * time.Millisecond
	busyMax     = 2 * time.Second

	// answerMarginMax is the most time before a deadline in which no repeat begins.
	answerMarginMax = time.Second
)

// busyPause is the pause before a refused operation is repeated. It doubles with each
// refusal. The zero value is the state after an accepted operation.
type busyPause struct{ interval time.Duration }

// next returns the pause after a refusal, which is at least least. progress says that the
// refused frame was useful: a part of it was accepted, or it made the queue drop old messages.
func (p *busyPause) next(progress bool, least time.Duration) time.Duration {
	if progress || p.interval == 0 {
		p.interval = busyInitial
	}
	pause := p.interval/2 + rand.N(p.interval) // jitter: 50 % to 150 % of the interval
	p.interval = min(2*p.interval, busyMax)
	return max(pause, least)
}

// ramp limits the number of messages in an attempt after a refusal, because each attempt is written to
// the log, refused or not. The limit falls with a refusal and grows with each success, until it is
// lifted. The zero value has no limit.
//
// For example, a full queue accepts 600 of 1,000 messages. The next attempt has at most 600. If the
// queue accepts none of them, the limit is 300. After a success it is 600 again, and after another
// success it is lifted.
type ramp struct {
	most    int  // messages of the next attempt, at most batchMessages; 0: no limit
	crowded bool // an attempt has filled a log entry, so twice as many messages would be refused again
	pause   busyPause
}

func (p *ramp) slowed() bool { return p.most > 0 }

// limit returns how many of n messages the next attempt may have.
func (p *ramp) limit(n int) int { return min(n, cmp.Or(p.most, n)) }

// slow limits the attempts to one batch, if they have no limit.
func (p *ramp) slow() { p.most = cmp.Or(p.most, batchMessages) }

// lower sets the limit to at most n, unless n is 0.
func (p *ramp) lower(n int) {
	if n > 0 {
		p.most = p.limit(n)
	}
}

// passed raises the limit after an attempt of which no message has to be repeated. It doubles the
// limit, or adds only an eighth if an attempt has filled a log entry before.
func (p *ramp) passed() {
	if p.crowded {
		p.most += p.most/8 + 1
	} else {
		p.most *= 2
	}
	if p.most > batchMessages {
		p.most, p.crowded = 0, false
	}
	p.pause = busyPause{}
}

// refused lowers the limit after an attempt that ended with the refusal e. accepted is the number of
// its messages that were accepted. It returns the pause before the next attempt.
func (p *ramp) refused(accepted int, e *Error) time.Duration {
	p.slow()
	// CauseEntry means that the log entry was full. If it took none of these messages, other operations have filled
	// it, and a lower limit would not help.
	if accepted > 0 || e.Cause != api.CauseEntry {
		p.most = min(max(accepted, p.most/2, 1), batchMessages)
		p.crowded = e.Cause == api.CauseEntry
	}
	least := e.RetryAfter
	// These two causes mean that the queue is at its limit of messages or bytes.
	if accepted > 0 && (e.Cause == api.CauseMessages || e.Cause == api.CauseBytes) {
		least = 0 // RetryAfter is a guess, and consumers have just freed space in the queue: they would idle meanwhile
	}
	return p.pause.next(accepted > 0 || e.madeRoom(), least)
}

// answerMargin returns the last part of a timeout, in which no repeat begins. The answer might
// come too late, and the caller would get an unknown outcome in place of the refusal.
func answerMargin(timeout time.Duration) time.Duration { return min(timeout/4, answerMarginMax) }

// lastAttempt returns until when a call that begins now may be repeated; zero if ctx has no
// deadline.
func lastAttempt(ctx context.Context) time.Time {
	deadline, ok := ctx.Deadline()
	if !ok {
		return time.Time{}
	}
	return deadline.Add(-answerMargin(time.Until(deadline)))
}

// sleepBefore pauses before a repeat, and reports whether it may begin. If the pause would end
// after last, the time from lastAttempt, no repeat begins: it waits for the end of ctx and reports false.
func sleepBefore(ctx context.Context, pause time.Duration, last time.Time) bool {
	if !last.IsZero() && time.Now().Add(pause).After(last) {
		<-ctx.Done()
	}
	return sleep(ctx, pause)
}

// sleep waits for some time, and reports whether ctx is still running.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// madeRoom reports whether the refused operation made the queue drop old messages. Only
// repeats make it drop more, so the pauses do not grow.
func (e *Error) madeRoom() bool { return e.Cause == api.CauseRoom }

// endsSoon reports whether the next log entry may accept the refused operation.
func (e *Error) endsSoon() bool { return endsSoon(api.Verdict{Code: e.Code, Cause: e.Cause}) }

// endsSoon is the same for one result. api.StopBrief stands for the causes of ErrEntryFull and ErrMakingRoom.
func endsSoon(v api.Verdict) bool { return v.Code == api.CodeBusy && api.StopBrief.At(v) }

// isBusyFor reports whether e is a refusal as busy whose cause is among those that repeats stands for.
func (e *Error) isBusyFor(repeats api.Stop) bool {
	return e.Code == api.CodeBusy && repeats.At(api.Verdict{Code: e.Code, Cause: e.Cause})
}

// whileBusy calls try until it returns nil or an error other than busy, or until ctx ends.
// It pauses between the calls.
func whileBusy(ctx context.Context, try func() error) error {
	return repeatWhile(ctx, api.StopBusy, try)
}

// repeatWhile is like whileBusy, but repeats only after the refusals that repeats names.
func repeatWhile(ctx context.Context, repeats api.Stop, try func() error) error {
	var pause busyPause
	var refused *Error // the last refusal as busy
	last := lastAttempt(ctx)
	for {
		err := try()
		var e *Error
		switch {
		case errors.As(err, &e) && e.isBusyFor(repeats):
			refused = e
		// Success and other errors end the loop. Only a timeout after a refusal goes on, so that the caller gets
		// the refusal, which says more, when ctx has ended.
		case e == nil || e.Code != api.CodeTimeout || refused == nil:
			return err
		}
		if !sleepBefore(ctx, pause.next(refused.madeRoom(), refused.RetryAfter), last) {
			refused.wrapped = ctxError(ctx)
			return refused
		}
	}
}

// resume continues the refused controls and the send queues whose pause is over. It returns when the next pause
// ends, or zero if nothing is paused.
func (o *outbox) resume(now time.Time) (next time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	// pauses reports whether a pause is still running, and then notes its end in next.
	pauses := func(until time.Time) bool {
		if now.Before(until) {
			next = earliest(next, until)
			return true
		}
		return false
	}
	pauses(o.settles.notBefore) // only for next: the manager looks at this time itself when it takes settles
	o.repeated = slices.DeleteFunc(o.repeated, func(c *control) bool {
		// If the pause ends after the last attempt may begin, the control stays here until its caller withdraws it.
		tooLate := !c.last.IsZero() && c.notBefore.After(c.last)
		if tooLate || pauses(c.notBefore) {
			return false
		}
		c.sent = false
		o.controls = append(o.controls, c)
		return true
	})
	o.paused = slices.DeleteFunc(o.paused, func(l *sendQueue) bool {
		if pauses(l.notBefore) {
			return false
		}
		l.notBefore = time.Time{}
		o.schedule(l)
		o.dropIdle(l)
		return true
	})
	return next
}

// notApplied returns the error for an operation that was not applied in time. It was never
// sent, or was refused and waited to be sent again.
func (o *outbox) notApplied(op, resource string, refused *Error, cause error) *Error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.notAppliedLocked(op, resource, refused, cause)
}

func (o *outbox) notAppliedLocked(op, resource string, refused *Error, cause error) *Error {
	// reason says why the outbox sends nothing, for example that there is no leader. The error then names that.
	if refused == nil || o.reason != nil {
		return localError(api.CodeTimeout, op, resource, "", join(cause, o.reason))
	}
	e := refused.about(op, resource)
	e.wrapped = cause
	return e
}
