package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// Package broker tests takes with the state machine. These tests have the answers that it gives rarely.

func handleIn(cluster byte, group uint32, token uint64) Handle {
	return (&leaseRef{cluster: clusterTag{cluster}, shard: shardTag(""), group: group, messageKey: messageKey{3, 1 << 40}, token: token}).handle()
}

func TestHandleWithAMistakeIsMalformed(t *testing.T) {
	h := handleIn(1, 0, 1<<52)
	require.NoError(t, h.Check())
	require.Regexp(t, `^[\w-]+$`, h)
	for i := range h {
		require.ErrorIs(t, h[:i].Check(), ErrInvalid)
		require.ErrorIs(t, (h[:i] + Handle(h[i]^1) + h[i+1:]).Check(), ErrInvalid)
	}
	require.True(t, h.IsOf(QueueInfo{Incarnation: 3}))
	require.True(t, h.IsOf(QueueInfo{Incarnation: 3, Shard: api.MainShard}), "a shard was added since")
	require.False(t, h.IsOf(QueueInfo{Incarnation: 3, Shard: "billing"}))
	require.False(t, h.IsOf(QueueInfo{Incarnation: 5}))
}

func FuzzHandle(f *testing.F) {
	f.Add(string(handleIn(1, 7, 1<<63)))
	f.Fuzz(func(t *testing.T, text string) {
		if r, ok := Handle(text).parse(); ok {
			again, ok := r.handle().parse()
			require.True(t, ok)
			require.Equal(t, r, again)
		}
	})
}

func TestTakeRefusesOptionsOutOfRange(t *testing.T) {
	for _, o := range []TakeOptions{{Max: -1}, {Max: 1001}, {MaxBytes: 8<<20 + 1}, {Wait: -1}, {Wait: 1, NoWatch: true}, {Collect: -1}, {Collect: 1, NoWatch: true}, {Lease: -2}, {Lease: 24*time.Hour + 1}} {
		_, err := new(Conn).Take(t.Context(), "q", o)
		require.ErrorIs(t, err, ErrInvalid, "%+v", o)
	}
}

// onTake lets answer handle the takes of a cluster. sends counts them from 1.
func (c *fakeCluster) onTake(answer func(fc *fakeConn, stream uint32, m transport.Take, sends int)) {
	sends := 0
	c.setHook(func(fc *fakeConn, f transport.Frame) bool {
		var m transport.Take
		if f.Op != transport.OpTake {
			return false
		}
		c.must(m.Decode(f.Payload))
		sends++
		answer(fc, f.Stream, m, sends)
		return true
	})
}

// takeEvents returns the deliveries of these tokens for a take, and its end if closed is set.
func takeEvents(m transport.Take, closed bool, tokens ...uint64) *transport.Events {
	e := &transport.Events{}
	data, _ := record.Append(nil, &record.Message{Body: []byte("m")})
	for _, token := range tokens {
		e.Deliveries = append(e.Deliveries, transport.Delivery{Handle: m.Handle, Consumer: m.Consumer, Place: token, Token: token, Record: data})
	}
	if closed {
		e.Closed = []transport.Closed{{Handle: m.Handle, Consumer: m.Consumer}}
	}
	return e
}

func takenTokens(t *testing.T, conn *Conn) (tokens []uint64) {
	taken, _, err := conn.takeOnce(t.Context(), "q", &TakeOptions{Max: 10})
	require.NoError(t, err)
	for _, m := range taken {
		tokens = append(tokens, m.Token)
	}
	return tokens
}

var tookAll = transport.Result{Index: 1, Value: uint64(api.TookAll)}

func TestTakeIsRepeatedIfItsLinkEndsAmongTheDeliveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		c.onTake(func(fc *fakeConn, stream uint32, m transport.Take, sends int) {
			require.Equal(t, transport.OpHeader{Handle: m.Handle, Number: 1}, m.OpHeader)
			fc.answer(stream, tookAll)
			if sends == 1 {
				fc.send(transport.OpEvents, 0, takeEvents(m, false, 1, 2))
				c.must(fc.t.CloseAfterFlush(time.Second))
			} else {
				fc.send(transport.OpEvents, 0, takeEvents(m, true, 2, 3))
			}
		})
		conn := c.connect()
		defer conn.Close()
		require.Equal(t, []uint64{2, 3}, takenTokens(t, conn), "the first lease has ended meanwhile")
	})
}

func TestTakeJoinsTheAnswersOfAnOldAndANewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		c.onTake(func(fc *fakeConn, stream uint32, m transport.Take, sends int) {
			fc.answer(stream, tookAll)
			if sends == 1 {
				fc.send(transport.OpEvents, 0, takeEvents(m, false, 1, 2))
				fc.send(transport.OpReattach, 0, transport.Reattach{Handle: m.Handle, Group: c.info()})
				return
			}
			fc.send(transport.OpEvents, 0, takeEvents(m, false, 1))
			fc.send(transport.OpEvents, 0, takeEvents(m, true, 3)) // the rest from the old leader
			fc.send(transport.OpEvents, 0, takeEvents(m, true, 2, 3))
		})
		conn := c.connect()
		defer conn.Close()
		require.Equal(t, []uint64{1, 2, 3}, takenTokens(t, conn))
	})
}

func TestRefusedTakeHoldsUpNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		c.onTake(func(fc *fakeConn, stream uint32, m transport.Take, _ int) {
			if m.Queue != "q" {
				fc.answer(stream, transport.Result{Code: api.CodeBusy, Cause: api.CauseOutbox, RetryAfterMs: 1000})
				return
			}
			fc.answer(stream, tookAll)
			fc.send(transport.OpEvents, 0, takeEvents(m, true, 1))
		})
		conn := c.connect()
		defer conn.Close()
		refused := make(chan error)
		go func() {
			_, _, err := conn.takeOnce(t.Context(), "other", &TakeOptions{})
			refused <- err
		}()
		synctest.Wait()
		start := time.Now()
		require.Len(t, takenTokens(t, conn), 1)
		require.Zero(t, time.Since(start))
		require.ErrorIs(t, <-refused, ErrBusy)
	})
}

func TestSettleSendsEachHandleToItsShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := withBilling(t)
		b.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op == transport.OpSettle {
				require.Len(t, decoded[transport.Settle](s, f.Payload).Items, 2)
				fc.answer(f.Stream, transport.Result{Index: 1, Items: []api.Verdict{{Code: api.CodeLeaseLost, Cause: api.CauseExpired}, {}}})
			}
			return f.Op == transport.OpSettle
		})
		conn := s.connect()
		defer conn.Close()
		errs, err := conn.Settle(t.Context(), handleIn(1, billing, 1).Ack(), handleIn(2, 0, 2).Ack(), handleIn(1, 0, 3).Ack(),
			handleIn(1, 40, 4).Ack(), handleIn(1, billing, 5).Extend(0), Settlement{})
		require.NoError(t, err)
		for i, want := range []error{ErrLeaseExpired, ErrInvalid, nil, ErrQueueGone, nil, ErrInvalid} {
			require.ErrorIs(t, errs[i], want, "item %d", i)
		}

		tx := conn.NewTx()
		tx.Settle(handleIn(1, billing, 1).Ack())
		tx.Publish("jobs", Message{})
		_, err = tx.Commit(t.Context())
		require.ErrorIs(t, err, ErrOtherShard)
		require.ErrorContains(t, err, `"jobs" belongs to shard main and a handle to shard billing`)
	})
}

// A new node greets its first clients before it knows the ID of its cluster, and they stay connected.
func TestHandleFromANodeThatWasJoiningIsValidAtEveryNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		joining := newFakeCluster(t, "n1")
		joining.onTake(func(fc *fakeConn, stream uint32, m transport.Take, _ int) {
			fc.answer(stream, tookAll)
			fc.send(transport.OpEvents, 0, takeEvents(m, true, 1))
		})
		early := joining.connect()
		defer early.Close()
		taken, _, err := early.takeOnce(t.Context(), "q", &TakeOptions{Max: 1})
		require.NoError(t, err)

		member, _ := withBilling(t)
		conn := member.connect()
		defer conn.Close()
		errs, err := conn.Settle(t.Context(), taken[0].Handle.Ack())
		require.NoError(t, err)
		require.NoError(t, errs[0])
	})
}

func TestSettleWithoutAnAnswerFailsAsAWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		c.setHook(func(_ *fakeConn, f transport.Frame) bool { return f.Op == transport.OpSettle })
		conn := c.connect()
		defer conn.Close()
		errs, err := conn.Settle(t.Context(), handleIn(0, 0, 1).Ack(), Handle("").Ack())
		require.ErrorIs(t, err, ErrUnknownOutcome)
		require.ErrorIs(t, errs[0], ErrUnknownOutcome)
		require.ErrorIs(t, errs[1], ErrInvalid)
	})
}
