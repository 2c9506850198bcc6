package basic

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/admin/limit"
	"github.com/ferrymq/ferrymq/internal/budget"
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
			held := int64(l.fill())
			require.Equal(t, limit.Use{Used: held, Max: held, Of: "q"}, l.uses()[c.kind])
			l.settle(int(held) / 2)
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
