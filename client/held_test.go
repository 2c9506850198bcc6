package client

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

const heldDetail = "queue orders is held"

// holds is a hook that refuses new publishes like a leader, if a subject begins with "held".
func (c *fakeCluster) holds(fc *fakeConn, f transport.Frame) bool {
	var p transport.Publish
	if f.Op != transport.OpPublish || p.Decode(f.Payload) != nil || p.Number <= read(c, func() uint64 { return c.session(fc, p.Handle).processed }) {
		return false
	}
	records := wire.NewCursor(p.Records)
	for i := range p.Count {
		if m, _, _ := MessageOf(records.Bytes()); strings.HasPrefix(m.Subject, "held") {
			fc.answer(f.Stream, transport.Result{Code: api.CodeBusy, Cause: api.CauseDisk, Value: 7, Position: i, Detail: heldDetail})
			return true
		}
	}
	return false
}

func withHold(t *testing.T, test func(*testing.T, *fakeCluster, *Conn), opts ...Option) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		c.setHook(c.holds)
		conn := c.connect(opts...)
		defer conn.Close()
		test(t, c, conn)
	})
}

func subjects(all ...string) (ms []Message) {
	for _, s := range all {
		ms = append(ms, Message{Subject: s, Body: []byte(s)})
	}
	return ms
}

// together lets the messages of publish share batches, because the manager sends nothing meanwhile.
func together(conn *Conn, publish func()) {
	o := conn.main.out
	o.mu.Lock()
	l := o.sendQueue(sendQueueKey{queue: "t"})
	l.notBefore, o.paused = time.Now().Add(second), append(o.paused, l)
	o.mu.Unlock()
	publish()
	signal(o.wake)
}

func (c *fakeCluster) requireQuietLog(t *testing.T) {
	t.Helper()
	index := func() uint64 { return c.index }
	time.Sleep(10 * second)
	before := read(c, index)
	time.Sleep(time.Hour)
	require.Equal(t, before, read(c, index))
}

func TestAHoldRefusesOnlyTheHeldMessagesOfABatch(t *testing.T) {
	ms := subjects("a", "held.1", "b", "held.1", "held.2", "c")
	withHold(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		results, err := conn.PublishBatch(t.Context(), "t", ms)
		require.NoError(t, err)
		together(conn, func() {
			for _, m := range ms {
				require.NoError(t, conn.PublishAsync(t.Context(), "t", m, func(_ Receipt, err error) {
					results = append(results, PublishResult{Err: err})
				}))
			}
		})
		require.NoError(t, conn.Flush(t.Context()))
		require.Equal(t, strings.Fields("a b c a b c"), c.bodies())
		require.Len(t, results, 2*len(ms))
		for i, r := range results {
			if strings.HasPrefix(ms[i%len(ms)].Subject, "held") {
				require.EqualError(t, r.Err, `ferry: publish "t": busy: `+heldDetail)
				require.ErrorIs(t, r.Err, ErrDisk)
				require.True(t, asError(r.Err).Retryable)
			} else {
				require.NoError(t, r.Err)
			}
		}
	}, WithoutRetryBusy())
}

func TestACallerDoesNotWaitForTheHeldMessagesOfAnother(t *testing.T) {
	withHold(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		var callers sync.WaitGroup
		together(conn, func() {
			for _, ms := range [][]Message{subjects("held", "behind"), subjects("a", "b")} {
				callers.Go(func() {
					_, err := conn.PublishBatch(t.Context(), "t", ms)
					assert.NoError(t, err)
				})
				synctest.Wait()
			}
		})
		time.Sleep(second + time.Millisecond)
		require.Equal(t, strings.Fields("a b"), c.bodies())
		c.setHook(nil)
		callers.Wait()
		require.Equal(t, strings.Fields("a b held behind"), c.bodies())
	})
}

func TestAHeldChainKeepsItsOrderAndWritesNoEntries(t *testing.T) {
	withHold(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		want := strings.Fields("a b held")
		for i := range 2 * batchMessages {
			want = append(want, fmt.Sprint(i))
		}
		together(conn, func() {
			for _, m := range subjects(want...) {
				require.NoError(t, conn.PublishAsync(t.Context(), "t", m, nil))
			}
		})
		time.Sleep(second + 100*time.Millisecond)
		require.Equal(t, want[:2], c.bodies())
		c.requireQuietLog(t)
		c.setHook(nil)
		require.NoError(t, conn.Flush(t.Context()))
		require.Equal(t, want, c.bodies())
	}, WithFixedSession(nil))
}

func TestACallBehindAHeldMessageWritesNoEntries(t *testing.T) {
	withHold(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
		require.NoError(t, conn.PublishAsync(t.Context(), "t", subjects("held")[0], nil))
		go conn.Publish(t.Context(), "t", subjects("a")[0])
		c.requireQuietLog(t)
		c.setHook(nil)
		time.Sleep(time.Minute)
		require.Equal(t, strings.Fields("held a"), c.bodies())
	}, WithFixedSession(nil))
}

func TestHeldMessagesKeepNoLargeBuffers(t *testing.T) {
	withHold(t, func(t *testing.T, _ *fakeCluster, conn *Conn) {
		o := conn.main.out
		eachBatch := func(visit func(*batch)) {
			o.mu.Lock()
			defer o.mu.Unlock()
			require.NotEmpty(t, o.runs)
			for _, r := range o.runs {
				visit(r.batch)
			}
		}
		for _, m := range subjects("held", "behind") {
			require.NoError(t, conn.PublishAsync(t.Context(), "t", m, nil))
			synctest.Wait()
		}
		eachBatch(func(b *batch) { b.records = slices.Grow(b.records, batchBytes) }) // as if another Conn had used it
		time.Sleep(time.Minute)
		synctest.Wait()
		eachBatch(func(b *batch) { require.Less(t, cap(b.records), 1000) })
	}, WithFixedSession(nil))
}

func TestAHeldResendSettlesDownAndIsStoredOnce(t *testing.T) {
	for _, test := range []struct {
		name       string
		operations int
		late       bool // the first send reaches the log after the refusal of the second
	}{{"lost", 1, false}, {"late", 1, true}, {"full window", api.WindowOperations, false}} {
		t.Run(test.name, func(t *testing.T) {
			reasons := make(chan string, 10)
			withHold(t, func(t *testing.T, c *fakeCluster, conn *Conn) {
				c.setHook(func(_ *fakeConn, f transport.Frame) bool { return f.Op == transport.OpPublish })
				for i := range test.operations {
					require.NoError(t, conn.PublishAsync(t.Context(), fmt.Sprint("t", i), subjects("held")[0], func(_ Receipt, err error) { assert.NoError(t, err) }))
				}
				synctest.Wait()
				c.setHook(func(fc *fakeConn, f transport.Frame) bool {
					refused := c.holds(fc, f)
					if refused && test.late {
						f.Stream = 1 << 30 // its answer is lost
						fc.take(f)
					}
					return refused
				})
				c.cut("n1")
				time.Sleep(5 * second)
				if test.operations == 1 {
					c.requireQuietLog(t)
				}
				require.Len(t, c.view().attaches, 2)
				require.Len(t, c.view().cancels, 1, "markers")
				require.Equal(t, heldDetail, <-reasons)
				require.Equal(t, test.late, len(reasons) > 0, "the block has ended")
				publish(t, conn, "free")

				c.setHook(nil)
				require.NoError(t, conn.Flush(t.Context()))
				require.Len(t, c.bodies(), test.operations+1)
			}, WithFixedSession(func(reason string) { reasons <- reason }))
		})
	}
}
