package console

import (
	"fmt"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
)

func sampleOf(at time.Time, queues ...client.QueueInfo) *sample {
	s := &sample{at: at}
	for _, q := range queues {
		s.queues = append(s.queues, status.Queue{QueueInfo: &q})
	}
	return s
}

func TestGrowthOverLongRests(t *testing.T) {
	s := newSampler(nil, "", nil)
	var last *sample
	for i := range int64(3) {
		next := sampleOf(time.Unix(60*i, 0), client.QueueInfo{Name: "orders", DeadLetter: "orders.dlq", Ready: uint64(i + 1)})
		s.add(last, next)
		last = next
	}
	require.EqualValues(t, 2, s.grown("orders"))
}

func TestAChartHasALineForFailedAttempts(t *testing.T) {
	s := newSampler(nil, "", nil)
	for i := range int64(2) {
		next := sampleOf(time.Unix(5*i, 0), client.QueueInfo{Name: "orders", DeadLetter: "orders.dlq", Failed: uint64(100 + 35*i)})
		s.add(s.now, next)
		s.now = next
	}
	for _, queue := range []string{"orders", ""} {
		set, err := chartsOf(httptest.NewRequest("GET", "/", nil), s, queue)
		require.NoError(t, err)
		require.Contains(t, string(set.Charts[0]), `<span class="failures">failed 7`)
	}
}

func TestAnExchangeHasRatesFromItsSecondSampleOn(t *testing.T) {
	var s sample
	for i, step := range []struct {
		in   uint64
		want exchangeRates
	}{{1000, exchangeRates{}}, {1050, exchangeRates{10, 20, true}}, {3, exchangeRates{Rated: true}}} { // it was created again
		e, before := client.ExchangeInfo{Name: "x", PublishedIn: step.in, PublishedOut: 2 * step.in}, s.traffic
		s.traffic = exchangeTraffic{at: time.Unix(5*int64(i), 0), byName: map[string]exchangeCounts{}}
		s.traffic.add(&e, &before)
		require.Equal(t, step.want, s.exchangeRow(e).exchangeRates)
	}
}

func TestThousandsOfQueuesHaveABoundedNumberOfHistories(t *testing.T) {
	var queues []client.QueueInfo
	for i := range 5 * seriesMax {
		queues = append(queues, client.QueueInfo{Name: fmt.Sprintf("q%05d", i), DeadLetter: "x", Ready: 1})
	}
	s, next := newSampler(nil, "", nil), sampleOf(time.Unix(5, 0), queues...)
	s.add(nil, next)
	require.Len(t, s.queues, seriesMax)
	require.EqualValues(t, len(queues), s.total.Last().Backlog)
}

func TestTotalsUseTheWordsOfTheCommandLine(t *testing.T) {
	next := sampleOf(time.Unix(5, 0), client.QueueInfo{Name: "a", DeadLetter: "a.dlq", Ready: 1, Leased: 2, Scheduled: 4, Retrying: 8, Parked: 16},
		client.QueueInfo{Name: "a.dlq", Ready: 32})
	newSampler(nil, "", nil).add(nil, next)
	require.Equal(t, totals{Ready: 1, Leased: 2, Waiting: 28, Dead: 32}, next.totals)
}

func TestQueuesAreSortedByRankThenName(t *testing.T) {
	s := sampleOf(time.Unix(30, 0),
		client.QueueInfo{Name: "a", DeadLetter: "a.dlq"},
		client.QueueInfo{Name: "a.dlq", Ready: 9},
		client.QueueInfo{Name: "b", DeadLetter: "b.dlq", Ready: 2, OldestReady: time.Unix(20, 0)},
		client.QueueInfo{Name: "c", DeadLetter: "c.dlq", Ready: 1, OldestReady: time.Unix(10, 0)})
	newSampler(nil, "", nil).add(nil, s)
	s.queues[3].In, s.queues[3].Out = 5, 9
	for order, want := range map[string]string{"name": "abc", "backlog": "bca", "age": "cba", "published": "cab", "growth": "abc"} {
		rows, _ := queueRows(s, "")
		l, err := arrange(httptest.NewRequest("GET", "/?sort="+order, nil), queueTable(""), rows, false)
		require.NoError(t, err)
		got := ""
		for _, q := range l.Rows {
			got += q.Name
		}
		require.Equal(t, want, got, order)
	}
}

func TestFirstMessagesOfANewQueueAreCounted(t *testing.T) {
	for healthy, want := range map[bool]float32{true: 10, false: 0} {
		last := sampleOf(time.Unix(0, 0))
		last.cluster.ClusterInfo = client.ClusterInfo{Node: "n1", Groups: []client.GroupInfo{{Members: []client.MemberInfo{{Node: "n1", Healthy: healthy}}}}}
		next := sampleOf(time.Unix(5, 0), client.QueueInfo{Name: "orders", DeadLetter: "orders.dlq", Incarnation: 1, Published: 50, Acked: 47})
		newSampler(nil, "", nil).add(last, next)
		require.Equal(t, want, next.totals.In)
	}
}

func TestManyQueuesAreReadLessOftenUntilAVisitorComes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSampler(nil, "", nil)
		slept := func(queues int) time.Duration {
			s.now = &sample{counts: queueCounts{listed: queues}}
			began := time.Now()
			require.Nil(t, s.sleep(t.Context(), began.Add(-sampleEvery)))
			return time.Since(began)
		}
		require.Zero(t, slept(1000))
		require.Equal(t, 15*time.Second, slept(4000))
		require.Equal(t, unvisitedMax-sampleEvery, slept(rereadMax))

		began := time.Now()
		go func() {
			defer close(s.sleep(t.Context(), began))
			time.Sleep(time.Millisecond) // it reads the queues
		}()
		synctest.Wait()
		s.visit(t.Context())
		require.Equal(t, time.Millisecond, time.Since(began), "the visitor waits for the new sample, and no longer")
		require.Zero(t, slept(4000))
	})
}

func TestEachMessageThatLeavesIsCountedOnce(t *testing.T) {
	last := sampleOf(time.Unix(0, 0), client.QueueInfo{Name: "a", Published: 20, Ready: 20})
	next := sampleOf(time.Unix(5, 0), client.QueueInfo{Name: "a", Published: 30, Ready: 10, Acked: 5, Expired: 10, Dead: 10, Purged: 5})
	newSampler(nil, "", nil).add(last, next)
	q := next.measure(next.queues[0].QueueInfo)
	require.Equal(t, []float32{2, 1, 4}, []float32{q.In, q.Out, q.Left})
}

func TestSamplesOfManyQueuesKeepOnlyWhatIsNew(t *testing.T) {
	read := func(dead uint64, earlier ...*sample) *sample {
		s := new(sample)
		for i := range completeMax {
			name := fmt.Sprintf("q%05d", i)
			s.keep(client.QueueInfo{Name: name, DeadLetter: name + ".dlq"}, earlier, 0)
			s.keep(client.QueueInfo{Name: name + ".dlq"}, earlier, 0)
		}
		s.keep(client.QueueInfo{Name: "z", DeadLetter: "z.dlq", Dead: dead}, earlier, 0)
		s.keep(client.QueueInfo{Name: "z.dlq", Ready: dead}, earlier, 0)
		return s
	}
	first := read(0)
	second := read(1, nil, first)
	require.Equal(t, 2*completeMax+2, first.counts.listed)
	require.Nil(t, first.queue("z.dlq"))
	require.EqualValues(t, 1, second.queue("z.dlq").Ready)
	require.EqualValues(t, 1, second.queue("z").Dead)
	require.Same(t, first.queue("q00900").QueueInfo, second.queue("q00900").QueueInfo)
}

func TestLeakedQueuesLeaveRoomInASample(t *testing.T) {
	s := new(sample)
	for i, q := range []client.QueueInfo{{}, {}, {Ready: 1}, {Ready: 2}, {Consumers: 1}, {Polled: true}, {Ready: smallMessages}, {Ready: 1, Bytes: smallBytes}} {
		q.Name, q.DeadLetter = fmt.Sprint(i), fmt.Sprint(i, ".dlq")
		s.keep(q, nil, memoryPerQueue)
		require.Equal(t, i == 1 || i == 3, s.queue(q.Name) == nil, i)
	}
	require.EqualValues(t, 2, s.counts.leftOut)
	require.EqualValues(t, 2, s.totals.Ready)
	require.False(t, s.couldSee("1"), "its counters would look like a peak when it returns")
}
