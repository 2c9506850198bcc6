package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// crew has the clients of a workload: producers, which end with Run, and consumers,
// which end when Drain has found the queues empty. It owns their goroutines and
// collects the errors that no fault excuses.
type crew struct {
	*Env
	name      string
	seed      uint64 // of the random decisions for each message
	producing sync.WaitGroup
	consuming sync.WaitGroup
	over      context.Context // ends when the consumers must end
	end       context.CancelFunc
	draining  atomic.Bool // consumers that would hold up the messages behind their own do not wait any more

	mu   sync.Mutex
	errs []error
}

func newCrew(e *Env, name string) *crew {
	w := &crew{Env: e, name: name, seed: e.Rand.Uint64()}
	w.over, w.end = context.WithCancel(context.Background())
	return w
}

// errsMax bounds the errors kept: one is enough to fail a run.
const errsMax = 10

func (w *crew) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.errs) < errsMax {
		w.errs = append(w.errs, fmt.Errorf("%s: %w", w.name, err))
	}
}

func (w *crew) err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return errors.Join(w.errs...)
}

// check fails the run unless the outcome is a success, unknown, or a refusal that a
// fault or the workload causes.
func (w *crew) check(err error, targets ...error) {
	if err != nil && !expected(err, targets...) {
		w.fail(err)
	}
}

// fork returns a random source for one goroutine. Only the goroutine that calls the
// workload may call it.
func (w *crew) fork() *rand.Rand { return rand.New(rand.NewPCG(w.Rand.Uint64(), w.Rand.Uint64())) }

// randOf returns the random source of one delivery, the same on every goroutine.
func (w *crew) randOf(d *Delivery) *rand.Rand { return rand.New(rand.NewPCG(w.seed, d.Token)) }

// atOnce makes a failed message ready again at once, in its old position, so that
// the order of the queue can be checked.
var atOnce = client.RetryPolicy{Kind: client.RetryImmediate}

// connectFor returns a client that may create these names.
func (w *crew) connectFor(ctx context.Context, names ...string) (*Client, error) {
	if w.Assign != nil {
		if err := w.Assign(ctx, names...); err != nil {
			return nil, err
		}
	}
	return w.connect(ctx, w.name, 0)
}

// setup creates queues.
func (w *crew) setup(ctx context.Context, s client.QueueSettings, queues ...string) error {
	c, err := w.connectFor(ctx, queues...)
	if err != nil {
		return err
	}
	s.Durability = w.Durability
	for _, queue := range queues {
		err = errors.Join(err, c.Create(ctx, queue, s))
	}
	return errors.Join(err, c.close())
}

// producer is a client that publishes keys in rising order.
type producer struct {
	*Client
	id   uint32
	seq  uint64
	rand *rand.Rand
}

// key returns the key of the next message.
func (p *producer) key() history.Key {
	p.seq++
	return history.Key{Producer: p.id, Seq: p.seq}
}

// produce starts the i-th producer. It calls publish about rate times a second, in
// bursts of up to a quarter of a second's, until ctx ends. opts are options of its
// client.
func (w *crew) produce(ctx context.Context, i int, rate float64, publish func(context.Context, *producer), opts ...client.Option) {
	burst := max(1, int(rate/4))
	w.startProducer(ctx, i, func(p *producer) {
		for more := true; more; {
			n := 1 + p.rand.IntN(burst)
			for i := 0; i < n && ctx.Err() == nil; i++ {
				publish(ctx, p)
			}
			pause := float64(n) / rate * (0.5 + p.rand.Float64())
			more = sleep(ctx, time.Duration(pause*float64(time.Second)))
		}
	}, opts...)
}

// startProducer starts the i-th producer, which ends when work has returned and everything
// that it has published is answered.
func (w *crew) startProducer(ctx context.Context, i int, work func(*producer), opts ...client.Option) {
	p := &producer{id: w.Recorder.Producer(), rand: w.fork()}
	w.producing.Go(func() {
		c, err := w.connect(ctx, w.name, i, opts...)
		if err != nil {
			return // ctx ended first
		}
		p.Client = c
		work(p)
		c.awaitOutcomes()
		w.check(c.close())
	})
}

// drainPoll is how often queues are read while they empty, and drainQuiet how long
// they have to stay empty: messages of a closed connection may still arrive.
const (
	drainPoll  = 100 * time.Millisecond
	drainQuiet = time.Second
)

// drain waits until the queues are empty, ends the consumers, and returns every
// error of the run.
func (w *crew) drain(ctx context.Context, queues ...string) error {
	w.draining.Store(true)
	c, err := w.connect(ctx, w.name, 0)
	if err == nil {
		err = errors.Join(w.emptied(ctx, c, queues), c.close())
	}
	w.end()
	w.consuming.Wait()
	return errors.Join(err, w.err())
}

// emptied waits until the queues are empty or deleted.
func (w *crew) emptied(ctx context.Context, c *Client, queues []string) error {
	var left error
	for since := time.Now(); ; {
		now := w.remaining(ctx, c, queues)
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("%s: not drained: %w", w.name, errors.Join(left, ctx.Err()))
		case now != nil:
			left, since = now, time.Now()
		case time.Since(since) >= drainQuiet:
			return nil
		}
		sleep(ctx, drainPoll)
	}
}

// remaining returns an error with the messages that the queues still have, or why
// they cannot be read.
func (w *crew) remaining(ctx context.Context, c *Client, queues []string) (left error) {
	for _, queue := range queues {
		q, err := c.Read(ctx, queue)
		switch {
		case errors.Is(err, client.ErrNotFound):
		case err != nil:
			left = errors.Join(left, err)
		case QueueOf(q).Left() > 0:
			left = errors.Join(left, fmt.Errorf("queue %s has %d ready, %d leased, %d scheduled, %d retrying, %d parked; consumers %d, paused %t",
				queue, q.Ready, q.Leased, q.Scheduled, q.Retrying, q.Parked, q.Consumers, q.Paused))
		}
	}
	return left
}

// member is one of the consumers of a queue. It has one client after the other:
// each works for a while and ends its session, and the next one connects to another
// node.
type member struct {
	consuming
	place  int
	life   time.Duration   // of one client, about; 0: as long as the workload
	crash  bool            // its clients crash at the end of their lives
	absent []error         // reasons for which a queue may refuse or end its consumers
	opts   []client.Option // of every client
	handle func(*Delivery)
}

const (
	// stopTimeout is how long a consumer may take to end in order.
	stopTimeout = 5 * time.Second
	// A client that ends while no node serves it keeps its leases for a grace of up
	// to 30 s, and the end of a run would have to wait for that. So only one client
	// in this number ends at once; the others first wait until a node serves them,
	// for up to servicePatience.
	lonely          = 400
	servicePatience = 8 * time.Second
	// rejoin is the pause before a refused consumer is tried again.
	rejoin = 100 * time.Millisecond
)

// join starts a member, which works until the workload is drained.
func (w *crew) join(m member) {
	r := w.fork()
	w.consuming.Go(func() {
		for i := m.place; w.over.Err() == nil; i += 2 { // the next client begins at another node
			opts, fuse := m.opts, NewFuse(w.Env)
			if m.crash {
				opts = append(slices.Clone(opts), client.WithDialer(fuse.Dial))
			}
			c, err := w.connect(w.over, w.name, i, opts...)
			if err != nil {
				return // drained
			}
			w.serve(c, fuse, m, r)
		}
	})
}

// serve runs one client of a member.
func (w *crew) serve(c *Client, fuse *Fuse, m member, r *rand.Rand) {
	k, err := c.Consume(context.WithoutCancel(w.over), m.consuming, w.fail, m.handle)
	if err != nil {
		w.check(err, m.absent...)
		w.check(c.close())
		sleep(w.over, rejoin)
		return
	}
	life := context.Background()
	if m.life > 0 {
		var cancel context.CancelFunc
		life, cancel = context.WithTimeout(life, time.Duration(float64(m.life)*(0.5+r.Float64())))
		defer cancel()
	}
	crashed := false
	select {
	case <-k.Done():
		w.check(k.Err(), m.absent...)
		sleep(w.over, rejoin)
	case <-life.Done():
		if crashed = m.crash; crashed {
			fuse.Blow()
		} else if r.IntN(2) == 0 {
			w.stop(k)
		}
	case <-w.over.Done():
		w.stop(k)
		c.awaitOutcomes()
	}
	if !crashed && r.IntN(lonely) > 0 {
		c.awaitService(m.Queue, servicePatience)
	}
	w.check(c.close())
	<-k.Done() // its handlers have returned, too
	c.awaitOutcomes()
}

// stop ends a consumer in order, unless that takes too long.
func (w *crew) stop(k *Consumer) {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	if err := k.Stop(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		w.fail(err)
	}
}

// awaitService waits until the cluster answers the client, even with a refusal, or
// until the time is over.
func (c *Client) awaitService(queue string, patience time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for ctx.Err() == nil {
		_, err := c.conn.Queue(ctx, queue)
		if err == nil || errors.Is(err, client.ErrNotFound) || errors.Is(err, client.ErrClosed) || errors.Is(err, client.ErrFenced) {
			return
		}
		sleep(ctx, servicePoll)
	}
}

const servicePoll = 20 * time.Millisecond
