package finding

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/transport/api"
)

var start = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// sampleOf returns a sample of a user who may not look, so that nothing is asked of a cluster.
func sampleOf(at time.Time, queues ...client.QueueInfo) *Sample {
	s := &Sample{At: at, MayLook: func(string) bool { return false }, Grown: func(string) float32 { return 0 }}
	for _, q := range queues {
		if !strings.HasSuffix(q.Name, ".dlq") {
			q.DeadLetter = q.Name + ".dlq"
		}
		s.Queues = append(s.Queues, status.Queue{QueueInfo: &q})
	}
	slices.SortFunc(s.Queues, func(a, b status.Queue) int { return strings.Compare(a.Name, b.Name) })
	return s
}

// find returns the ranked findings of a sample. last may be nil.
func find(t *testing.T, f *Finder, last, s *Sample) []Finding {
	for _, q := range s.Queues {
		var before status.Queue
		if last != nil {
			before, _ = last.queue(q.Name)
		}
		f.Note(q.QueueInfo, before.QueueInfo, s.At)
	}
	f.schedules.due = time.Now().Add(time.Hour) // there is no cluster to list them
	return Rank(f.Find(t.Context(), nil, s))
}

func titles(all []Finding) (titles []string) {
	for _, f := range all {
		titles = append(titles, f.Title)
	}
	return titles
}

func TestFindingsAreRankedByHarmAndEqualOnesJoined(t *testing.T) {
	queues := []client.QueueInfo{
		{Name: "paused", Ready: 1, Paused: true}, {Name: "bills"}, {Name: "bills.dlq", Ready: 2}, {Name: "audit", Topic: "events", Missed: 691},
		{Name: "small", Scheduled: 9, Bytes: 10, Settings: client.QueueSettings{MaxMessages: 10, MaxBytes: 10}},
	}
	for i := range 5000 {
		queues = append(queues, client.QueueInfo{Name: fmt.Sprint("q", i), Ready: uint64(1 + i/4999)})
	}
	all := find(t, &Finder{}, nil, sampleOf(start, queues...))
	require.Equal(t, []string{"The subscription “audit” has missed 691 messages", "“bills” has 2 dead letters", "“small” is 100 % full",
		"5,000 queues have no consumer", "“paused” delivers nothing, and has 1 message"}, titles(all))
	require.Equal(t, "5,001 messages · “q4999”, “q0”, “q1”, …", all[3].Aside)
	require.Len(t, all[3].Members, membersMax)
	require.Equal(t, 5000-membersMax, all[3].More)
	require.Equal(t, all, Rank(all), "the overview ranks them again with the outages")
}

func TestEachLimitHasAFindingWithItsOwnAdvice(t *testing.T) {
	type settings = client.QueueSettings
	type options = client.QueueOptions
	for _, c := range []struct {
		settings      settings
		options       options
		topic         string
		raise, effect string
		advisesReject bool
	}{
		{settings{MaxMessages: 15}, options{}, "", "--max-messages 30", "15 messages, it refuses", false},
		{settings{MaxBytes: 100, Overflow: client.OverflowDropNew}, options{}, "events", "--max-bytes 200", "drops new", false},
		{settings{MaxMessages: 16}, options{MaxReady: new(uint64(10)), DropDeadLetters: true}, "", "--max-ready 20", "oldest messages, which are lost", true},
		{settings{}, options{MaxReady: new(uint64(10))}, "", "--max-ready 20", "become dead letters", true},
		{settings{}, options{MaxReadyBytes: new(uint64(40)), RefuseWhenFull: true}, "", "--max-ready-bytes 200", "refuses", false},
	} {
		q := client.QueueInfo{Name: "q", DeadLetter: "q.dlq", Ready: 10, Leased: 5, Bytes: 100, Settings: c.settings, Rules: c.options.Rules(), Topic: c.topic}
		all := limits(status.Queue{QueueInfo: &q})
		require.Len(t, all, 1, c.raise)
		require.Equal(t, "ferry queue update q "+c.raise, all[0].Command.String())
		require.Contains(t, all[0].Detail, c.effect)
		require.Equal(t, c.advisesReject, strings.Contains(all[0].Remedy, "--overflow reject"), c.raise)
		q.Ready, q.Bytes = 1, 1
		require.Empty(t, limits(status.Queue{QueueInfo: &q}), c.raise)
	}
}

func TestLossesAreFindingsForAWhile(t *testing.T) {
	var f Finder
	q := client.QueueInfo{Name: "a", DeadLetterTarget: "failed", Dead: 5, Overflowed: 5}
	first := sampleOf(start, q)
	require.Empty(t, find(t, &f, nil, first), "these losses may be old")
	q.Dead, q.Overflowed, q.Missed = 6, 7, 3
	all := find(t, &f, first, sampleOf(start.Add(time.Minute), q))
	require.Equal(t, []string{"The subscription “a” has missed 3 messages", "“a” was full, and has pushed out 2 messages", "Messages of “a” have died"}, titles(all))
	require.Equal(t, "They go to “failed”.", all[2].Detail)
	require.Equal(t, "1 died", all[2].Badge(first.Queues[0]).Text)
	same := sampleOf(start, q)
	require.Len(t, find(t, &f, same, sampleOf(start.Add(2*lossShown), q)), 1)
	require.Empty(t, find(t, &f, same, sampleOf(start.Add(2*missedShown), q)))
	require.Empty(t, f.losses)
}

func TestLossesEndWithTheirQueue(t *testing.T) {
	for _, next := range []*Sample{sampleOf(start), sampleOf(start, client.QueueInfo{Name: "a", Incarnation: 2})} {
		var f Finder
		first := sampleOf(start, client.QueueInfo{Name: "a", Missed: 1})
		require.Len(t, find(t, &f, nil, first), 1)
		require.Empty(t, find(t, &f, first, next))
		require.Empty(t, f.losses)
	}
}

func TestDeadLettersThatWereRedrivenAreNoFinding(t *testing.T) {
	letters := client.QueueInfo{Name: "a.dlq"}
	require.Empty(t, find(t, &Finder{}, sampleOf(start, client.QueueInfo{Name: "a"}, letters), sampleOf(start, client.QueueInfo{Name: "a", Dead: 3}, letters)))
}

func TestFindingsCountEachDeadLetterOnce(t *testing.T) {
	source := client.QueueInfo{Name: "a", DeadLetterTarget: "failed"}
	first := sampleOf(start, source)
	source.Dead = 9
	all := find(t, &Finder{}, first, sampleOf(start, source, client.QueueInfo{Name: "a.dlq", Ready: 1}, client.QueueInfo{Name: "failed", Ready: 2, ForwardedLetters: 2}))
	require.Equal(t, []string{"2 queues have dead letters", "Messages of “a” have died"}, titles(all))
	require.Equal(t, "3 messages · “failed”, “a”", all[0].Aside)
}

func TestOnlyLettersWithATargetCanBeUnforwarded(t *testing.T) {
	s := sampleOf(start, client.QueueInfo{Name: "a", DeadLetterTarget: "failed"}, client.QueueInfo{Name: "a.dlq", Ready: 1},
		client.QueueInfo{Name: "b", DeadLetterTarget: "failed"}, client.QueueInfo{Name: "b.dlq"},
		client.QueueInfo{Name: "c"}, client.QueueInfo{Name: "c.dlq", Ready: 1})
	s.MayLook = func(string) bool { return true }
	require.Equal(t, s.Queues[1:2], unforwarded(s))
}

func TestStoppedSubscriptionIsAFindingEvenIfEmpty(t *testing.T) {
	all := find(t, &Finder{}, nil, sampleOf(start, client.QueueInfo{Name: "work", Topic: "events", Owner: "ann", Stopped: true}))
	require.Len(t, all, 1)
	require.Equal(t, Lost, all[0].Harm)
	require.Contains(t, all[0].Detail, "owner “ann”")
}

func TestConsumerIsStuckAfterSeveralLeases(t *testing.T) {
	for _, c := range []struct {
		lease, held time.Duration
		want        []string
	}{
		{time.Minute, 4 * time.Minute, nil},
		{time.Second, 6 * time.Second, nil},
		{time.Minute, 5 * time.Minute, []string{"A consumer of “jobs” has leased a message for 5m"}},
		{12 * time.Hour, time.Hour, []string{"A consumer of “jobs” has leased a message for 1h"}},
	} {
		consumers := func(yield func(client.ConsumerInfo, error) bool) {
			_ = yield(client.ConsumerInfo{Queue: "jobs"}, nil) && yield(client.ConsumerInfo{Queue: "jobs", Held: 1, HeldSince: start.Add(-c.held)}, nil)
		}
		s := sampleOf(start, client.QueueInfo{Name: "jobs", Settings: client.QueueSettings{Lease: c.lease}})
		require.Equal(t, c.want, titles(amongConsumers(consumers, s)))
	}
}

func TestQueueThatNeedsSomebodyDoesNotWork(t *testing.T) {
	s := sampleOf(start, client.QueueInfo{Name: "a", Leased: 1, Consumers: 1}, client.QueueInfo{Name: "b", Leased: 1, Consumers: 1},
		client.QueueInfo{Name: "c", Consumers: 1}, client.QueueInfo{Name: "d", Stopped: true})
	require.Equal(t, []Finding{{queue: "a"}}, markStuck(s, []Finding{{queue: "a"}, {queue: "c"}, {queue: "deleted"}}))
	for i, want := range []health.QueueState{health.Stuck, health.Works, health.Empty, health.Stopped} {
		require.Equal(t, want, s.Queues[i].State())
	}
}

func TestFailingSchedulesSayWhy(t *testing.T) {
	i := client.ScheduleInfo{Schedule: client.Schedule{Name: "nightly", Target: "reports"}, Owner: "ann", Refused: "queue reports is full"}
	require.Equal(t, "queue reports is full", failingSchedule(&i, &Sample{}).Detail)
	i.Stopped = true
	require.Contains(t, failingSchedule(&i, &Sample{}).Detail, "owner “ann”")
	require.Equal(t, "ferry cron resume nightly --to reports", failingSchedule(&i, &Sample{}).Command.String())
}

func TestRemediesOfQueuesDestroyNothing(t *testing.T) {
	for _, c := range causes {
		command := standstill(status.Queue{QueueInfo: &client.QueueInfo{Name: "--force"}}, c, "").Command
		require.Empty(t, command.Loss(), c.reason)
		require.Contains(t, command.String(), " -- --force", c.reason)
	}
}

func TestShortOutageOfANodeIsAFinding(t *testing.T) {
	// One character for each poll: + is healthy.
	for polls, want := range map[string]int{"+----+": 1, "+-+-+": 0, "----+": 0, "+----": 0} {
		var o Outages
		now, members := time.Unix(0, 0), []client.MemberInfo{{Node: "n2", ServerID: "n2/1"}}
		for _, c := range polls {
			now, members[0].Healthy = now.Add(outagePoll), c == '+'
			o.update(members, "n1", now)
		}
		require.Len(t, o.Findings(members, now), want, polls)
		require.Empty(t, o.Findings(members, now.Add(outageShown)), polls)
	}
}

func TestABusyQueueIsNotStalledBeforeItsRatesAreKnown(t *testing.T) {
	busy := sampleOf(start, client.QueueInfo{Name: "orders", Ready: 9, Leased: 8, Consumers: 1}).Queues[0]
	require.False(t, stands(busy))
	busy.Rated = true
	require.True(t, stands(busy), "it has acked nothing between two samples")
	busy.Rated, busy.Paused = false, true
	require.True(t, stands(busy))
}

func TestOnlyDropsThatNobodyAskedForAreFindings(t *testing.T) {
	s := sampleOf(start)
	s.Drops = []client.DropInfo{
		{Name: "deleted", Reason: api.DropNoRoute, Messages: 1, Last: start},
		{Name: "brief", Reason: api.DropExpired, Messages: 9, Last: start},
		{Name: "mended", Reason: api.DropCircle, Messages: 9, Last: start.Add(-2 * missedShown)},
	}
	require.Equal(t, []string{"“deleted” has dropped 1 message: no_route"}, titles(find(t, &Finder{}, nil, s)))
}

func TestFullDeadLetterQueueIsAFinding(t *testing.T) {
	letters := client.QueueInfo{Name: "a.dlq", Ready: 10, Settings: client.QueueSettings{MaxMessages: 10}}
	all := find(t, &Finder{}, nil, sampleOf(start, client.QueueInfo{Name: "a"}, letters))
	require.Equal(t, []string{"“a” has 10 dead letters", "“a.dlq” is 100 % full"}, titles(all))
	require.Equal(t, "ferry queue update a --dlq-max-messages 20", all[1].Command.String())
}

func TestAStuckConsumerIsFoundInAVhost(t *testing.T) {
	s := &Sample{Queues: []status.Queue{{QueueInfo: &client.QueueInfo{Name: "vhost.shop.videos", Leased: 1}}}}
	found := markStuck(s, []Finding{stuckConsumer(client.ConsumerInfo{}, s.Queues[0], time.Hour)})
	require.Len(t, found, 1)
	require.Contains(t, found[0].Title, "A consumer of “videos” in vhost “shop” has leased")
}

func TestOnlyADelayQueueNeedsNoConsumer(t *testing.T) {
	for name, c := range map[string]struct {
		ttl   time.Duration
		q     client.QueueInfo
		found bool
	}{
		"new delay queue":          {time.Second, client.QueueInfo{}, false},
		"TTL of each message":      {0, client.QueueInfo{Expired: 3, Dead: 3}, false},
		"an operator has looked":   {time.Second, client.QueueInfo{Delivered: 1, Taken: 1}, false},
		"no TTL":                   {0, client.QueueInfo{}, true},
		"workers never came":       {time.Hour, client.QueueInfo{}, true},
		"workers are gone":         {time.Hour, client.QueueInfo{Delivered: 1, Expired: 3}, true},
		"polling workers are gone": {time.Second, client.QueueInfo{Delivered: 1, Taken: 1, Acked: 1}, true},
	} {
		q := c.q
		q.Name, q.Ready, q.DeadLetterTarget, q.Settings = "a", 5, "b", client.QueueSettings{TTL: c.ttl, ExpiredDead: true}
		s := sampleOf(start, q)
		require.Equal(t, c.found, len(find(t, &Finder{}, sampleOf(start, client.QueueInfo{Name: "a"}), s)) > 0, name)
		require.Equal(t, c.found, stands(s.Queues[0]), name)
	}
}

func TestTheAdviceWarnsIfAQueueMayBeADelayQueue(t *testing.T) {
	for acked, warns := range []bool{true, false} {
		q := sampleOf(start, client.QueueInfo{Name: "a", Ready: 5, Acked: uint64(acked), DeadLetterTarget: "b",
			Settings: client.QueueSettings{TTL: time.Hour, ExpiredDead: true}}).Queues[0]
		for _, mayLook := range []bool{true, false} {
			found := unexplained(q, mayLook)
			require.Len(t, found, 1)
			require.Equal(t, warns, strings.Contains(found[0].Remedy, "A delay queue needs no consumer"), found[0].Remedy)
		}
	}
}

func TestGrowthIsMeasuredAgainstTheRateOfTheQueue(t *testing.T) {
	for i, c := range []struct {
		q        client.QueueInfo
		out      float32
		findings int
	}{
		{client.QueueInfo{Ready: 945}, 16, 1}, {client.QueueInfo{Ready: 945}, 500, 0}, {client.QueueInfo{Ready: 1000}, 500, 1},
		{client.QueueInfo{Ready: 50}, 1, 0}, {client.QueueInfo{Scheduled: 945}, 1, 0}, {client.QueueInfo{Retrying: 100}, 0, 1},
	} {
		q := status.Queue{QueueInfo: &c.q, In: c.out + 100, Out: c.out, Left: c.out}
		require.Len(t, slowness(q, &Sample{Grown: func(string) float32 { return float32(q.Backlog()) }}), c.findings, i)
	}
}

func TestHalfOpenBreakerIsNoStandstillAndHidesNone(t *testing.T) {
	b := client.BreakerInfo{State: client.BreakerHalfOpen}
	s := sampleOf(start, client.QueueInfo{Name: "a", Breaker: b}, client.QueueInfo{Name: "b", Breaker: b, Retrying: 1, Consumers: 1},
		client.QueueInfo{Name: "c", Breaker: b, Ready: 1})
	for i, want := range []health.QueueState{health.Empty, health.HalfOpen, health.NoConsumer} {
		require.Equal(t, want, s.Queues[i].State())
		require.Equal(t, want == health.NoConsumer, stands(s.Queues[i]), want)
	}
}

func TestFailingConsumerIsAFindingWhileItsQueueFlows(t *testing.T) {
	for name, c := range map[string]struct {
		queue, own client.BreakerState
		failed     time.Duration // ago
		detail     string
	}{
		"open":       {client.BreakerClosed, client.BreakerOpen, time.Second, "Its circuit breaker sends the next probe in 7s: all failed."},
		"half open":  {client.BreakerClosed, client.BreakerHalfOpen, time.Minute, "Its circuit breaker sends the next probe as soon as possible: all failed."},
		"idle queue": {client.BreakerClosed, client.BreakerHalfOpen, time.Hour, ""},
		"closed":     {client.BreakerClosed, client.BreakerClosed, time.Second, ""},
		"outage":     {client.BreakerOpen, client.BreakerOpen, time.Second, ""},
	} {
		own := client.BreakerInfo{State: c.own, Until: start.Add(7 * time.Second), Cause: "all failed", LastErrorAt: start.Add(-c.failed)}
		consumers := func(yield func(client.ConsumerInfo, error) bool) {
			yield(client.ConsumerInfo{Queue: "jobs", Breaker: own}, nil)
		}
		s := sampleOf(start, client.QueueInfo{Name: "jobs", Breaker: client.BreakerInfo{State: c.queue}})
		var detail string
		for _, f := range markStuck(s, amongConsumers(consumers, s)) {
			detail += f.Detail
		}
		require.Equal(t, c.detail, detail, name)
		require.False(t, s.Queues[0].Stuck, name)
	}
}

func TestAHeldQueueComesBeforeItsCauseAndMarksTheFlow(t *testing.T) {
	s := sampleOf(start, client.QueueInfo{Name: "vhost.shop.reports", Ready: 9})
	remedies := []api.Remedy{{Text: "Start consumers."}}
	s.Cluster.Confirmed = true
	s.Cluster.Groups = []client.GroupInfo{{Leader: "n1", Held: []api.HeldQueue{{Name: "vhost.shop.reports", Remedies: remedies}, {Name: api.HiddenName}}}}
	all := find(t, new(Finder), nil, s)
	require.Len(t, all, 3)
	require.Equal(t, "“reports” in vhost “shop” is held, so its publishers wait", all[0].Title)
	require.Equal(t, remedies, all[0].Remedies)
	require.Equal(t, s.Queues[0].Name, all[0].Queue())
	require.Equal(t, status.OfQueue(health.PublishersWait), all[0].Badge(s.Queues[0]))
	require.Contains(t, all[1].Title, "A queue that you may not see is held")
	require.Equal(t, "no consumer", all[2].Aside)
}

func TestSlowedQueuesHaveOneFindingForEachCause(t *testing.T) {
	s := sampleOf(start, client.QueueInfo{Name: "a"}, client.QueueInfo{Name: "b"})
	s.Cluster.Confirmed = true
	s.Cluster.Groups = []client.GroupInfo{{Leader: "n1", Held: []api.HeldQueue{
		{Name: "a", Slowed: api.ExplainPaced, Others: 999}, {Name: "b", Slowed: api.ExplainReadyLimit}}}}
	all := Rank(find(t, new(Finder), nil, s))
	require.Len(t, all, 2)
	require.Equal(t, "Queue “a” and 999 others are paced, because failed and unacked messages fill the memory", all[0].Title)
	require.Equal(t, "The length limit of queue “b” waits, because dead letters fill the memory", all[1].Title)
	require.Equal(t, "paced", all[0].Badge(s.Queues[0]).Text)
	require.Equal(t, health.Paced, s.Queues[0].State())
}
