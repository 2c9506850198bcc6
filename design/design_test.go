package design

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// shop returns the needs of the example in docs/guides/choosing.md.
func shop() Needs {
	n := Defaults()
	n.Rate, n.Peak, n.Size, n.Handler = 200, Peak{1000, 10 * time.Minute}, 2048, 80*time.Millisecond
	n.DedupWindow = 10 * time.Minute
	return n
}

func choose(t *testing.T, n Needs) *Setup {
	t.Helper()
	s, err := Plan("checkout", n)
	require.NoError(t, err)
	return s
}

func TestShop(t *testing.T) {
	s := choose(t, shop())
	require.Equal(t, client.QueueSettings{
		MaxMessages: 1_900_000, MaxBytes: 4 << 30, FailureLimit: 17, DLQMessages: 100_000,
		Dedup: 10 * time.Minute, DedupCapacity: 900_000, Breaker: true,
	}, s.Settings)
	require.Equal(t, 32, s.Processes*s.Concurrency)
	f := s.Forecast()
	require.Empty(t, f.Warnings)
	require.EqualValues(t, 200*3600+800*600, f.Backlog.Most)
	require.Less(t, f.Backlog.Gone, 2*time.Hour)
	require.EqualValues(t, 1000*2048*3, f.Network)
}

// TestMistakes checks that impossible needs are answered at once, in words.
func TestMistakes(t *testing.T) {
	for want, change := range map[string]func(*Needs){
		"--rate: 0 is not within 0.001 and 1,000,000":                              func(n *Needs) { n.Rate = 0 },
		"--rate: -1 is not within":                                                 func(n *Needs) { n.Rate = -1 },
		"--rate: 1e+30 is not within":                                              func(n *Needs) { n.Rate = 1e30 },
		"--consumers-away: 87600h is not within 0 and 720h":                        func(n *Needs) { n.ConsumersAway = 87600 * time.Hour },
		"--downstream-away: 87600h is not within":                                  func(n *Needs) { n.DownstreamAway = 87600 * time.Hour },
		"--rate: 1,000,000 messages a second of 24h each need more than":           func(n *Needs) { n.Rate, n.Peak, n.Handler = 1e6, Peak{}, 24*time.Hour },
		"--size: 17MiB is not within 1 and 16MiB":                                  func(n *Needs) { n.Size = 17 << 20 },
		"--size: a memory queue takes messages of at most 1MiB":                    func(n *Needs) { n.Size, n.Durability = 2<<20, client.DurabilityMemory },
		"--handler: 0 is not within":                                               func(n *Needs) { n.Handler = 0 },
		"--handler-p99: 10ms is less than the mean":                                func(n *Needs) { n.HandlerP99 = 10 * time.Millisecond },
		"--handler-p99: 1m is more than 10 times":                                  func(n *Needs) { n.HandlerP99 = time.Minute },
		"--failures: 100% is not within 0 and 90%":                                 func(n *Needs) { n.Failures = 1 },
		"--peak: 100 is not within 200 and":                                        func(n *Needs) { n.Peak.Rate = 100 },
		"--dedup-window: 200h is not within 1s and 168h":                           func(n *Needs) { n.DedupWindow = 200 * time.Hour },
		"--groups: it is needed with --order group":                                func(n *Needs) { n.Order = OrderGroup },
		"--hottest: it needs --groups":                                             func(n *Needs) { n.Hottest = 0.1 },
		"--hottest: 1% is less than the mean of 10 groups":                         func(n *Needs) { n.Groups, n.Hottest = 10, 0.01 },
		`--order: "best" is none of any, group, all, urgent, tenants`:              func(n *Needs) { n.Order = "best" },
		"--answer: a request goes to one service":                                  func(n *Needs) { n.Answer, n.To = Yes, ToMany },
		"--order: messages without acks do not wait for each other: --loss some w": func(n *Needs) { n.Loss, n.Twice, n.Order = LossSome, No, OrderAll },
	} {
		n := shop()
		change(&n)
		requireWithin(t, time.Second, want, func() {
			_, err := Plan("checkout", n)
			require.ErrorContains(t, err, want)
		})
	}
}

// requireWithin requires that f can end within a time. A busy machine may delay any call, so
// the best of some tries counts.
func requireWithin(t *testing.T, limit time.Duration, what any, f func()) {
	t.Helper()
	best := time.Hour
	for try := 0; try < 5 && best >= limit; try++ {
		began := time.Now()
		f()
		best = min(best, time.Since(began))
	}
	if !testing.Short() {
		require.Less(t, best, limit, "%+v", what)
	}
}

// TestAnswersFollow checks that message groups lead to their pattern.
func TestAnswersFollow(t *testing.T) {
	n := shop()
	n.Groups = 100
	require.Equal(t, OrderGroup, choose(t, n).Needs.Order)
	n.Groups, n.Order = 0, OrderAll
	s := choose(t, n)
	require.Equal(t, OrderAll, s.Needs.Order)
	require.Contains(t, s.Program(), `GroupKey: "all"`)
}

func TestFields(t *testing.T) {
	n := Defaults()
	for _, f := range n.Fields() {
		before := f.Value.String()
		require.NoError(t, f.Value.Set(before), f.Name)
		require.Equal(t, before, f.Value.String(), f.Name)
		require.Error(t, f.Value.Set("much"), f.Name)
	}
	require.Equal(t, Defaults(), n)
	for name, text := range map[string]string{"peak": "1000/10m", "failures": "2%", "size": "2KiB", "order": "all"} {
		for _, f := range n.Fields() {
			if f.Name == name {
				require.NoError(t, f.Value.Set(text))
				require.Equal(t, text, f.Value.String())
			}
		}
	}
	require.Equal(t, Peak{1000, 10 * time.Minute}, n.Peak)
	require.InDelta(t, 0.02, n.Failures, 1e-9)
}

// TestRetries checks how long messages survive by the default retry policy.
func TestRetries(t *testing.T) {
	for limit, want := range map[int]time.Duration{10: 6 * time.Minute, 14: 21 * time.Minute, 17: 32 * time.Minute} {
		require.Equal(t, want, survives(client.QueueSettings{FailureLimit: limit}).Truncate(time.Minute), limit)
	}
	require.Equal(t, 10, surviving(client.RetryPolicy{}, 0))
	require.Equal(t, 17, surviving(client.RetryPolicy{}, 30*time.Minute))
	require.Equal(t, client.FailureLimitUnlimited, surviving(client.RetryPolicy{Kind: client.RetryImmediate}, time.Minute))
	short := client.RetryPolicy{Kind: client.RetryFixed, Base: time.Millisecond}
	limit := surviving(short, time.Hour)
	require.GreaterOrEqual(t, survives(client.QueueSettings{Retry: short, FailureLimit: limit}), time.Hour)
	for _, c := range []struct {
		rate         float64
		groups, want int
	}{{200, 0, 3}, {0.5, 0, 6}, {1.0 / 60, 0, 10}, {200, 5, 12}, {200, 1, 33}} {
		n := Needs{Rate: c.rate, Groups: c.groups, DownstreamAway: 30 * time.Minute}
		require.Equal(t, c.want, breakerFailures(client.QueueSettings{}, &n), "%+v", c)
	}
}

func TestABreakerProlongsAnOutageByASixteenthAndAtMostTenSeconds(t *testing.T) {
	for away, want := range map[time.Duration]float64{16 * time.Second: 17, 64 * time.Second: 68, time.Hour: 3610} {
		s := Setup{Needs: Needs{DownstreamAway: away}, Settings: client.QueueSettings{Breaker: true}}
		require.InDelta(t, want, s.outage().Seconds(), 0.2, away)
	}
}

// TestWarnings checks that each setting that does not fit has its warning, and no other.
func TestWarnings(t *testing.T) {
	for _, c := range []struct {
		name   string
		needs  func(*Needs)
		change func(*Setup)
		want   []string
	}{
		{"nothing", nil, nil, nil},
		{"few handlers", nil, func(s *Setup) { s.Processes = 2 }, []string{WarnGrows}},
		{"busy handlers", nil, func(s *Setup) { s.Processes, s.Concurrency = 1, 19 }, []string{WarnBusy, WarnDrain}},
		{"a large group", func(n *Needs) { n.Groups, n.Hottest = 100, 0.3 }, nil, []string{WarnGroup}},
		{"one order", func(n *Needs) { n.Order = OrderAll }, nil, []string{WarnGrows, WarnGroup}},
		{"few failures", nil, func(s *Setup) { s.Settings.FailureLimit, s.Settings.Breaker = 14, false }, []string{WarnDead, WarnStorm}},
		{"few failures with a breaker", nil, func(s *Setup) { s.Settings.FailureLimit = 10 }, nil},
		{"few failures with a breaker and a lone message", func(n *Needs) { n.Rate, n.Peak = 0.002, Peak{} },
			func(s *Setup) { s.Settings.FailureLimit = 10 }, []string{WarnDead}},
		{"some attempts fail", func(n *Needs) { n.Failures = 0.3 }, nil, nil},
		{"no breaker", nil, func(s *Setup) { s.Settings.Breaker = false }, []string{WarnStorm}},
		{"a nervous breaker", func(n *Needs) { n.Failures = 0.8 }, func(s *Setup) { s.Settings.Breaker = true }, []string{WarnBreaker}},
		{"a short time to live", func(n *Needs) { n.TTL = time.Minute }, nil, []string{WarnTTL}},
		{"a short lease", nil, func(s *Setup) { s.Settings.Lease = 300 * time.Millisecond }, []string{WarnLease}},
		{"a low limit", nil, func(s *Setup) { s.Settings.MaxMessages = 1000 }, []string{WarnLimit}},
		{"a low limit of bytes", nil, func(s *Setup) { s.Settings.MaxBytes = 1 << 20 }, []string{WarnLimit}},
		{"large messages", func(n *Needs) { n.Size, n.Rate, n.Peak = 16<<20, 0.1, Peak{} }, nil, []string{WarnSize}},
		{"small nodes", func(n *Needs) { n.Memory = 512 << 20 }, nil, []string{WarnMemory}},
		{"a long deduplication window", func(n *Needs) { n.DedupWindow = 24 * time.Hour }, nil, []string{WarnDedup}},
		{"a slow cluster", func(n *Needs) { n.Throughput = 3000 }, nil, []string{WarnThroughput}},
	} {
		t.Run(c.name, func(t *testing.T) {
			n := shop()
			if c.needs != nil {
				c.needs(&n)
			}
			s := choose(t, n)
			if c.change != nil {
				c.change(s)
			}
			var kinds []string
			for _, w := range s.Forecast().Warnings {
				t.Log(w.Text)
				kinds = append(kinds, w.Kind)
				assert.NotContains(t, w.Text, "%!")
			}
			require.Equal(t, c.want, kinds)
		})
	}
}

// TestLargestGroup checks that the share that a warning names for the largest group would do.
func TestLargestGroup(t *testing.T) {
	n := shop()
	n.Groups, n.Hottest = 100, 0.3
	warnings := choose(t, n).Forecast().Warnings
	_, text, found := strings.Cut(warnings[0].Text, "It may have ")
	require.True(t, found, warnings[0].Text)
	text, _, _ = strings.Cut(text, " ")
	require.NoError(t, share(&n.Hottest).Set(text))
	n.Hottest *= 0.99 // the text is rounded
	n.Groups = 1000
	f := choose(t, n).Forecast()
	require.Empty(t, f.Warnings)
	require.False(t, f.Wait.Grows)
}

// TestAnyNeeds checks that all valid needs lead to a setup that copes with them, and that the
// answer comes soon.
func TestAnyNeeds(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	random := rand.New(rand.NewPCG(1, 1))
	pick := func(from, to time.Duration) time.Duration {
		return from + time.Duration(random.Float64()*random.Float64()*float64(to-from))
	}
	valid := 0
	for range 100 {
		n := Defaults()
		n.Rate = []float64{0.001, 0.3, 7, 100, 5000, 1e6}[random.IntN(6)] * (1 + random.Float64())
		n.Handler = pick(handlerMin, 10*time.Minute)
		n.ConsumersAway, n.DownstreamAway = pick(0, awayMax), pick(0, awayMax)
		n.Drain, n.WaitP99 = pick(time.Minute, awayMax), pick(waitMin, time.Hour)
		n.Failures = random.Float64() * failuresMax
		var s *Setup
		var f Forecast
		var err error
		requireWithin(t, 5*time.Second, n, func() {
			if s, err = Plan("q", n); err == nil {
				f = s.Forecast()
			}
		})
		if err != nil {
			continue
		}
		valid++
		if s.handlers() >= handlersMax {
			continue // it cannot have more
		}
		for _, w := range f.Warnings {
			if w.Kind != WarnStorm || n.Failures <= breakerShare {
				require.Contains(t, []string{WarnMemory, WarnThroughput}, w.Kind, "%s %+v", w.Text, n)
			}
		}
	}
	require.Greater(t, valid, 30)
}

// TestWaitFormula compares the formula with published and simulated values for exponential
// times.
func TestWaitFormula(t *testing.T) {
	for _, c := range []struct {
		rate, service, variation float64
		handlers                 int
		mean, p99                float64 // milliseconds
	}{
		{200, 0.08, 1, 24, 0.4, 15},
		{200, 0.08, 4, 24, 1.1, 36},
		{200, 0.08, 1, 23, 0.8, 22},
		{200, 0.08, 1, 18, 21.2, 159},
		{200, 0.08, 1, 17, 59, 344},
		{200, 0.08, 0, 17, 29.5, 172},
		{2, 0.35, 1, 1, 816.7, 4957},
		{20, 0.35, 1, 10, 25.9, 362},
	} {
		w := station{c.rate * c.service, c.service, c.variation}.waitWith(c.handlers)
		assert.InDelta(t, c.mean, w.mean*1000, 0.06, "%+v", c)
		assert.InDelta(t, c.p99, w.percentile(0.99)*1000, 0.6, "%+v", c)
	}
}

// TestWaitAgainstSimulation compares the formula with a simulation, and the simulation with
// Little's law: the number of waiting messages is their rate times their waiting time.
func TestWaitAgainstSimulation(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	for _, c := range []struct {
		rate     float64
		handler  time.Duration
		p99      float64 // times handler
		failures float64
		handlers int
	}{
		{200, 80 * time.Millisecond, 4.9, 0, 19},
		{200, 80 * time.Millisecond, 1, 0, 18},
		{200, 80 * time.Millisecond, 2.5, 0.1, 21},
		{2, 350 * time.Millisecond, 4.9, 0, 1},
		{20, 350 * time.Millisecond, 4.9, 0.2, 11},
	} {
		n := Defaults()
		n.Rate, n.Handler, n.Failures = c.rate, c.handler, c.failures
		n.HandlerP99 = time.Duration(c.p99 * float64(c.handler))
		s := Setup{Needs: n, Processes: 1, Concurrency: c.handlers}
		formula := s.Forecast().Wait
		messages := s.Load(awayMax, simulated, 1)
		waits := s.Simulate(messages, Steady(usualLatency))
		simulation := Summary(waits)
		within := 0.25*simulation.Mean.Seconds() + 0.002
		assert.InDelta(t, simulation.Mean.Seconds(), formula.Mean.Seconds(), within, "%+v", c)

		var started []time.Duration
		waiting, next := 0, 0
		for i, m := range messages {
			started = append(started, m.At+waits[i])
		}
		slices.Sort(started)
		for i, m := range messages {
			for next < len(started) && started[next] <= m.At {
				next++
			}
			waiting += max(0, i-next)
		}
		assert.InEpsilon(t, c.rate*simulation.Mean.Seconds(), float64(waiting)/float64(len(messages)), 0.1, "%+v", c)
	}
}

// TestBacklogAgainstSimulation compares the flow model with a simulation of an outage.
func TestBacklogAgainstSimulation(t *testing.T) {
	n := Defaults()
	n.Rate, n.Handler, n.Failures, n.ConsumersAway, n.DownstreamAway, n.Drain = 50, 100*time.Millisecond, 0, 10*time.Minute, 0, 20*time.Minute
	s := choose(t, n)
	backlog := s.Forecast().Backlog
	require.InDelta(t, 30_000, backlog.Most, 1)
	messages := s.Load(time.Hour, simulated, 1)
	for i := range messages {
		messages[i].At = max(messages[i].At, n.ConsumersAway) // no handler sees them earlier
	}
	gone := time.Duration(0)
	for i, wait := range s.Simulate(messages, Steady(usualLatency)) {
		if wait > time.Second {
			gone = messages[i].At + wait - n.ConsumersAway
		}
	}
	require.InEpsilon(t, gone.Seconds(), backlog.Gone.Seconds(), 0.05)
}

// TestGroupsInOrder checks that the simulation delivers the messages of a group one after the
// other, and that a retry stops the group, unless it may go on.
func TestGroupsInOrder(t *testing.T) {
	const second = time.Second
	messages := []Message{
		{At: 0, Group: 1, Attempts: []Attempt{{Work: second, Retry: 5 * second}, {Work: second}}},
		{At: 0, Group: 1, Attempts: []Attempt{{Work: second}}},
		{At: 0, Attempts: []Attempt{{Work: second}}},
	}
	s := Setup{Processes: 2, Concurrency: 2}
	require.Equal(t, []time.Duration{0, 7 * second, 0}, s.Simulate(messages, Steady(0)))
	s.Settings.GroupFailure = client.GroupSkip
	require.Equal(t, []time.Duration{0, second, 0}, s.Simulate(messages, Steady(0)))
	s.Settings.GroupBatch = 2
	require.Equal(t, []time.Duration{0, 0, 0}, s.Simulate(messages, Steady(0)))
}

// TestPatterns checks that every combination of answers leads to a pattern for each answer. Only
// the defaults of two questions need nothing.
func TestPatterns(t *testing.T) {
	var try func(a Answers, left []Question)
	valid := 0
	try = func(a Answers, left []Question) {
		if len(left) > 0 {
			for _, c := range left[0].Choices {
				*left[0].at(&a) = c.Word
				try(a, left[1:])
			}
			return
		}
		if a.Validate() != nil {
			return
		}
		valid++
		found := a.Patterns()
		for _, q := range Questions {
			if word := *q.at(&a); (q.Name == "answer" && word == No) || (q.Name == "twice" && word == Yes) {
				continue
			}
			assert.True(t, slices.ContainsFunc(found, func(p Pattern) bool { return *q.at(&p.If) != "" }), "%+v: %s", a, q.Name)
		}
	}
	try(Answers{}, Questions)
	require.Greater(t, valid, 30)
}

func TestOnlyThePublishedThroughputNamesItsSource(t *testing.T) {
	n := Defaults()
	n.Rate, n.Handler = 40_000, time.Millisecond
	require.Contains(t, fmt.Sprint(choose(t, n).Forecast().Warnings), "about 11,800 through AMQP in three zones")
	n.Size = 2048
	require.Contains(t, fmt.Sprint(choose(t, n).Forecast().Warnings), "about 5,900, estimated from 11,800 of 1 KiB through AMQP in three zones")
	n.Size, n.Throughput = 1024, 50_000
	require.Contains(t, fmt.Sprint(choose(t, n).Forecast().Warnings), "about 50,000. Measure")
}
