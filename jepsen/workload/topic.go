package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	topicName  = "topic"
	topicAll   = "topic-all"
	topicEU    = "topic-eu"
	topicNone  = "topic-none"  // its filter is only the first word of subjects
	topicNew   = "topic-new"   // required, and often full
	topicLossy = "topic-lossy" // often full, and so is its dead-letter queue

	topicNewMax   = 10
	topicLossyMax = 20
	topicLossyDLQ = 30

	// A producer crashes up to topicCrash after it has sent topicBurst messages, once in
	// topicCrashes.
	topicBurst   = 20
	topicCrash   = 2 * time.Millisecond
	topicCrashes = 400 * time.Millisecond
)

// topicSubjects are used in turn.
var topicSubjects = [...]string{"orders.eu.new", "orders.eu.paid", "orders.us.new", "audit"}

func topicSubject(k history.Key) string { return topicSubjects[k.Seq%uint64(len(topicSubjects))] }

// Topic is a topic with several subscriptions. When it is full, one of them refuses
// messages for all, and another one misses them.
type Topic struct{ *crew }

func (w *Topic) Name() string { return "topic" }

// Setup makes the topic and its subscriptions.
func (w *Topic) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	c, err := w.connectFor(ctx, topicName, topicAll, topicEU, topicNone, topicNew, topicLossy)
	if err != nil {
		return err
	}
	err = c.conn.CreateTopic(ctx, topicName, client.TopicSettings{Durability: e.Durability})
	plain := client.QueueSettings{FailureLimit: client.FailureLimitUnlimited, Retry: atOnce, Durability: e.Durability}
	required, lossy := plain, plain
	required.MaxMessages = topicNewMax
	lossy.MaxMessages, lossy.DLQMessages, lossy.Overflow = topicLossyMax, topicLossyDLQ, client.OverflowDropOldest
	for _, s := range []client.Subscription{
		{Queue: topicAll, Settings: plain},
		{Queue: topicEU, Filter: "*.eu.*", Settings: plain},
		{Queue: topicNone, Filter: "orders", Settings: plain},
		{Queue: topicNew, Filter: "orders.*.new", Required: true, Settings: required},
		{Queue: topicLossy, Filter: "orders.>", Settings: lossy},
	} {
		s.Topic = topicName
		err = errors.Join(err, c.conn.Subscribe(ctx, s))
	}
	return errors.Join(err, c.close())
}

// Run has enough consumers for two subscriptions. Each of the others has one, which
// is fast enough for about half of the messages.
func (w *Topic) Run(ctx context.Context, e *Env) error {
	for i := range 2 {
		for _, queue := range []string{topicAll, topicEU} {
			m := member{consuming: consuming{Queue: queue, Prefetch: 32}, place: i, handle: w.take}
			if i == 1 {
				m.life = 3 * time.Second
			}
			w.join(m)
		}
		w.produce(ctx, i, e.Rate/2, w.publish)
	}
	for i, queue := range []string{topicNew, topicLossy} {
		hold := time.Duration(3 / e.Rate * float64(time.Second))
		w.join(member{
			consuming: consuming{Queue: queue, Prefetch: 4, Concurrency: 1}, place: i,
			handle: func(d *Delivery) {
				d.Hold(hold)
				w.take(d)
			},
		})
	}
	r := w.fork()
	w.producing.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			w.crash(ctx, i, r)
			sleep(ctx, topicCrashes)
		}
	})
	w.producing.Wait()
	return w.err()
}

// crash runs a producer that waits for one confirm, publishes a burst and crashes, so that
// outcomes stay unknown. Its first message is not for the subscription that is often full.
func (w *Topic) crash(ctx context.Context, i int, r *rand.Rand) {
	f := NewFuse(w.Env)
	c, err := w.connect(ctx, w.name, i, client.WithDialer(f.Dial))
	if err != nil {
		return // ctx ended first
	}
	p := &producer{Client: c, id: w.Recorder.Producer(), rand: r}
	w.check(p.publishAndCount(context.WithoutCancel(ctx)))
	for range topicBurst {
		w.publish(ctx, p)
	}
	sleep(ctx, time.Duration(r.Int64N(int64(topicCrash))))
	c.gone(check.Crashed)
	f.Blow()
	w.check(c.close())
}

// publishAndCount publishes to the topic, and records how many subscriptions got the message.
func (p *producer) publishAndCount(ctx context.Context) error {
	o, m := p.message(topicName, p.key(), 0)
	m.Subject = topicSubject(o.Key)
	place := p.env.Recorder.Invoke(o)
	r, err := p.conn.Publish(ctx, topicName, m)
	p.confirmed(place, r, err, false)
	p.env.Recorder.Amend(place, func(o *history.Op) { o.Value = uint64(max(0, r.Queues)) })
	return err
}

func (w *Topic) publish(ctx context.Context, p *producer) {
	k := p.key()
	o, m := p.message(topicName, k, p.rand.IntN(256))
	m.Subject = topicSubject(k)
	w.check(p.send(ctx, o, m, func(err error) { w.check(err) }))
}

func (w *Topic) take(d *Delivery) { d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) }) }

// Drain also empties the dead-letter queue, which was full until now.
func (w *Topic) Drain(ctx context.Context, _ *Env) error {
	dlq := topicLossy + ".dlq"
	w.join(member{consuming: consuming{Queue: dlq, Prefetch: 32}, handle: w.take})
	if err := w.drain(ctx, topicAll, topicEU, topicNone, topicNew, topicLossy, dlq); err != nil {
		return err
	}
	c, err := w.connect(ctx, w.name, 0)
	if err != nil {
		return err
	}
	return errors.Join(c.compareTopic(ctx), c.close())
}

// compareTopic requires that the topic counts the messages of the subscription that matches all.
func (c *Client) compareTopic(ctx context.Context) error {
	topic, err := c.conn.Topic(ctx, topicName)
	if err != nil {
		return err
	}
	all, err := c.Read(ctx, topicAll)
	if err == nil && all.Published != topic.Published {
		err = fmt.Errorf("%s counts %d messages, and %s %d", topicName, topic.Published, topicAll, all.Published)
	}
	return err
}

func (w *Topic) Checkers(scale float64) []check.Checker {
	under := func(prefix, suffix string) func(history.Key) bool {
		return func(k history.Key) bool {
			s := topicSubject(k)
			return strings.HasPrefix(s, prefix) && strings.HasSuffix(s, suffix)
		}
	}
	return []check.Checker{check.FanOut{
		Workload: w.Name(), Topic: topicName,
		Subscriptions: []check.Subscribed{
			{Queue: topicAll, Matches: under("", "")},
			{Queue: topicEU, Matches: under("orders.eu.", "")},
			{Queue: topicNone, Matches: func(history.Key) bool { return false }},
			{Queue: topicNew, Matches: under("orders.", ".new")},
			{Queue: topicLossy, Matches: under("orders.", ""), Lossy: true},
		},
		Floors: check.FanOutFloors{
			Confirmed: floor(1500, scale), Copies: floor(2500, scale), Missed: floor(40, scale), Refused: floor(40, scale),
			Unknown: 1, Counted: 1,
		},
	}}
}
