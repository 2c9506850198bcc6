//go:build linux && e2e

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

const (
	fanOutTopic = "fan-out"
	fanOutLossy = "fan-out-lossy"
	fanOutMust  = "fan-out-must"
	// fanOutPatience is a publish time-out that is shorter than a change of leader.
	fanOutPatience = 50 * time.Millisecond
	// fanOutLife is how many messages a producer publishes at once. It crashes
	// within fanOutCrash after that, while some of them are still in transit.
	fanOutLife  = 20
	fanOutCrash = 10 * time.Millisecond
	// fanOutRoom is the limit of the subscription that must become full: less than a
	// producer publishes at once.
	fanOutRoom = fanOutLife/2 - 2
)

// fanOutSubjects are the subjects of the messages, used in turn.
var fanOutSubjects = [...]string{"order.eu", "order.us", "bill.eu", "bill.us"}

// fanOutSubscriptions are the subscriptions, with the subjects that each filter
// matches. The subjects are listed by hand, independently of the tested matching.
var fanOutSubscriptions = map[string]struct {
	filter   string
	matches  string
	required bool
	settings client.QueueSettings
}{
	"fan-out-all":    {matches: "order.eu order.us bill.eu bill.us"},
	"fan-out-orders": {filter: "order.*", matches: "order.eu order.us"},
	"fan-out-eu":     {filter: "*.eu", matches: "order.eu bill.eu"},
	"fan-out-none":   {filter: "order", matches: ""},
	fanOutLossy: {filter: "order.>", matches: "order.eu order.us", settings: client.QueueSettings{
		MaxMessages: fanOutRoom, DLQMessages: fanOutRoom,
	}},
	fanOutMust: {filter: "order.>", matches: "order.eu order.us", required: true, settings: client.QueueSettings{
		MaxMessages: fanOutRoom,
	}},
}

// fanOutUnderKills tests a topic with several durable subscriptions. Some producers
// wait for each confirm, some have a short time-out, and some crash. Every confirmed
// message is once in each subscription that it matches; a message with an unknown
// outcome is in each or in none. A message that a full required subscription refuses
// is in none. A lossy subscription may drop a message, and counts it.
func fanOutUnderKills(s *scene) {
	require.NoError(s.t, s.admin.CreateTopic(s.ctx, fanOutTopic, client.TopicSettings{}))
	for queue, f := range fanOutSubscriptions {
		require.NoError(s.t, s.admin.Subscribe(s.ctx, client.Subscription{
			Topic: fanOutTopic, Queue: queue, Filter: f.filter, Required: f.required, Settings: f.settings,
		}))
	}
	s.begins()
	taken := map[string]*bag{fanOutLossy: {}, fanOutMust: {}}
	for queue, pause := range map[string]time.Duration{fanOutLossy: 50 * time.Millisecond, fanOutMust: 5 * time.Millisecond} {
		s.consume(s.connect(1), queue, func(ctx context.Context, d *client.Delivery) error {
			select {
			case <-ctx.Done():
			case <-time.After(pause): // work
			}
			if err := d.Ack(s.ctx); err != nil {
				s.t.Errorf("ack of %s: %v", d.Body, err)
			}
			taken[queue].add(string(d.Body))
			return nil
		}, client.WithPrefetch(2))
	}

	sent := newLedger()
	var refused atomic.Int64 // publishes refused because a queue was full
	note := func(text string, err error) {
		sent.note(text, err)
		if errors.Is(err, client.ErrQueueFull) {
			refused.Add(1)
		}
	}
	var seen atomic.Bool // all special cases have occurred
	var producing sync.WaitGroup
	for p, patience := range []time.Duration{0, 0, fanOutPatience} {
		c := s.connect(p)
		producing.Go(func() {
			for i := range s.work(50, seen.Load) {
				ctx, cancel := s.ctx, context.CancelFunc(func() {})
				if patience > 0 {
					ctx, cancel = context.WithTimeout(s.ctx, patience)
				}
				m := fanOutMessage(i, fmt.Sprintf("%d-%d", p, i))
				r, err := c.Publish(ctx, fanOutTopic, m)
				cancel()
				note(string(m.Body), err)
				if most := len(fanOutOf(string(m.Body))); err == nil && r.Queues != most &&
					(r.Queues != most-1 || !fanOutWants(fanOutLossy, string(m.Body))) {
					s.t.Errorf("%s went to %d subscriptions", m.Body, r.Queues)
				}
			}
		})
	}
	bursts := 0
	producing.Go(func() {
		for i := range s.work(4, func() bool {
			if n := s.queue(fanOutMust).Missed; n > 0 {
				s.t.Errorf("a required subscription missed %d messages", n)
			}
			return sent.count(history.Unknown) > 0 && refused.Load() > 0 && s.queue(fanOutLossy).Missed > 0
		}) {
			bursts++
			s.fanOutBurst(i, note)
		}
		seen.Store(true)
	})
	producing.Wait()
	s.awaitEmpty(fanOutMust)
	s.awaitEmpty(fanOutLossy)
	s.stopConsumers()

	var topic client.TopicInfo
	info := map[string]client.QueueInfo{}
	queues := slices.Sorted(maps.Keys(fanOutSubscriptions))
	there := s.lookAnd(func() {
		var err error
		topic, err = s.admin.Topic(s.ctx, fanOutTopic)
		require.NoError(s.t, err)
		for _, queue := range queues {
			info[queue] = s.queue(queue)
		}
	}, append(queues, fanOutLossy+".dlq")...)
	found := map[string][]string{}
	for _, queue := range queues {
		found[queue] = texts(there[queue])
		if taken[queue] != nil {
			found[queue] = append(found[queue], taken[queue].all()...)
		}
	}
	lossy := append(found[fanOutLossy], texts(there[fanOutLossy+".dlq"])...)
	delete(found, fanOutLossy)
	require.Empty(s.t, few(torn(sent, found)))
	all := found["fan-out-all"]
	require.Empty(s.t, few(unexpected(lossy, found["fan-out-orders"])))
	require.EqualValues(s.t, len(all), topic.Published)
	for queue, q := range info {
		matched := len(wanted(queue, all))
		require.EqualValues(s.t, matched, q.Published+q.Missed, queue)
		if queue != fanOutLossy {
			require.Zero(s.t, q.Missed+q.Dead+q.Overflowed, queue)
			continue
		}
		require.EqualValues(s.t, matched, uint64(len(lossy))+q.Missed, "taken, dead or missed")
		require.EqualValues(s.t, len(there[queue+".dlq"]), q.Overflowed)
		require.NotZero(s.t, q.Overflowed)
	}
	unknown := sent.count(history.Unknown)
	s.finished("%d confirmed and %d of %d of unknown outcome, in all that they match of %d subscriptions once, and %d refused in none; "+
		"a lossy one missed %d and dropped %d; %d bursts, every second one crashed",
		sent.count(history.OK), len(all)-sent.count(history.OK), unknown, len(queues), refused.Load(),
		info[fanOutLossy].Missed, info[fanOutLossy].Overflowed, bursts)
}

// fanOutBurst publishes many messages at once. Every second producer crashes then,
// so that the outcomes of its publishes stay unknown.
func (s *scene) fanOutBurst(i int, note func(text string, err error)) {
	f := workload.NewFuse(&workload.Env{})
	c := s.dial(s.cluster.URL(i), client.WithDialer(f.Dial))
	var pending sync.WaitGroup
	for n := range fanOutLife {
		m := fanOutMessage(n, fmt.Sprintf("burst-%d-%d", i, n))
		pending.Add(1)
		err := c.PublishAsync(s.ctx, fanOutTopic, m, func(_ client.Receipt, err error) {
			note(string(m.Body), err)
			pending.Done()
		})
		if err != nil {
			note(string(m.Body), err)
			pending.Done()
		}
	}
	if i%2 == 0 {
		pending.Wait()
	} else {
		<-time.After(rand.N(fanOutCrash))
		f.Blow()
	}
	if err := c.Close(); err != nil {
		s.t.Errorf("close: %v", err)
	}
	pending.Wait()
}

// fanOutMessage returns a message whose text begins with its subject.
func fanOutMessage(i int, text string) client.Message {
	subject := fanOutSubjects[i%len(fanOutSubjects)]
	return client.Message{Subject: subject, Body: []byte(text + " " + subject)}
}

// fanOutWants reports whether a subscription matches a message.
func fanOutWants(queue, text string) bool {
	_, subject, _ := strings.Cut(text, " ")
	return slices.Contains(strings.Fields(fanOutSubscriptions[queue].matches), subject)
}

// fanOutOf returns the subscriptions that match a message.
func fanOutOf(text string) (queues []string) {
	for queue := range fanOutSubscriptions {
		if fanOutWants(queue, text) {
			queues = append(queues, queue)
		}
	}
	return queues
}

// wanted returns the messages that a subscription matches, sorted.
func wanted(queue string, all []string) (some []string) {
	for _, text := range all {
		if fanOutWants(queue, text) {
			some = append(some, text)
		}
	}
	slices.Sort(some)
	return some
}

// torn returns the messages that are not in the subscriptions as they should be.
// Each confirmed message must be once in each subscription that it matches, and each
// other message in all of them or in none. One subscription matches all messages.
func torn(sent *ledger, found map[string][]string) (wrong []string) {
	const all = "fan-out-all"
	for _, w := range sent.misplaced(found[all]) {
		wrong = append(wrong, all+": "+w)
	}
	for _, queue := range slices.Sorted(maps.Keys(found)) {
		here, want := slices.Sorted(slices.Values(found[queue])), wanted(queue, found[all])
		if !slices.Equal(here, want) {
			wrong = append(wrong, fmt.Sprintf("%s has %d messages, not the same %d that it matches of all", queue, len(here), len(want)))
		}
	}
	return wrong
}

// unexpected returns the texts in some that others does not contain, or that some contains
// more often than others.
func unexpected(some, others []string) (wrong []string) {
	left := map[string]int{}
	for _, text := range others {
		left[text]++
	}
	for _, text := range some {
		if left[text]--; left[text] < 0 {
			wrong = append(wrong, text)
		}
	}
	return wrong
}

// bag collects the messages that handlers have processed.
type bag struct {
	mu    sync.Mutex
	texts []string
}

func (b *bag) add(text string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.texts = append(b.texts, text)
}

func (b *bag) all() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.texts)
}

func TestTornFindsHalfAFanOut(t *testing.T) {
	const all, eu = "fan-out-all", "fan-out-eu"
	const a, us, perhaps = "a order.eu", "b order.us", "perhaps bill.eu"
	l := newLedger()
	l.note(a, nil)
	l.note(us, nil)
	l.note(perhaps, client.ErrUnknownOutcome)
	l.note("refused order.eu", &client.Error{})
	require.Empty(t, torn(l, map[string][]string{all: {a, us}, eu: {a}}))
	require.Empty(t, torn(l, map[string][]string{all: {a, us, perhaps}, eu: {perhaps, a}}))
	require.Equal(t, []string{"fan-out-eu has 2 messages, not the same 1 that it matches of all"},
		torn(l, map[string][]string{all: {a, us}, eu: {a, perhaps}}))
	require.Equal(t, []string{"fan-out-eu has 2 messages, not the same 1 that it matches of all"},
		torn(l, map[string][]string{all: {a, us}, eu: {a, us}}))
	require.Equal(t, []string{"fan-out-eu has 1 messages, not the same 2 that it matches of all"},
		torn(l, map[string][]string{all: {a, us, perhaps}, eu: {a}}))
	require.Contains(t, torn(l, map[string][]string{all: {us}, eu: nil}), "fan-out-all: lost: "+a)
	require.Contains(t, torn(l, map[string][]string{all: {a, a, us}, eu: {a, a}}), "fan-out-all: doubled: "+a)
	require.Contains(t, torn(l, map[string][]string{all: {a, us, "refused order.eu"}}), "fan-out-all: refused, and there: refused order.eu")
	require.Equal(t, []string{a, us}, unexpected([]string{a, a, us, perhaps}, []string{a, perhaps}))
}
