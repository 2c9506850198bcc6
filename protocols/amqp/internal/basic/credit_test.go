package basic

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

// creditLog stands for the cluster. It takes 1 ms for each change.
type creditLog struct {
	*credit
	mu      sync.Mutex
	changes []allowance
	err     error
}

func startCredit(t *testing.T, pool *creditPool, limit int) *creditLog {
	return startWithMemory(t, pool, budget.Unlimited(), limit)
}

func startWithMemory(t *testing.T, pool *creditPool, memory *budget.Account, limit int) *creditLog {
	l := &creditLog{credit: newCredit(pool, memory, maxWindow, limit, firstCredit)}
	l.changes = []allowance{l.first()}
	l.start(func(a allowance) error {
		time.Sleep(time.Millisecond)
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.err == nil {
			l.changes = append(l.changes, a)
		}
		return l.err
	})
	t.Cleanup(l.end)
	return l
}

// now returns the allowance that the cluster has after the changes under way.
func (l *creditLog) now() allowance {
	time.Sleep(10 * time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changes[len(l.changes)-1]
}

// fill delivers messages until the credit no longer grows, and returns their number.
func (l *creditLog) fill() (leased int) {
	for leased < l.now().messages {
		n := l.now().messages - leased
		l.received(n)
		leased += n
	}
	return leased
}

func (l *creditLog) settle(n int) {
	for range n {
		l.settled()
	}
}

func TestCreditWithoutPrefetchDoublesUpToHalfOfTheSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startCredit(t, &creditPool{}, 0)
		l.received(firstCredit - 1)
		require.Equal(t, firstCredit, l.now().messages)
		l.settle(firstCredit - 1)
		require.Equal(t, api.MaxSessionCredit/2, l.fill())
		require.Len(t, l.changes, 10)
	})
}

func TestAllConsumersOfASessionFitBesideGreedyOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &creditPool{}
		sum := startCredit(t, pool, 65535).fill() + startCredit(t, pool, 0).fill()
		for range 1022 {
			sum += newCredit(pool, budget.Unlimited(), maxWindow, 1000, firstCredit).first().messages
		}
		require.LessOrEqual(t, sum, api.MaxSessionCredit)
	})
}

func TestUnusedCreditGoesToAConsumerThatWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &creditPool{}
		idle := startCredit(t, pool, 0)
		idle.settle(idle.fill())
		waiting := startCredit(t, pool, 0)
		require.Equal(t, firstCredit, waiting.fill())
		time.Sleep(time.Minute)
		require.Equal(t, plainCredit, idle.now().messages)
		require.Equal(t, 2*firstCredit, waiting.now().messages)
	})
}

func TestCreditReturnsToThePoolWithTheLastSettle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &creditPool{}
		l := startCredit(t, pool, 10)
		l.received(2)
		l.end()
		l.settle(1)
		require.Equal(t, 10, pool.used)
		l.settle(1)
		require.Zero(t, pool.used)
	})
}

func TestManyChangesOfThePrefetchShareFewEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startCredit(t, &creditPool{}, 500)
		var done <-chan struct{}
		for limit := 499; limit >= 100; limit-- {
			done = l.setLimit(limit)
		}
		<-done
		require.Equal(t, []allowance{{500, maxWindow}, {499, maxWindow}, {100, maxWindow}}, l.changes)
		require.Nil(t, l.setLimit(300), "a higher prefetch is not waited for")
		require.Equal(t, 300, l.fill())
	})
}

func TestCreditInBytesFollowsWhatTheSocketHasTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const step = 100 << 10
		l, written := startCredit(t, &creditPool{}, 1000), 0
		for _, change := range []int{step, -step} {
			for range 300 {
				l.addWritten(change)
				written += change
				require.GreaterOrEqual(t, l.now().bytes, written+maxWindow/2)
				require.LessOrEqual(t, l.now().bytes, written+maxWindow)
			}
		}
		require.Less(t, len(l.changes), 30)
	})
}

func TestWindowsShrinkWithTheSpareMemory(t *testing.T) {
	pool := &budget.New(budget.Options{Memory: 2 << 30}).Deliveries
	require.Equal(t, maxWindow, windowOf(pool))
	pool.Open(nil).Force(pool.Spare())
	require.Equal(t, minWindow, windowOf(pool))
}

func TestCreditGrowsOnlyWithMemoryForTheUnackedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &budget.New(budget.Options{Memory: 32 << 20}).Connections
		l := startWithMemory(t, &creditPool{}, pool.Open(nil), 0)
		require.Equal(t, 4*idleCredit, l.fill())
		require.EqualValues(t, (4*idleCredit-leastCredit)*unackedBytes, pool.Used())
		l.setLimit(10)
		require.Equal(t, 10, l.now().messages)
		require.Zero(t, pool.Used())
	})
}

func TestAWorkingConsumerLeavesScarceMemoryUntilItStalls(t *testing.T) {
	for _, c := range []struct {
		memory                  int64
		limit, working, stalled int
	}{
		{32 << 20, 0, 4096, 4096},
		{128 << 20, 0, 8192, 16384},
		{128 << 20, 20000, 20000, 20000},
		{512 << 20, 0, 32768, 32768},
	} {
		synctest.Test(t, func(t *testing.T) {
			pool := &budget.New(budget.Options{Memory: c.memory}).Connections
			l := startWithMemory(t, &creditPool{}, pool.Open(nil), c.limit)
			l.received(1)
			l.settle(1)
			require.Equal(t, c.working, l.fill(), "%+v", c)
			time.Sleep(reviewAfter)
			require.Equal(t, c.stalled, l.now().messages, "%+v", c)
		})
	}
}

func TestALargeStartShrinksToTheSpareMemory(t *testing.T) {
	memory, pool := &budget.New(budget.Options{Memory: 32 << 20}).Connections, &creditPool{}
	n := newCredit(pool, memory.Open(nil), maxWindow, 0, burstCredit).first().messages
	require.GreaterOrEqual(t, n, idleCredit)
	require.Less(t, n, burstCredit)
	require.Equal(t, n, pool.used)
}

func TestAConsumerOnAFullNodeHasPaidForItsCredit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &budget.New(budget.Options{Memory: 32 << 20}).Connections
		pool.Open(nil).Force(int(pool.Limit()))
		require.Less(t, startWithMemory(t, &creditPool{}, pool.Open(nil), 0).fill()*unackedBytes, consumerBytes)
	})
}

func TestConsumersThatDoNotAckLeaveRoomForNewConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const consumers = 50
		pool, leased := &budget.New(budget.Options{Memory: 128 << 20}).Connections, 0
		fill := func(limit int) int { return startWithMemory(t, &creditPool{}, pool.Open(nil), limit).fill() }
		for range consumers {
			leased += fill(0)
		}
		require.EqualValues(t, (leased-consumers*leastCredit)*unackedBytes, pool.Used())
		require.LessOrEqual(t, pool.Used()-consumers*plainCredit*unackedBytes, pool.Limit()/2)
		require.Equal(t, 500, fill(500), "a prefetch still holds")

		for range consumers {
			fill(1000)
		}
		require.Equal(t, leastCredit, fill(1000), "but not beyond the budget")
		require.LessOrEqual(t, pool.Used(), pool.Limit()/4*3)
	})
}

func TestTheSmallestWindowAlwaysHasRoomForTheLargestMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, written := startCredit(t, &creditPool{}, 1000), 0
		l.window = minWindow
		for range 100 {
			l.addWritten(100 << 10)
			written += 100 << 10
			require.GreaterOrEqual(t, l.now().bytes, written+api.MaxMessageBytes)
			require.LessOrEqual(t, l.now().bytes, written+minWindow)
		}
	})
}

func TestRefusedChangeOfCreditIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startCredit(t, &creditPool{}, 0)
		l.err = errors.New("busy")
		require.Equal(t, firstCredit, l.fill())
		l.mu.Lock()
		l.err = nil
		l.mu.Unlock()
		time.Sleep(reviewAfter)
		require.Equal(t, 2*firstCredit, l.now().messages)
	})
}

func TestOnlyALargeSettleWaitsForTheLowerCredit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		l := startCredit(t, &creditPool{}, 500)
		list := slices.Repeat([]unacked{{consumer: &consumer{credit: l.credit}, bytes: size}}, 500)
		l.addWritten(len(list) * size)
		require.Greater(t, l.now().bytes, len(list)*size)

		began := time.Now()
		lowerCredit(t.Context(), list[:10])
		require.Zero(t, time.Since(began))
		lowerCredit(t.Context(), list[10:])
		require.Equal(t, maxWindow, l.first().bytes)
	})
}

// Celery holds tasks until their countdowns end, and acks a few of them all the time.
func TestOnlyAConsumerWhoseMessagesMostlyRestGetsScarceMemory(t *testing.T) {
	for perSecond, want := range map[int]int{10: 16384, 300: 16384, 500: 8192, 20000: 8192} {
		synctest.Test(t, func(t *testing.T) {
			pool := &budget.New(budget.Options{Memory: 128 << 20}).Connections
			l := startWithMemory(t, &creditPool{}, pool.Open(nil), 0)
			time.Sleep(time.Minute) // an idle time proves nothing
			l.received(1)
			l.settle(1)
			require.Equal(t, 8192, l.fill())
			for range 120 {
				time.Sleep(100 * time.Millisecond)
				l.settle(perSecond / 10)
				l.received(perSecond / 10)
			}
			require.Equal(t, want, l.now().messages, "%d acks a second", perSecond)
		})
	}
}
