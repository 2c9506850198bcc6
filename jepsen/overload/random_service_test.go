//go:build e2e && long && linux

package overload

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the programs that cause a random overload: producers, workers and an operator.

const (
	forgottenQueue = "forgotten"
	idsName        = "ids" // of the topic, and the prefix of the queues
	idsWindow      = time.Minute
	floodMax       = 45 * time.Second
	repairedSpeed  = 4 // times the rate of the load
)

// ledger accounts for the messages of the queues with one prefix.
type ledger struct {
	prefix                   string
	numbers, confirmed, done atomic.Int64
	unknown                  atomic.Int64 // messages that may have been stored without a confirm

	mu    sync.Mutex
	acked []bool // by number
}

// publish publishes messages with new numbers, and returns those that the node has refused.
func (l *ledger) publish(ctx context.Context, conn *client.Conn, queue string, batch []client.Message) (refused []client.Message, err error) {
	for i := range batch {
		batch[i].Body = strconv.AppendInt(nil, l.numbers.Add(1), 10)
	}
	results, err := conn.PublishBatch(ctx, queue, batch)
	if errors.Is(err, client.ErrBusy) {
		return batch, nil
	}
	for i, r := range results {
		if r.Err == nil {
			l.confirmed.Add(1)
		} else if errors.Is(r.Err, client.ErrBusy) {
			refused = append(refused, batch[i])
		} else {
			err = fmt.Errorf("publish to %s: %w", queue, r.Err)
		}
	}
	return refused, err
}

func (l *ledger) noteAcks(jobs []job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, j := range jobs {
		l.acked = append(l.acked, make([]bool, max(0, j.number+1-len(l.acked)))...)
		if !l.acked[j.number] {
			l.acked[j.number] = true
			l.done.Add(1)
		}
	}
}

// throttle spaces out the steps of several goroutines. It saves up no time for a burst.
type throttle struct {
	mu   sync.Mutex
	next time.Time
}

// spend returns when a step may end that takes d.
func (t *throttle) spend(ctx context.Context, d time.Duration) {
	t.mu.Lock()
	if earliest := time.Now().Add(-d); t.next.Before(earliest) {
		t.next = earliest
	}
	t.next = t.next.Add(d)
	until := t.next
	t.mu.Unlock()
	sleep(ctx, time.Until(until))
}

// sleep reports whether the time has passed before the end of ctx.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// dialProducer returns a connection that does not wait when the node refuses a message.
func (s *scene) dialProducer() *client.Conn {
	return nodestest.Dial(s.t, s.cluster.URL(0), client.WithoutRetryBusy(), client.WithRequestTimeout(patience))
}

// service has the queues of a load, with their clients.
type service struct {
	*scene
	load     load
	queues   []string
	producer *client.Conn

	jobs, forgotten, ids, copies ledger
	failed                       atomic.Int64 // attempts
	takes                        atomic.Int64
	repaired                     atomic.Bool
}

func newService(s *scene, l load) *service {
	v := &service{scene: s, load: l, producer: s.dialProducer()}
	v.jobs.prefix, v.forgotten.prefix, v.ids.prefix, v.copies.prefix = jobsQueue, forgottenQueue, idsName, subscriberPrefix
	for i := range l.Queues {
		v.queues = append(v.queues, fmt.Sprint(jobsQueue, i))
	}
	return v
}

// target returns the queue to which the dead letters move.
func (v *service) target() string { return jobsQueue + "-" + v.load.Letters }

func (v *service) createQueues() {
	l := v.load
	settings := client.QueueSettings{
		FailureLimit: l.FailureLimit, TTL: time.Duration(l.TTL) * time.Second, ExpiredDead: l.TTL > 0, Breaker: l.Protect,
		Retry: client.RetryPolicy{Kind: client.RetryFixed, Base: l.delay()},
	}
	options := client.QueueOptions{KeepRejected: l.Protect}
	if l.Workers == silent || l.Protocol == "sqs" {
		settings.Lease, settings.Retry = l.delay(), client.RetryPolicy{Kind: client.RetryImmediate}
	}
	if l.IDs {
		settings.Dedup, settings.DedupCapacity = 10*time.Minute, 1_000_000
	}
	if l.Operator == redrives {
		options.MaxReady = new(uint64)
	}
	if l.Letters != "" {
		require.NoError(v.t, v.admin.CreateQueue(v.ctx, v.target(), client.QueueSettings{}))
	}
	switch l.Letters {
	case toFIFO: // the letters keep their groups
		options.DeadLetterTarget = v.target()
	case toExchange:
		options.DeadLetterRoute = &client.DeadLetterRoute{Key: new(v.target())}
	}
	v.each(l.Queues, func(i int) error {
		_, err := v.admin.CreateQueueWithOptions(v.ctx, v.queues[i], settings, options)
		return err
	})
	require.NoError(v.t, v.admin.CreateQueue(v.ctx, forgottenQueue, client.QueueSettings{}))
	const capacity = 4 << 20
	v.each(l.IDQueues, func(i int) error {
		return v.admin.CreateQueue(v.ctx, fmt.Sprint(idsName, i), client.QueueSettings{Dedup: idsWindow, DedupCapacity: capacity})
	})
	if l.IDTopic {
		require.NoError(v.t, v.admin.CreateTopic(v.ctx, idsName, client.TopicSettings{Dedup: idsWindow, DedupCapacity: capacity}))
	}
}

// produce publishes the jobs of a queue from first to end-1, and gives up those that are refused.
func (v *service) produce(queue, first, end int) error {
	for ; first < end; first += jobsBatch {
		batch := make([]client.Message, min(jobsBatch, end-first))
		for i := range batch {
			if v.load.Groups > 0 {
				batch[i].GroupKey = fmt.Sprint(queue, "-", (first+i)%v.load.Groups)
			}
			if v.load.IDs {
				batch[i].DedupID = strconv.Itoa(first + i)
			}
		}
		if _, err := v.jobs.publish(v.ctx, v.producer, v.queues[queue], batch); err != nil {
			return err
		}
	}
	return nil
}

// inParallel calls run n times, in a few goroutines.
func inParallel(n int, run func(i int) error) error {
	var all errgroup.Group
	all.SetLimit(4)
	for i := range n {
		all.Go(func() error { return run(i) })
	}
	return all.Wait()
}

// fill publishes the backlog. Each forgotten message has a group of its own, so that few of them fill a node.
func (v *service) fill() error {
	first, end := 0, v.load.Jobs/v.load.Queues
	if v.load.Operator == redrives {
		first = end / 2
		if err := inParallel(v.load.Queues, func(i int) error { return v.produce(i, 0, first) }); err != nil {
			return err
		}
		if err := v.changeQueues(client.OptionsChange{RemoveRules: api.RuleMaxReady}); err != nil {
			return err
		}
	}
	if err := inParallel(v.load.Queues, func(i int) error { return v.produce(i, first, end) }); err != nil {
		return err
	}
	for n := 0; n < v.load.percent(v.load.Forgotten)/groupBytes; {
		batch := make([]client.Message, jobsBatch/2)
		for i := range batch {
			batch[i].GroupKey = strconv.Itoa(n)
			n++
		}
		if refused, err := v.forgotten.publish(v.ctx, v.producer, forgottenQueue, batch); err != nil || refused != nil {
			return err
		}
	}
	return nil
}

func (v *service) changeQueues(change client.OptionsChange) error {
	var all errgroup.Group
	all.SetLimit(parallelMax)
	for _, queue := range v.queues {
		all.Go(func() error { return v.admin.ChangeQueue(v.ctx, queue, client.QueueChange{OptionsChange: change}) })
	}
	return all.Wait()
}

// start starts the workers, and the clients that end with the repair.
func (v *service) start(b *broadcast) (repair func()) {
	var limit throttle
	var turn atomic.Int64
	w := v.newWorker(v.load.Protocol, v.queues, v.load.Batch)
	for i := range 6 {
		if i > 0 && (v.load.Protocol == "http" || v.load.Protocol == "sqs") { // each keeps its own connection
			w = v.newWorker(v.load.Protocol, nil, 0)
		}
		w := w
		v.background(func() (err error) {
			for queue, got := "", 0; err == nil; {
				if !v.repaired.Load() || got < v.load.perTake() { // a repaired worker empties one queue after the other
					queue = v.queues[int(turn.Add(1))%len(v.queues)]
				}
				got, err = v.work(w, queue, &limit)
			}
			return fmt.Errorf("a worker: %w", err)
		})
	}
	ctx, cancel := context.WithCancel(v.ctx)
	b.start(ctx)
	var others sync.WaitGroup
	for _, run := range []func(context.Context) error{v.keepProducing, v.operate, v.flood} {
		others.Go(func() {
			if err := run(ctx); err != nil {
				v.cancel(err)
			}
		})
	}
	return func() {
		v.repaired.Store(true)
		cancel()
		others.Wait()
	}
}

// work takes and settles one batch, and returns its size.
func (v *service) work(w worker, queue string, limit *throttle) (int, error) {
	v.takes.Add(1)
	jobs, err := w.take(v.ctx, queue, v.load.Batch, 0)
	o := outcome{v.load.Workers, v.load.ErrorBytes, v.load.delay()}
	pause := max(time.Second*time.Duration(len(jobs))/time.Duration(v.load.Rate), time.Second/takesMax)
	if len(jobs) == 0 {
		pause = time.Second / time.Duration(min(takesMax/2, 10*len(v.queues)))
	}
	if v.repaired.Load() {
		o.action, pause = ack, pause/repairedSpeed
	}
	if o.action == ack {
		v.jobs.noteAcks(jobs)
	} else {
		v.failed.Add(int64(len(jobs)))
	}
	if err == nil && jobs != nil && o.action != silent {
		err = w.settle(v.ctx, queue, jobs, o)
	}
	limit.spend(v.ctx, pause)
	return len(jobs), errors.Join(err, v.ctx.Err())
}

// keepProducing publishes a few more jobs to one queue after the other.
func (v *service) keepProducing(ctx context.Context) (err error) {
	const batch = 50
	for i := 0; err == nil && sleep(ctx, 250*time.Millisecond); i++ {
		first := v.load.Jobs + i*batch
		err = v.produce(i%len(v.queues), first, first+batch)
	}
	return err
}

func (v *service) operate(ctx context.Context) error {
	if v.load.Operator == "" || !sleep(ctx, time.Duration(v.load.OperatorAt)*time.Second) {
		return nil
	}
	if v.load.Operator == setsLimit {
		limit := api.LimitOf(uint64(v.load.Jobs / v.load.Queues / 10))
		return v.changeQueues(client.OptionsChange{SetRules: client.QueueRules{MaxReady: limit}})
	}
	sources := []string{v.target()}
	if v.load.Letters == "" {
		sources = nil
		for _, queue := range v.queues {
			sources = append(sources, queue+api.DeadLetterSuffix)
		}
	}
	for _, from := range sources {
		if _, err := v.admin.Redrive(ctx, client.RedriveOptions{From: from}); err != nil && ctx.Err() == nil {
			return fmt.Errorf("redrive %s: %w", from, err)
		}
	}
	return nil
}

// flood publishes deduplication IDs. The topic has no subscription, so it keeps no message.
func (v *service) flood(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, floodMax)
	defer cancel()
	conn, size := v.dialProducer(), jobsBatch
	if v.load.IDQueues >= manyQueues {
		size /= 5
	}
	var limit throttle
	return inParallel(v.load.floodIDs()/size, func(b int) error {
		if ctx.Err() != nil {
			return nil
		}
		batch, to, book := make([]client.Message, size), idsName, new(ledger)
		for i := range batch {
			batch[i].DedupID = strconv.Itoa(b*size + i)
		}
		if !v.load.IDTopic {
			to, book = fmt.Sprint(idsName, b%v.load.IDQueues), &v.ids
		}
		limit.spend(ctx, time.Second*time.Duration(size)/time.Duration(v.load.IDRate))
		refused, err := book.publish(v.ctx, conn, to, batch)
		if refused != nil {
			sleep(ctx, time.Second)
		}
		return err
	})
}
