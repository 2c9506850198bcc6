package budget

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

const eighth = 1 << 20

func newPool() *Pool {
	p := new(Pool)
	p.setLimit(8 * eighth)
	return p
}

// takeAll takes so many bytes with new accounts until the pool refuses, and returns the accounts.
func takeAll(p *Pool, bytes int) (all []*Account) {
	for a := p.Open(nil); a.Take(bytes); a = p.Open(nil) {
		all = append(all, a)
	}
	return all
}

// startWait returns a function that reports whether the account has got its bytes.
func startWait(a *Account, stop <-chan struct{}, bytes int) func() bool {
	var taken atomic.Bool
	go func() { taken.Store(a.Wait(stop, bytes)) }()
	synctest.Wait()
	return func() bool {
		synctest.Wait()
		return taken.Load()
	}
}

func TestTheMoreAnAccountHoldsTheEarlierItIsRefused(t *testing.T) {
	p := newPool()
	greedy := p.Open(nil)
	for greedy.Take(eighth) {
	}
	require.Equal(t, 4*eighth, greedy.Held())
	require.Len(t, takeAll(p, eighth), 3)
	require.Len(t, takeAll(p, SmallBytes), eighth/SmallBytes)

	greedy.Close()
	greedy.Give(eighth)
	require.False(t, greedy.Take(1))
	require.EqualValues(t, 4*eighth, p.Used())
}

func TestOnlySmallAccountsOvertakeALargeWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, stop := newPool(), make(chan struct{})
		holders := takeAll(p, eighth)
		cancelled := startWait(p.Open(nil), stop, 2*eighth)
		later := startWait(p.Open(nil), nil, eighth)
		huge := startWait(p.Open(nil), nil, 20*eighth)
		holders[0].Close()
		require.False(t, later())
		small := p.Open(nil)
		require.True(t, small.Take(SmallBytes))
		small.Close()

		close(stop)
		require.False(t, cancelled())
		require.True(t, later())
		holders[1].Close()
		holders[2].Close()
		require.True(t, huge())
	})
}

func TestStalledAccountsKeepHalfWhenOthersStarve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool()
		for range 7 {
			var a *Account
			a = p.Open(func() { a.Close() })
			require.True(t, a.Take(eighth))
			a.Stall()
		}
		time.Sleep(time.Hour)
		require.Zero(t, p.Evictions())
		require.True(t, p.Open(nil).Wait(nil, eighth))
		time.Sleep(time.Hour)
		require.EqualValues(t, 3, p.Evictions())
	})
}

func TestPatientAccountsAreEvictedLateAndThoseThatLoseMessagesLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool()
		stall := func(bytes int, patience time.Duration, loses bool) (a *Account) {
			a = p.OpenFor(Client{
				Evict: func() { a.Close() }, Patience: func() time.Duration { return patience }, Loses: func() bool { return loses },
			})
			a.Force(bytes)
			a.Stall()
			return a
		}
		lossy, bystander := stall(3*eighth, time.Minute, true), stall(100, 0, false)
		stall(2*eighth, time.Minute, false)
		stall(2*eighth, time.Minute, false)
		taken := startWait(p.Open(nil), nil, eighth)
		time.Sleep(time.Minute - StallTime)
		require.Zero(t, p.Evictions())
		require.True(t, p.Open(nil).Take(SmallBytes))

		time.Sleep(2 * StallTime)
		require.True(t, taken())
		require.NotZero(t, lossy.Held())
		require.NotZero(t, bystander.Held())

		stall(5*eighth, time.Minute, false)
		taken = startWait(p.Open(nil), nil, 100)
		time.Sleep(2 * StallTime)
		require.True(t, taken(), "patience ends when small accounts starve")
	})
}

func TestOnePinnedAccountAtATimeExceedsThePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool()
		var first *Account
		first = p.Open(func() { first.Close() })
		require.True(t, first.Take(eighth))
		second := takeAll(p, eighth)[0]
		first.Pin(eighth)
		second.Pin(eighth)
		require.True(t, first.Take(2*eighth))
		taken := startWait(second, nil, 2*eighth)
		time.Sleep(time.Minute)
		require.False(t, taken())

		first.Stall()
		time.Sleep(2 * StallTime)
		require.True(t, taken(), "an account that does not finish loses its turn")
	})
}

func TestAFullNodeHasAReserveForLateConnections(t *testing.T) {
	const limit, each = 256 << 20, 128 << 10
	b := New(Options{Memory: limit})
	b.NoteHeap(Heap{Live: limit / 2, Limit: limit})
	require.InDelta(t, (limit/4+limit/latePart)/each, len(takeAll(&b.Connections, each)), 1)

	require.True(t, b.NoteHeap(Heap{Live: limit - limit/8, Limit: limit}))
	require.InDelta(t, limit/latePart/each, len(takeAll(&b.Connections, each)), 1)
	b.NoteHeap(Heap{Live: limit - limit/8, Limit: limit})
	require.Empty(t, takeAll(&b.Connections, each))
}
