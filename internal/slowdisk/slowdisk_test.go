package slowdisk

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const ms = time.Millisecond

// steady returns a period whose writes are all alike.
func steady(took time.Duration, bytes int64) Period {
	return Period{First: 100, Last: 200, Fast: Write{took, bytes}, Median: Write{took, bytes}}
}

var fast, slow = steady(2*ms, 100), steady(50*ms, 100)

type replica struct {
	Comparison
	now     time.Time
	cpuWait time.Duration
	asked   int
}

// run observes n periods of 5 s, each twice. The other nodes are b, c and so on.
func (r *replica) run(n int, own Period, others ...Period) {
	for range n {
		r.now, own.Last = r.now.Add(5*time.Second), r.last.Last+1
		for range 2 {
			r.Observe(r.now, own, r.cpuWait, func() (replies []Reply) {
				r.asked++
				for i, p := range others {
					replies = append(replies, Reply{Node: string(rune('b' + i)), Period: p})
				}
				return replies
			})
		}
	}
}

func TestOnlyADiskThatIsMuchSlowerThanAMajorityCounts(t *testing.T) {
	bulk := steady(4*ms, 512<<10)
	for name, c := range map[string]struct {
		own     Period
		others  []Period
		cpuWait time.Duration
		want    []string
	}{
		"slow":                 {own: slow, others: []Period{steady(4*ms, 100), fast}, want: []string{"c", "b"}},
		"slow, so it batches":  {own: steady(50*ms, 64<<10), others: []Period{fast, fast}, want: []string{"b", "c"}},
		"slow under bulk load": {own: steady(58*ms, 1<<20), others: []Period{bulk, bulk}, want: []string{"b", "c"}},
		"two slow of five":     {own: slow, others: []Period{slow, fast, fast, fast}, want: []string{"c", "d", "e"}},
		"two slow of three":    {own: slow, others: []Period{slow, fast}},
		"twice as slow":        {own: steady(100*ms, 100), others: []Period{slow, slow}},
		"within the margin":    {own: steady(11*ms, 100), others: []Period{fast, fast}},
		"larger batches":       {own: steady(32*ms, 4<<20), others: []Period{bulk, bulk}},
		"some fast writes":     {own: Period{Fast: fast.Fast, Median: slow.Median}, others: []Period{fast, fast}},
		"lack of CPU":          {own: slow, others: []Period{fast, fast}, cpuWait: 10 * ms},
		"a silent or old node": {own: slow, others: []Period{fast, {}}},
		"an old measurement":   {own: slow, others: []Period{fast, {Last: 50, Median: fast.Median}}},
		"alone":                {own: slow},
	} {
		t.Run(name, func(t *testing.T) {
			r := replica{cpuWait: c.cpuWait}
			r.run(periodsMin, c.own, c.others...)
			require.Equal(t, c.want, r.Successors(r.now))
			require.Equal(t, c.want != nil, r.Slower())
		})
	}
}

func TestWarningNeitherFlickersNorStaysForever(t *testing.T) {
	var r replica
	r.run(10, fast, fast, fast)
	require.Zero(t, r.asked, "a fast disk costs no request")
	for range 5 {
		r.run(periodsMin-1, slow, fast, fast)
		require.False(t, r.Slower())
		r.run(1, slow, slow, slow)
	}
	r.run(periodsMin, slow, fast, fast)
	r.run(100, slow, fast, Period{})
	require.True(t, r.Slower(), "while a node is down")
	require.Empty(t, r.Successors(r.now), "every majority needs this disk")
	r.run(1, slow, fast, fast)
	r.run(11, fast, fast, fast)
	require.True(t, r.Slower())
	require.Empty(t, r.Successors(r.now))
	r.run(1, fast, fast, fast)
	require.False(t, r.Slower())

	r.run(periodsMin, slow, fast, fast)
	r.Observe(r.now.Add(forgetAfter), r.last, 0, nil)
	require.False(t, r.Slower(), "without writes")
}

func TestTransfersBackOffIfTheDiskIsOnlySlowWhileItsNodeLeads(t *testing.T) {
	var r replica
	lead := func() (minutes int) {
		began := r.now
		for len(r.Successors(r.now)) == 0 && r.now.Sub(began) < 2*pauseMax {
			r.run(1, slow, fast, fast)
		}
		minutes = int(r.now.Sub(began).Minutes())
		r.Transferred()
		r.run(1, slow, fast, fast)
		require.NotEmpty(t, r.Successors(r.now), "a disk that stays slow has no pause")
		r.run(12, fast, fast, fast)
		return minutes
	}
	for _, want := range []int{0, 10, 40, 160, 640, 1440, 1440} {
		require.Equal(t, want, lead())
	}
	r.now = r.now.Add(2 * pauseMax)
	require.Equal(t, []int{0, 10}, []int{lead(), lead()})
}
