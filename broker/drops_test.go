package broker

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// warnings collects the lines of a log that are about drops.
type warnings struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (w *warnings) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.b.Write(p)
}

// take returns the lines since the last time.
func (w *warnings) take() (lines []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for line := range strings.Lines(w.b.String()) {
		if _, said, ok := strings.Cut(line, " level=WARN msg="); ok && strings.Contains(said, "were dropped") {
			said, _, _ = strings.Cut(said, " last_id=")
			lines = append(lines, strings.TrimSpace(said))
		}
	}
	w.b.Reset()
	return lines
}

// topicWith creates a topic with n optional subscriptions, s00 and so on. Each is full with
// one leased message.
func (c *testClient) topicWith(n int) {
	c.t.Helper()
	c.wantCode(c.send(transport.OpTopicCreate, transport.TopicCreate{OpHeader: c.header(), Topic: "t"}), api.CodeOK)
	for i := range n {
		c.wantCode(c.send(transport.OpSubscribe, transport.Subscribe{OpHeader: c.header(), Topic: "t", Filter: ">",
			Queue: fmt.Sprintf("s%02d", i), Settings: api.QueueSettings{MaxMessages: 1}}), api.CodeOK)
		c.wantCode(c.send(transport.OpConsume, transport.Consume{OpHeader: c.header(), Consumer: uint32(i + 1),
			Queue: fmt.Sprintf("s%02d", i), CreditMessages: 1}), api.CodeOK)
	}
	c.wantCode(c.publish("t", "taken"), api.CodeOK)
}

// TestMissedMessages: messages that an optional subscription misses appear in the leader's
// log, at a limited rate, in a metric and in the explanation.
func TestMissedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logs := map[string]*warnings{"a": {}, "b": {}}
		p := newPair(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(logs[o.Node], nil)) })
		c := attached(t, p.b, 1)
		c.topicWith(2)
		awaitSample()
		if got := logs["a"].take(); got != nil {
			t.Fatalf("nothing was missed, %q", got)
		}
		if kinds, reply := c.explained("s00"); !slices.Equal(kinds, []string{api.ExplainEmpty, api.ExplainFull}) {
			t.Fatalf("%+v", reply)
		}

		const full = `"confirmed messages were dropped" group=0 reason=missed `
		c.wantCode(c.publish("t", "1", "2", "3"), api.CodeOK)
		awaitSample()
		want := []string{full + "messages=6 last_in=s01"}
		if got := logs["a"].take(); !slices.Equal(got, want) {
			t.Fatalf("%q, want %q", got, want)
		}
		kinds, reply := c.explained("s00")
		if !slices.Equal(kinds, []string{api.ExplainEmpty, api.ExplainMissed, api.ExplainFull}) {
			t.Fatalf("%+v", reply)
		}
		if r := reply.Reasons[1]; r.Count != 3 || r.Name != "t" || !strings.Contains(r.Text, "misses more") {
			t.Fatalf("%+v", r)
		}

		// There are no more warnings for a while. The next one then has the sum since the
		// last.
		c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK) // s00 has room again
		c.wantCode(c.publish("t", "4"), api.CodeOK)
		c.wantCode(c.publish("t", "5"), api.CodeOK)
		awaitSample()
		if got := logs["a"].take(); got != nil {
			t.Fatalf("again, at once: %q", got)
		}
		time.Sleep(dropsEvery)
		want = []string{full + "messages=3 last_in=s01"}
		if got := logs["a"].take(); !slices.Equal(got, want) {
			t.Fatalf("%q, want %q", got, want)
		}
		time.Sleep(2 * dropsEvery)
		for node, w := range logs {
			if got := w.take(); got != nil {
				t.Fatalf("%s: %q", node, got)
			}
		}

		r := prometheus.NewPedanticRegistry()
		r.MustRegister(p.a.Collector())
		families, err := r.Gather()
		if err != nil {
			t.Fatal(err)
		}
		got := map[string]float64{}
		for _, f := range families {
			for _, m := range f.GetMetric() {
				name := f.GetName()
				for _, l := range m.GetLabel() {
					if l.GetName() == "queue" {
						name += " " + l.GetValue()
					}
				}
				got[name] += m.GetCounter().GetValue()
			}
		}
		if got["ferry_broker_missed_messages_total"] != 9 || got["ferry_broker_queue_missed_messages_total s00"] != 4 ||
			got["ferry_broker_queue_missed_messages_total s01"] != 5 {
			t.Fatalf("%v", got)
		}
	})
}

// TestMissedByMany: the number of warnings is limited, even if many subscriptions miss
// messages. One has the sum of all.
func TestMissedByMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log warnings
		b := startBroker(t, "a", newLeading(t, "a"), nil, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		c := attached(t, b, 1)
		const n = 70 // more subscriptions than the state counts separately
		c.topicWith(n)
		c.wantCode(c.publish("t", "1", "2"), api.CodeOK)
		awaitSample()
		require.Equal(t, []string{`"confirmed messages were dropped" group=0 reason=missed messages=140 last_in=s69`}, log.take())
	})
}

// TestMissedAfterARestore: missed messages are reported although the counters started
// again from 0.
func TestMissedAfterARestore(t *testing.T) {
	missed := func(n uint64) fsm.DropTotal {
		return fsm.DropTotal{DropInfo: api.DropInfo{Reason: api.DropMissed, Messages: n}}
	}
	w := dropWatch{logged: dropTotals{missed(10)}}
	require.Equal(t, []fsm.DropTotal{missed(2)}, w.update(dropTotals{missed(2)}))
	require.Equal(t, []fsm.DropTotal{missed(3)}, w.update(dropTotals{missed(5)}))
}

// standby is a group that another node leads at first.
type standby struct{ *fakeGroup }

func (standby) Leader() (transport.GroupInfo, bool) {
	return transport.GroupInfo{Leader: "a", Term: 1}, false
}

// TestMissedMessagesAreLoggedOnce: only the node that led when messages were missed logs
// them, also if it is replaced or stops before the next warning. A new leader, or a node
// that replays its log, does not log them again.
func TestMissedMessagesAreLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newLeading(t, "a")
		logs := map[string]*warnings{"a": {}, "b": {}, "again": {}}
		start := func(node string, g Group) *Broker {
			return startBroker(t, node, g, nil, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(logs[node], nil)) })
		}
		warned := func(want map[string]int) {
			t.Helper()
			synctest.Wait()
			for node, w := range logs {
				lines, messages := w.take(), 0
				for _, line := range lines {
					if _, err := fmt.Sscanf(line[strings.Index(line, "messages="):], "messages=%d", &messages); err != nil {
						t.Fatal(err)
					}
				}
				if messages != want[node] || len(lines) > 1 {
					t.Fatalf("%s: %q, want %d messages", node, lines, want[node])
				}
			}
		}
		a, b := start("a", g), start("b", standby{g})
		c := attached(t, a, 1)
		c.topicWith(1)
		c.wantCode(c.publish("t", "1", "2"), api.CodeOK)
		awaitSample()
		warned(map[string]int{"a": 2})
		c.wantCode(c.publish("t", "3"), api.CodeOK)
		awaitSample()
		warned(nil)

		a.LeaderChanged(0, transport.GroupInfo{Term: 1}, false)
		awaitSample()
		warned(map[string]int{"a": 1})
		info := g.elect("b", 2)
		b.LeaderChanged(0, info, true)
		a.LeaderChanged(0, info, false)
		c = attached(t, b, 2)
		c.wantCode(c.publish("t", "4"), api.CodeOK) // before the first sample of the new leader
		awaitSample()
		warned(map[string]int{"b": 1})
		time.Sleep(dropsEvery) // shorter than the grace of the session that has leased the message
		warned(nil)
		c.wantCode(c.publish("t", "5"), api.CodeOK)
		awaitSample()
		warned(map[string]int{"b": 1})
		c.wantCode(c.publish("t", "6", "7"), api.CodeOK)
		if err := b.Close(); err != nil {
			t.Fatal(err)
		}
		warned(map[string]int{"b": 2})

		g.elect("again", 3)
		again := start("again", g) // its state counted all of them
		awaitSample()
		warned(nil)
		c = attached(t, again, 3)
		c.wantCode(c.publish("t", "8"), api.CodeOK)
		awaitSample()
		warned(map[string]int{"again": 1})
	})
}

// A letter is found under the ID that its publisher got.
func TestDropsAreTracedCountedAndLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log warnings
		tr := NewTrace(100)
		s := &takeStage{stage: newStage(t, command.VersionServed, func(o *Options) {
			o.Logger, o.Trace = slog.New(slog.NewTextHandler(&log, nil)), func(uint32) *Trace { return tr }
		})}
		s.g.state.SetTrace(tr.Add)
		s.near, s.far = s.dial(s.a), s.dial(s.b)
		metrics := prometheus.NewRegistry()
		metrics.MustRegister(s.a.Collector())
		for reason, options := range map[api.DropReason]client.QueueOptions{
			api.DropNoRoute: routeTo("missing"), api.DropCircle: routeTo("circle"), api.DropExpired: {DropDeadLetters: true},
		} {
			name := reason.String()
			total := fmt.Sprint("ferry_broker_drops_total ", reason.Asked(), " ", name)
			wantMetrics(t, gathered(t, metrics), map[string]float64{total: 0})
			s.declare(name, client.QueueSettings{TTL: time.Second, ExpiredDead: true}, options)
			r, err := s.far.Publish(t.Context(), name, client.Message{})
			require.NoError(t, err)
			time.Sleep(2 * dropsEvery)

			trace, err := s.far.TimelineOf(t.Context(), r.ID)
			require.NoError(t, err)
			last := trace.Events[len(trace.Events)-1]
			require.Equal(t, api.TraceDropped, last.Kind)
			require.Contains(t, last.Detail, name)
			var want []string
			if !reason.Asked() {
				want = []string{`"confirmed messages were dropped" group=0 reason=` + name + " messages=1 last_in=" + name}
			}
			require.Equal(t, want, log.take())
			wantMetrics(t, gathered(t, metrics), map[string]float64{total: 1})

			began := time.Now()
			drops, err := s.far.Drops(t.Context(), name)
			require.Less(t, time.Since(began), time.Second)
			require.NoError(t, err)
			require.Equal(t, []client.DropInfo{{Name: name, Reason: reason, Messages: 1, Last: last.At}}, drops)
			wantMetrics(t, gathered(t, s.a.metrics.queues), map[string]float64{"ferry_queue_drops_total " + name + " " + name: 1})
		}
	})
}

func TestUsersSeeTheDropsOfTheirQueuesInAllShards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharded(t, userWith("look:web.>"))
		for group, queue := range []string{"a", "billing.a", "web.a"} {
			c := s.session("c", "root", uint32(group), 1)
			c.create(queue)
			c.wantCode(c.publish(queue, "1"), api.CodeOK)
			c.ok(transport.OpQueuePurge, transport.QueuePurge{OpHeader: c.header(), Queue: queue})
			time.Sleep(time.Second)
		}
		names := func(c *testClient, queue string) (all []string) {
			var list transport.DropList
			c.ask(transport.Query{Kind: transport.QueryDrops, Name: queue}, &list)
			for _, d := range list.Drops {
				all = append(all, d.Name)
			}
			return all
		}
		root, _ := s.dial("c", "root", true) // this node has no replica
		user, _ := s.dial("b", "u", true)
		require.Equal(t, []string{"web.a", "billing.a", "a"}, names(root, ""))
		require.Equal(t, []string{"billing.a"}, names(root, "billing.a"))
		require.Equal(t, []string{"web.a"}, names(user, ""))
		require.Equal(t, api.CodeDenied, user.outcome(transport.OpQuery, transport.Query{Kind: transport.QueryDrops, Name: "a"}))
		require.Equal(t, api.CodeNotFound, root.outcome(transport.OpQuery, transport.Query{Kind: transport.QueryDrops, Name: "b"}))
	})
}

// A released node answers every query that it does not know with a list of queues.
func TestListOfQueuesIsNotTakenForDrops(t *testing.T) {
	require.Error(t, new(transport.DropList).Decode(transport.QueueList{Queues: []api.QueueInfo{{Name: "q", Incarnation: 1}}}.AppendTo(nil)))
}
