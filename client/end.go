package client

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Done returns a channel that is closed when the Conn can no longer publish or consume: after Close, after
// another process has taken its session over, and as WithFixedSession says. Call Close in any case.
func (c *Conn) Done() <-chan struct{} { return c.ended.Done() }

// Err returns why the channel of Done is closed, or nil while it is open.
func (c *Conn) Err() error { return context.Cause(c.ended) }

// End is like Close, but waits until the cluster has ended the session in every shard, also across a change
// of leader. Its consumers are gone then, and its messages return to their queues without a failure. End
// does not wait for earlier publishes and settles: call Flush for that. If ctx ends first, End closes the
// Conn and returns an error that Is ErrUnknownOutcome, and the session expires later.
func (c *Conn) End(ctx context.Context) error {
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	defer c.Close()
	shardConns := c.shardConns.all()
	for _, sc := range shardConns {
		_ = sc.do(ctx, func(m *manager) { m.ending.wanted = true }) // if it fails, the wait below ends too
	}
	for _, sc := range shardConns {
		select {
		case <-sc.m.ending.done:
		case <-sc.m.done: // the manager has stopped, so there is nothing to wait for
		case <-ctx.Done():
			return localError(api.CodeUnknownOutcome, "end", "", "", ctxError(ctx))
		}
	}
	return nil
}

// ending is the state of Conn.End in one shard connection. The manager goroutine owns it. End only sets wanted and
// waits for done. The manager sends an End frame once the session is attached, and again after each new attach,
// until it has a final answer. A session that was never opened, or was refused, needs no frame.
type ending struct {
	wanted bool
	stream uint32        // of the End that was sent since the last attach; 0: none
	done   chan struct{} // closed when the session has ended, or cannot be ended
}

// advance sends End when it is wanted and possible.
func (e *ending) advance(m *manager) {
	switch s := m.session; {
	case !e.wanted || isClosed(e.done): // nothing to do
	// There is no session to end. An Attach in flight may have been sent together with its Open, so it must be
	// awaited. So must an operation behind them (ahead.go).
	case m.refused || s == nil || (!s.opened && m.phase != phaseAttach && !s.mayHaveApplied()):
		e.finish(m)
	case m.phase != phaseLive: // not attached: End is sent anew after the next attach
		e.stream = 0
	case e.stream == 0: // attached, and no End is in flight
		e.stream = m.newStream()
		m.sendFrame(transport.OpEnd, e.stream, 0, transport.End{Handle: s.handle}.AppendTo)
	}
}

// answered handles the answer to End.
func (e *ending) answered(m *manager, r *transport.Result, hint *transport.GroupInfo, now time.Time) {
	e.stream = 0
	switch {
	case !r.Code.Retryable(): // success, or a refusal that a repeat would not change
		e.finish(m)
	case m.phase == phaseLive: // attach again, after which advance repeats End; in other phases that is under way
		m.attachAgain(m.resultError("end", m.link.hello.Node, r), millis(r.RetryAfterMs), hint, now)
	}
}

// finish stops the session in the client, unless a refusal has done so, and lets End return.
func (e *ending) finish(m *manager) {
	if !m.refused {
		m.stopSession(closedError("", ""))
	}
	if !isClosed(e.done) {
		close(e.done)
	}
}
