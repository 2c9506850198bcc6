package top

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

// queue returns a queue that has handled n messages, each at its second attempt.
func queue(name string, n uint64) client.QueueInfo {
	return client.QueueInfo{Name: name, DeadLetter: name + ".dlq", Incarnation: 1, Published: n, Delivered: 2 * n, Acked: n}
}

func sample(queues ...client.QueueInfo) Sample {
	return Sample{Queues: queues, Nodes: []view.TopNode{{Name: "n1", Healthy: true, Leads: 1}, {Name: "n2"}}}
}

// script returns options whose source gives these samples and errors in turn. The last one stays.
func script(steps ...any) Options {
	return Options{Interval: 2 * time.Second, Sort: ByActivity, Source: func(context.Context) (Sample, error) {
		step := steps[0]
		steps = steps[min(1, len(steps)-1):]
		if err, ok := step.(error); ok {
			return Sample{}, err
		}
		return step.(Sample), nil
	}}
}

// frames returns the frames that Print writes as JSON, on a fake clock.
func frames(t *testing.T, count int, o Options) (all []view.Top, err error) {
	var out strings.Builder
	synctest.Test(t, func(t *testing.T) { err = Print(t.Context(), &out, o, count, true) })
	for line := range strings.Lines(out.String()) {
		var f view.Top
		require.NoError(t, json.Unmarshal([]byte(line), &f))
		all = append(all, f)
	}
	return all, err
}

func TestATableHasCountsRatesAndTotals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy, idle := queue("orders", 300), queue("mail", 0)
		busy.Dead, busy.Leased, busy.Consumers, busy.ConsumersDetached = 1, 4, 3, 1
		idle.Ready, idle.Scheduled, idle.Retrying, idle.Parked, idle.Bytes, idle.Paused = 7, 1, 2, 3, 2048, true
		idle.Delivered = 2
		idle.Rules, busy.Settings.MaxMessages = (&client.QueueOptions{MaxReady: new(uint64(7))}).Rules(), 10
		var out strings.Builder
		require.NoError(t, Print(t.Context(), &out, script(
			sample(idle, queue("orders", 100), client.QueueInfo{Name: "orders.dlq"}),
			sample(idle, client.QueueInfo{Name: "mail.dlq"}, busy, client.QueueInfo{Name: "orders.dlq", Published: 1, Ready: 1}),
		), 1, false))
		require.Equal(t, time.Now().Format(time.TimeOnly)+`  3 queues  1 of 2 nodes healthy: n2 unhealthy, n1 leader
NAME        READY  LEASED  WAITING    BYTES  CONSUMERS  PUBLISHED/S  DELIVERED/S  ACKED/S  DEAD/S  STATE
(total)         8       4        6  2.0 KiB          2          100          200      100     0.5
orders          0       4        0      0 B          2          100          200      100     0.5  running
orders.dlq      1       0        0      0 B          0          0.5            0        0       0  dead letters
mail            7       0        6  2.0 KiB          0            0            0        0       0  paused, 100% full

`, out.String())
	})
}

func TestTheTableHasMoreStatesThanJSON(t *testing.T) {
	parked, held := queue("parked", 0), queue("held", 0)
	parked.GroupsParked, held.Paused = 1, true
	s := sample(parked, held)
	s.Cluster.Groups = []client.GroupInfo{{Held: []api.HeldQueue{{Name: "held"}}}}
	f := new(meter).frame(time.Now(), s, nil)
	require.Regexp(t, `(?s)parked .* groups parked\nheld .* publishers wait$`, strings.Join(table(f.Total, f.Queues, anyWidth, ""), "\n"))
	require.Equal(t, []string{"running", "paused"}, []string{f.Queues[0].State, f.Queues[1].State})
}

func TestCountersThatRestartGiveNoRate(t *testing.T) {
	again := queue("q", 5000)
	again.Incarnation = 2
	all, err := frames(t, 3, script(sample(queue("q", 100)), sample(queue("q", 10)), sample(queue("q", 30)), sample(again)))
	require.NoError(t, err)
	require.Zero(t, all[0].Queues[0].TopRates, "the counters went back")
	require.Equal(t, 10.0, *all[1].Queues[0].Published)
	require.Zero(t, all[2].Queues[0].TopRates, "another queue has the name")
}

func TestASlowAnswerDoesNotInflateRates(t *testing.T) {
	o := script(sample(queue("q", 0)), sample(queue("q", 100)))
	answer, delay := o.Source, time.Duration(0)
	o.Source = func(ctx context.Context) (Sample, error) {
		time.Sleep(delay)
		delay = 8 * time.Second // an election
		return answer(ctx)
	}
	all, err := frames(t, 1, o)
	require.NoError(t, err)
	require.Equal(t, 10.0, *all[0].Total.Published)
}

func TestAnOutageIsReportedAndOutlasted(t *testing.T) {
	all, err := frames(t, 5, script(client.ErrTimeout, sample(queue("q", 0)), client.ErrDenied, sample(queue("q", 50)), sample(queue("q", 60))))
	require.NoError(t, err)
	require.False(t, all[0].Answered)
	require.Contains(t, all[0].Problems[0], "The cluster does not answer: ")
	require.False(t, all[2].Answered)
	require.Nil(t, all[3].Total.Published)
	require.Equal(t, 5.0, *all[4].Total.Published)

	all, err = frames(t, 2, script(sample(), sample(), client.ErrNoLeader))
	require.ErrorIs(t, err, client.ErrNoLeader, "the last frame decides")
	require.Len(t, all, 2)
}

func TestARefusedLoginEndsAtOnce(t *testing.T) {
	all, err := frames(t, 0, script(client.ErrDenied))
	require.ErrorIs(t, err, client.ErrDenied)
	require.Empty(t, all)
}

func TestPrintEndsWithItsContextOrItsReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for count, want := range map[int]error{0: nil, 100: context.DeadlineExceeded} {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			require.Equal(t, want, Print(ctx, io.Discard, script(sample()), count, false))
			cancel()
		}
		r, w := io.Pipe()
		require.NoError(t, r.Close())
		require.ErrorIs(t, Print(t.Context(), w, script(sample()), 0, false), io.ErrClosedPipe)
	})
}

func TestEachOrderPutsItsLargestFirst(t *testing.T) {
	queues := []view.TopQueue{{Name: "a"}}
	for name, f := range map[string]view.TopFigures{
		"ready": {Ready: 1}, "leased": {Leased: 1}, "waiting": {Waiting: 1}, "bytes": {Bytes: 1}, "consumers": {Consumers: 1},
		"published": {TopRates: view.TopRates{Published: new(3.0)}}, "delivered": {TopRates: view.TopRates{Delivered: new(3.0)}},
		"acked": {TopRates: view.TopRates{Acked: new(3.0)}}, "dead": {TopRates: view.TopRates{Dead: new(3.0)}},
		"activity": {TopRates: view.TopRates{Published: new(2.0), Acked: new(2.0)}},
	} {
		queues = append(queues, view.TopQueue{Name: name, TopFigures: f})
	}
	for _, order := range Orders() {
		sortQueues(queues, order)
		require.Equal(t, strings.Replace(order, byName, "a", 1), queues[0].Name)
	}
}

func TestANodeIsHealthyIfAllItsReplicasAre(t *testing.T) {
	info := client.ClusterInfo{Groups: []client.GroupInfo{
		{Shard: "main", Members: []client.MemberInfo{{Node: "b"}, {Node: "a", Healthy: true, Leader: true}}},
		{Shard: "web", Alarms: []string{"disk"}, Members: []client.MemberInfo{{Node: "b", Healthy: true}, {Node: "a", Healthy: true, Leader: true}}},
	}}
	require.Equal(t, []view.TopNode{{Name: "a", Healthy: true, Leads: 2}, {Name: "b"}}, nodesOf(info))
	require.Equal(t, []string{"Shard web refuses messages. Alarms: disk."}, problemsOf(info))
	info.Groups[0].Warnings = []string{"not_committing"}
	require.Contains(t, problemsOf(info)[0], "commits nothing")
	info.Usage = []client.NodeUsage{{Node: "a", DiskFull: true}, {Node: "c"}}
	require.Equal(t, []view.TopNode{{Name: "a", Leads: 2}, {Name: "b"}, {Name: "c", Healthy: true}}, nodesOf(info))
}

func manyQueues(n int) Sample {
	s := sample()
	for i := range n {
		q := queue(fmt.Sprintf("q%02d", i), 0)
		q.Ready = uint64(i)
		s.Queues = append(s.Queues, q)
	}
	return s
}

func TestPacedQueuesAreNamedBesideTheLargestHeldOne(t *testing.T) {
	held := []api.HeldQueue{{Name: "large"}, {Name: "jobs", Slowed: api.ExplainPaced, Others: 999}}
	problems := problemsOf(client.ClusterInfo{Groups: []client.GroupInfo{{Held: held}}})
	require.Regexp(t, "Queue large is held.* Queue jobs and 999 others are paced, because", fmt.Sprint(problems))
}
