package basic

import (
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (l *creditLog) uses() (all limit.Uses) {
	l.reportLimits(func(k limit.Kind, used, most int, queue string) { limit.Note(&all, k, used, most, queue) }, "q")
	return all
}

func TestAConsumerReportsTheLimitThatStopsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		small := budget.New(budget.Options{Memory: 32 << 20}).Connections.Open(nil)
		for _, c := range []struct {
			memory   *budget.Account
			prefetch int
			kind     limit.Kind
		}{{budget.Unlimited(), 0, limit.Unacked}, {budget.Unlimited(), 65535, limit.Unacked}, {small, 0, limit.UnackedMemory}} {
			l := startWithMemory(t, &creditPool{}, c.memory, c.prefetch)
			leased := int64(l.fill())
			require.Equal(t, limit.Use{Used: leased, Max: leased, Of: "q"}, l.uses()[c.kind])
			l.settle(int(leased) / 2)
			require.False(t, l.uses()[c.kind].High())
		}
	})
}

func TestAConsumerAtItsOwnPrefetchIsNearNoLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for prefetch, others := range map[int]int{10: shareWithPrefetch, 5000: 0} {
			l := startCredit(t, &creditPool{used: others}, prefetch)
			require.Equal(t, prefetch, l.fill())
			for _, u := range l.uses() {
				require.False(t, u.High(), prefetch)
			}
		}
	})
}

func TestAConsumerReportsItsUnackedBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const most = api.MaxCreditBytes - api.MaxMessageBytes
		l := startCredit(t, &creditPool{}, 0)
		l.addWritten(most)
		require.Equal(t, api.MaxCreditBytes, l.now().bytes)
		require.Equal(t, limit.Use{Used: most, Max: most, Of: "q"}, l.uses()[limit.UnackedBytes])
		l.addWritten(-most / 2)
		require.Less(t, l.now().bytes, most)
		require.False(t, l.uses()[limit.UnackedBytes].High())
	})
}

func TestTheChannelWithTheMostUnackedGetsIsReported(t *testing.T) {
	var s Shared
	for _, gets := range []int{1, maxGets, 2} {
		leases := &takenLeases{leased: map[client.Handle]string{}}
		for i := range gets {
			leases.leased[client.Handle(strconv.Itoa(i))] = "q"
		}
		s.open.add(&Channel{getter: &getter{leases: leases}, consumers: &consumers{}})
	}
	var all limit.Uses
	s.ReportLimits(func(k limit.Kind, used, most int, queue string) { limit.Note(&all, k, used, most, queue) })
	require.Equal(t, limit.Use{Used: maxGets, Max: maxGets}, all[limit.Gets])
}
