package client

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Package broker tests streams with the state machine. This test has the orders that a node sends rarely.

func TestStreamKeepsItsOrderWhateverANodeSendsAroundAnAttach(t *testing.T) {
	late := make([]uint64, 2*recentTokens)
	for i := range late {
		late[i] = uint64(i + 1)
	}
	for name, x := range map[string]struct {
		before, detached, attached, want []uint64
	}{
		"missed with a link":        {before: []uint64{1}, detached: []uint64{3}, attached: []uint64{2, 3, 4}, want: []uint64{1, 2, 3, 4}},
		"two leaders at once":       {before: []uint64{1}, detached: []uint64{2, 3}, attached: []uint64{4, 2, 3, 4}, want: []uint64{1, 2, 3, 4}},
		"late from a former leader": {before: late, attached: []uint64{1}, want: late},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1")
				var node *fakeConn
				var to transport.Take
				c.setHook(func(fc *fakeConn, f transport.Frame) bool {
					var m transport.Consume
					switch f.Op {
					case transport.OpConsume:
						c.must(m.Decode(f.Payload))
						node, to = fc, transport.Take{OpHeader: m.OpHeader, Consumer: m.Consumer}
					case transport.OpSettle:
					default:
						return false
					}
					fc.answer(f.Stream, transport.Result{Index: 1})
					return true
				})
				conn := c.connect()
				defer conn.Close()
				var mu sync.Mutex
				var got []uint64
				_, err := conn.Stream(t.Context(), "q", StreamOptions{Lease: time.Hour}, func(all []*Delivery) {
					mu.Lock()
					defer mu.Unlock()
					for _, d := range all {
						got = append(got, d.Token)
						d.AckAsync(nil)
					}
				}, nil)
				require.NoError(t, err)
				send := func(tokens []uint64) {
					e := takeEvents(to, false, tokens...)
					for i := range e.Deliveries {
						e.Deliveries[i].LeaseMs = api.MaxLeaseMillis
					}
					node.send(transport.OpEvents, 0, e)
					synctest.Wait()
				}
				send(x.before)
				node.send(transport.OpReattach, 0, transport.Reattach{Handle: to.Handle, Group: transport.GroupInfo{Group: c.info().Group}})
				send(x.detached)
				time.Sleep(2 * time.Second) // the client attaches again
				send(x.attached)
				mu.Lock()
				defer mu.Unlock()
				require.Equal(t, x.want, got)
			})
		})
	}
}

func TestFixedSessionReturnsLateDeliveriesOfAnyNumberOfStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		var node *fakeConn
		var to transport.Take
		var returned atomic.Int64
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			var m transport.Consume
			switch f.Op {
			case transport.OpConsume:
				c.must(m.Decode(f.Payload))
				node, to = fc, transport.Take{OpHeader: m.OpHeader, Consumer: m.Consumer}
			case transport.OpCancel:
				returned.Add(1)
			default:
				return false
			}
			fc.answer(f.Stream, transport.Result{Index: 1})
			return true
		})
		conn := c.connect(WithFixedSession(func(string) {}))
		defer conn.Close()
		_, err := conn.Stream(t.Context(), "q", StreamOptions{Lease: time.Hour}, func([]*Delivery) {}, nil)
		require.NoError(t, err)
		for range maxStrays + 1 {
			to.Consumer++
			node.send(transport.OpEvents, 0, takeEvents(to, false, 1))
			synctest.Wait()
		}
		require.EqualValues(t, maxStrays+1, returned.Load())
	})
}

func TestStreamReportsThatARefusedLoginHasEndedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		closed := make(chan error, 1)
		_, err := conn.Stream(t.Context(), "q", StreamOptions{}, func([]*Delivery) {}, func(why error) { closed <- why })
		require.NoError(t, err)
		c.expireToken()
		time.Sleep(lockoutMax + 3*loginRefusedFor)
		require.Len(t, closed, 1)
		require.ErrorIs(t, <-closed, ErrDenied)
	})
}

func TestStreamWithoutCreditAsksForNoneAndNotForTheDefault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		credits := make(chan uint32, 8)
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			switch f.Op {
			case transport.OpConsume:
				var m transport.Consume
				c.must(m.Decode(f.Payload))
				credits <- m.CreditMessages
			case transport.OpSetCredit:
				var m transport.SetCredit
				c.must(m.Decode(f.Payload))
				credits <- m.CreditMessages
			default:
				return false
			}
			fc.answer(f.Stream, transport.Result{Index: 1})
			return true
		})
		conn := c.connect()
		defer conn.Close()
		s, err := conn.Stream(t.Context(), "q", StreamOptions{Credit: NoCredit}, func([]*Delivery) {}, nil)
		require.NoError(t, err)
		require.Equal(t, api.NoCredit, <-credits)
		time.Sleep(time.Minute)
		require.Empty(t, credits, "the client does not raise it")

		require.NoError(t, s.SetCredit(t.Context(), 0, 0))
		require.EqualValues(t, api.DefaultCreditMessages, <-credits)
		require.NoError(t, s.SetCredit(t.Context(), NoCredit, 0))
		require.Equal(t, api.NoCredit, <-credits)
		require.ErrorIs(t, s.SetCredit(t.Context(), NoCredit-1, 0), ErrInvalid)
	})
}
