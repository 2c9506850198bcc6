package client

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// firstFrames handles the first Attach of a gateway and the operation behind it.
type firstFrames func(fc *fakeConn, attach, op transport.Frame)

func aheadTest(t *testing.T, name string, first firstFrames, test func(*testing.T, *fakeCluster, *Conn)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster(t, "n1")
			conn := c.connect(WithFixedSession(nil))
			defer conn.Close()
			c.setHook(func(fc *fakeConn, attach transport.Frame) bool {
				if attach.Op != transport.OpAttach {
					return false
				}
				c.setHook(func(fc *fakeConn, op transport.Frame) bool {
					c.setHook(nil)
					first(fc, attach, op)
					return true
				})
				return true
			})
			test(t, c, conn)
		})
	})
}

func refuseFirst(attachCode, opCode api.Code) firstFrames {
	return func(fc *fakeConn, attach, op transport.Frame) {
		fc.answer(attach.Stream, transport.Result{Code: attachCode})
		fc.answer(op.Stream, transport.Result{Code: opCode})
	}
}

// refuseEarly answers the operation before the Attach.
func refuseEarly(r transport.Result, attachCode api.Code) firstFrames {
	return func(fc *fakeConn, attach, op transport.Frame) {
		fc.answer(op.Stream, r)
		if attachCode == api.CodeOK {
			fc.take(attach)
		} else {
			fc.answer(attach.Stream, transport.Result{Code: attachCode})
		}
	}
}

func loseAnswers(fc *fakeConn, attach, op transport.Frame) {
	fc.take(transport.Frame{Op: attach.Op, Payload: attach.Payload}) // stream 0 answers nothing
	fc.take(transport.Frame{Op: op.Op, Payload: op.Payload})
	fc.t.Close()
}

func TestFirstOperationIsAppliedOnceAndInOrder(t *testing.T) {
	for name, first := range map[string]firstFrames{
		"refused Open":             refuseFirst(api.CodeSessionExpired, api.CodeSessionExpired),
		"refused Attach":           refuseFirst(api.CodeBusy, api.CodeFenced),
		"no handle":                refuseFirst(api.CodeNoLeader, api.CodeInvalid),
		"lost entry":               refuseFirst(api.CodeUnknownOutcome, api.CodeUnknownOutcome),
		"lost answers":             loseAnswers,
		"denied by outdated rules": refuseEarly(transport.Result{Code: api.CodeDenied}, api.CodeBusy),
		"fenced early":             refuseEarly(transport.Result{Code: api.CodeFenced}, api.CodeUnknownOutcome),
		"leader lost between them": refuseEarly(transport.Result{Code: api.CodeNoLeader}, api.CodeOK),
	} {
		aheadTest(t, name+", messages", first, func(t *testing.T, c *fakeCluster, conn *Conn) {
			_, err := conn.PublishBatch(t.Context(), "q", subjects("1", "2", "3"))
			require.NoError(t, err)
			require.Equal(t, []string{"1", "2", "3"}, c.bodies())
		})
		aheadTest(t, name+", purge", first, func(t *testing.T, _ *fakeCluster, conn *Conn) {
			defer time.AfterFunc(time.Minute, func() { conn.Close() }).Stop()
			_, err := conn.PurgeQueue(t.Context(), "q")
			require.NoError(t, err)
		})
	}
}

func TestFirstOperationIsUnknownOnlyIfItMayHaveBeenApplied(t *testing.T) {
	thenDeny := func(op transport.Op, first firstFrames) firstFrames {
		return func(fc *fakeConn, attach, f transport.Frame) {
			fc.node.cluster.setHook(func(fc *fakeConn, f transport.Frame) bool {
				if f.Op == op {
					fc.answer(f.Stream, transport.Result{Code: api.CodeDenied})
				}
				return f.Op == op
			})
			first(fc, attach, f)
		}
	}
	refused, lost := refuseFirst(api.CodeBusy, api.CodeFenced), refuseFirst(api.CodeUnknownOutcome, api.CodeUnknownOutcome)
	for name, x := range map[string]struct {
		first firstFrames
		want  api.Code
	}{
		"denied early":                 {refuseEarly(transport.Result{Code: api.CodeDenied}, api.CodeOK), api.CodeDenied},
		"refused, then denied":         {thenDeny(transport.OpPublish, refused), api.CodeDenied},
		"refused, then session denied": {thenDeny(transport.OpAttach, refused), api.CodeDenied},
		"lost, then denied":            {thenDeny(transport.OpPublish, lost), api.CodeUnknownOutcome},
		"lost, then session denied":    {thenDeny(transport.OpAttach, lost), api.CodeUnknownOutcome},
	} {
		aheadTest(t, name, x.first, func(t *testing.T, _ *fakeCluster, conn *Conn) {
			_, err := conn.Publish(t.Context(), "q", Message{})
			require.Error(t, err)
			require.Equal(t, x.want, asError(err).Code)
		})
	}
}

func TestEndWaitsForASessionWhoseFirstOperationIsUnknown(t *testing.T) {
	aheadTest(t, "lost answers", loseAnswers, func(t *testing.T, c *fakeCluster, conn *Conn) {
		require.NoError(t, conn.PublishAsync(t.Context(), "q", Message{}, nil))
		synctest.Wait()
		var ended atomic.Bool
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op == transport.OpEnd {
				ended.Store(true)
				fc.answer(f.Stream, transport.Result{})
			}
			return false
		})
		require.NoError(t, conn.End(t.Context()))
		require.True(t, ended.Load())
	})
}

func TestSomeFirstOperationsWaitForTheAttach(t *testing.T) {
	for name, x := range map[string]struct {
		expiry      time.Duration
		bytes       int
		unconfirmed bool
	}{
		"short expiry": {expiry: time.Second},
		"large":        {bytes: 1 << 19},
		"unconfirmed":  {unconfirmed: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1")
				c.setHook(func(_ *fakeConn, f transport.Frame) bool { return f.Op == transport.OpAttach })
				conn := c.connect(WithFixedSession(nil), WithSessionExpiry(x.expiry))
				defer conn.Close()
				if x.unconfirmed {
					unconfirmed1(t, conn, "x")
				} else {
					require.NoError(t, conn.PublishAsync(t.Context(), "q", Message{Body: make([]byte, x.bytes)}, nil))
				}
				synctest.Wait()
				require.Empty(t, c.view().seen)
				c.setHook(nil)
				time.Sleep(2 * answerTimeout)
				require.Len(t, c.bodies(), 1)
			})
		})
	}
}

// Otherwise the whole burst would be written to the log behind the refused message, and then written again.
func TestABurstBehindARefusedFirstMessageIsSentOnce(t *testing.T) {
	const burst = 10 * batchMessages
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		var sent atomic.Uint32
		c.setVerdict(func(transport.Op, []byte) *transport.Result {
			c.verdict = nil
			return &transport.Result{Code: api.CodeBusy, Cause: api.CauseMessages}
		})
		c.setHook(func(_ *fakeConn, f transport.Frame) bool {
			var p transport.Publish
			if f.Op == transport.OpPublish && p.Decode(f.Payload) == nil {
				if sent.Add(p.Count) == 1 {
					time.Sleep(time.Millisecond) // so that the Attach is answered first
				}
			}
			return false
		})
		conn := c.connect(WithFixedSession(nil))
		defer conn.Close()
		for range burst {
			require.NoError(t, conn.PublishAsync(t.Context(), "q", Message{}, nil))
		}
		require.NoError(t, conn.Flush(t.Context()))
		require.Len(t, c.bodies(), burst)
		require.EqualValues(t, burst+1, sent.Load())
	})
}
