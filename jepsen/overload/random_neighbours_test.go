//go:build e2e && long && linux

package overload

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// habit is how a healthy neighbour of a random overload works. It waits for its work and not for the processor,
// so its rate shows how many jobs the node gives it.
type habit struct {
	name     string
	protocol string
	burst    int // jobs that its producer publishes at once
	every    time.Duration
	take     int           // jobs at a time
	work     time.Duration // for each take
	collect  int           // jobs that it takes before it acks, unless that lasts 3 s
	once     bool          // it takes only once after each burst
	length   uint64        // the limit of its queue, which is full
	failing  bool          // one job in a hundred always fails
}

var habits = []habit{
	{name: "push", protocol: "amqp", burst: 300, every: 5 * time.Second, take: 100, work: 200 * time.Millisecond},
	{name: "poller", protocol: "sqs", burst: 40, every: 10 * time.Second, take: 10, work: 100 * time.Millisecond, collect: 40},
	{name: "loader", protocol: "http", burst: 1000, every: 30 * time.Second, take: 1000, once: true},
	{name: "capped", protocol: "native", burst: 200, every: 2 * time.Second, take: 100, once: true, length: 1000},
	{name: "flaky", protocol: "stream", burst: 100, every: 2 * time.Second, take: 100, work: 200 * time.Millisecond, failing: true},
}

func (h habit) duePerBurst() int {
	if h.once {
		return h.take
	}
	return h.burst
}

// healthy is a neighbour that runs.
type healthy struct {
	habit
	ledger
	*scene
	began    time.Time
	producer *client.Conn
	worker   worker
	excused  func() bool  // reports whether the node may refuse publishes
	received map[int]bool // only its consumer uses it

	counts  sync.Mutex
	served  []tally
	waived  []tally       // jobs that the node was allowed to refuse
	longest time.Duration // wait for a publish, a job or an ack
}

type tally struct {
	at   time.Time
	jobs int
}

// startHealthy starts a neighbour. Its producer ends with ctx, and running waits for that.
func (s *scene) startHealthy(ctx context.Context, h habit, keepOverflow bool, excused func() bool, running *sync.WaitGroup) *healthy {
	n := &healthy{habit: h, scene: s, producer: s.dialProducer(), excused: excused, received: map[int]bool{}}
	n.prefix = h.name
	var options client.QueueOptions
	if h.length > 0 {
		options = client.QueueOptions{MaxReady: &h.length, DropDeadLetters: !keepOverflow}
	}
	_, err := s.admin.CreateQueueWithOptions(s.ctx, h.name, client.QueueSettings{FailureLimit: 2}, options)
	require.NoError(s.t, err)
	if h.length > 0 {
		require.NoError(s.t, n.offer(ctx, int(h.length)))
	}
	n.worker = s.newWorker(h.protocol, []string{h.name}, h.take)
	n.began = time.Now()
	fail := func(err error) error { return fmt.Errorf("the neighbour %s: %w", h.name, err) }
	running.Go(func() {
		if err := n.produce(ctx); err != nil {
			s.cancel(fail(err))
		}
	})
	if !h.once {
		s.background(func() (err error) {
			for err == nil {
				err = n.consume()
			}
			return fail(err)
		})
	}
	return n
}

// produce publishes the bursts. A late one is still due at its time.
func (n *healthy) produce(ctx context.Context) error {
	for at := n.began; sleep(ctx, time.Until(at)); at = at.Add(n.every) {
		before := n.confirmed.Load()
		if err := n.offer(ctx, n.burst); err != nil {
			return err
		}
		confirmed := int(n.confirmed.Load() - before)
		if n.excused() {
			n.note(&n.waived, at, max(0, n.duePerBurst()-confirmed))
		}
		if n.once && confirmed > 0 {
			if err := n.consume(); err != nil {
				return err
			}
		}
	}
	return nil
}

// offer publishes jobs, and repeats those that are refused.
func (n *healthy) offer(ctx context.Context, jobs int) (err error) {
	began := time.Now()
	for batch := make([]client.Message, jobs); ; {
		batch, err = n.publish(n.ctx, n.producer, n.name, batch)
		if batch != nil && n.excused() {
			return err
		}
		n.waited(began)
		if err != nil || batch == nil || !sleep(ctx, 250*time.Millisecond) {
			return err
		}
	}
}

// consume takes jobs, works, and settles them.
func (n *healthy) consume() error {
	var jobs []job
	for began := time.Now(); jobs == nil || (len(jobs) < n.collect && time.Since(began) < 3*time.Second); {
		more, err := n.await(jobs == nil)
		if err != nil || (more == nil && n.once) {
			return err
		}
		jobs = append(jobs, more...)
		sleep(n.ctx, n.work)
	}
	defer n.waited(time.Now())
	var good []job
	for _, j := range jobs {
		if !n.failing || j.number%100 != 0 {
			good = append(good, j)
		} else if err := n.worker.settle(n.ctx, n.name, []job{j}, outcome{action: nack}); err != nil {
			return err
		}
	}
	for part := range slices.Chunk(good, n.take) {
		if err := n.worker.settle(n.ctx, n.name, part, outcome{action: ack}); err != nil {
			return err
		}
	}
	n.noteAcks(good)
	n.note(&n.served, time.Now(), len(good))
	return nil
}

// await takes jobs, and notes for how long it has asked in vain while its queue had some.
func (n *healthy) await(insist bool) ([]job, error) {
	for began := time.Now(); ; {
		expected := n.once || n.confirmed.Load() > int64(len(n.received))
		jobs, err := n.worker.take(n.ctx, n.name, n.take, time.Second)
		if !expected {
			began = time.Now()
		}
		n.waited(began)
		for _, j := range jobs {
			n.received[j.number] = true
		}
		if err != nil || jobs != nil || !insist || time.Since(began) > neighbourMax {
			return jobs, err
		}
	}
}

func (n *healthy) note(list *[]tally, at time.Time, jobs int) {
	n.counts.Lock()
	defer n.counts.Unlock()
	*list = append(*list, tally{at, jobs})
}

func (n *healthy) waited(since time.Time) {
	n.counts.Lock()
	defer n.counts.Unlock()
	n.longest = max(n.longest, time.Since(since))
}

func (n *healthy) longestWait() time.Duration {
	n.counts.Lock()
	defer n.counts.Unlock()
	return n.longest
}

// rate returns the jobs that were done in a period, in percent of those that were due until shortly before its end.
func (n *healthy) rate(from, to time.Time) int {
	n.counts.Lock()
	defer n.counts.Unlock()
	sum := func(list []tally, end time.Time) (jobs int) {
		for _, t := range list {
			if t.at.After(from) && t.at.Before(end) {
				jobs += t.jobs
			}
		}
		return jobs
	}
	last := to.Add(-5 * time.Second)
	bursts := int(last.Sub(n.began)/n.every - from.Sub(n.began)/n.every)
	due := bursts*n.duePerBurst() - sum(n.waived, last)
	if due <= 0 {
		return 100
	}
	return min(100, 100*sum(n.served, to)/due)
}
