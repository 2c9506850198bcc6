package workload

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
)

const (
	pipelineIn  = "pipeline-in"
	pipelineOut = "pipeline-out"

	// pipelineLease is short, so that some workers sleep until it has expired.
	pipelineLease = time.Second

	// The worker of pipelineTricky has a connection that holds commits back for up to
	// pipelineHeld, or breaks before their answers. Its heartbeat outlasts that time.
	pipelineTricky    = "pipeline-tricky"
	pipelineHeld      = 2 * pipelineLease
	pipelineHeartbeat = 3 * pipelineLease / 2

	// The results of pipelineBursts go to pipelineNarrow, which cannot hold a burst.
	pipelineBursts    = "pipeline-bursts"
	pipelineNarrow    = "pipeline-narrow"
	pipelineBurst     = 12
	pipelineNarrowMax = 4
	pipelineNarrowFor = 20 * time.Millisecond // work on one message

	// pipelineRound is the time from one burst and two tricky messages to the next.
	pipelineRound = 3 * time.Second
)

// Pipeline has workers that ack a message and publish its result in one step, so
// that each message has one result, also after faults. Some steps arrive with a stale
// token, some are sent twice, and some find the queue for their result full.
type Pipeline struct {
	*crew
	tricky *valve
}

func (w *Pipeline) Name() string { return "pipeline" }

func (w *Pipeline) Setup(ctx context.Context, e *Env) error {
	w.crew, w.tricky = newCrew(e, w.Name()), newValve(e)
	s := client.QueueSettings{Lease: pipelineLease, FailureLimit: client.FailureLimitUnlimited, Retry: atOnce}
	narrow := s
	narrow.MaxMessages = pipelineNarrowMax
	return errors.Join(w.setup(ctx, s, pipelineIn, pipelineOut, pipelineTricky, pipelineBursts), w.setup(ctx, narrow, pipelineNarrow))
}

// Run has workers. The leases of every second one expire if it sleeps, and two come
// and go.
func (w *Pipeline) Run(ctx context.Context, e *Env) error {
	for i := range 4 {
		m := member{
			consuming: consuming{Queue: pipelineIn, Prefetch: 16, Lease: pipelineLease, NoExtend: i%2 == 1},
			place:     i, handle: w.step,
		}
		if i >= 2 {
			m.life = 3 * time.Second
		}
		w.join(m)
	}
	for i := range 2 {
		w.join(member{consuming: consuming{Queue: pipelineOut, Prefetch: 64}, place: i, handle: w.take})
		w.produce(ctx, i, e.Rate/2, func(ctx context.Context, p *producer) { w.publish(ctx, p, pipelineIn) })
	}
	w.joinForRareSteps()
	w.startProducer(ctx, 0, func(p *producer) {
		for more := true; more; more = sleep(ctx, pipelineRound) {
			w.publishRound(ctx, p)
		}
	})
	w.producing.Wait()
	return w.err()
}

func (w *Pipeline) joinForRareSteps() {
	w.join(member{
		consuming: consuming{Queue: pipelineTricky, Prefetch: 2, Lease: pipelineLease, NoExtend: true},
		opts:      []client.Option{client.WithDialer(w.tricky.Dial), client.WithHeartbeat(pipelineHeartbeat)},
		handle:    w.trickyStep,
	})
	w.join(member{
		consuming: consuming{Queue: pipelineBursts, Prefetch: pipelineBurst, Lease: pipelineLease}, place: 1,
		handle: func(d *Delivery) { w.commit(d, pipelineNarrow) },
	})
	w.join(member{
		consuming: consuming{Queue: pipelineNarrow, Prefetch: pipelineNarrowMax, Concurrency: 1, Lease: pipelineLease},
		handle: func(d *Delivery) {
			d.Hold(pipelineNarrowFor)
			w.take(d)
		},
	})
}

func (w *Pipeline) publish(ctx context.Context, p *producer, queue string) {
	w.check(p.PublishAsync(ctx, queue, p.key(), p.rand.IntN(512), func(err error) { w.check(err) }))
}

// publishRound publishes messages that cause each rare step, unless a fault interferes.
func (w *Pipeline) publishRound(ctx context.Context, p *producer) {
	for range 2 {
		o, m := p.message(pipelineTricky, p.key(), 0)
		m.GroupKey = "one at a time"
		w.check(p.send(ctx, o, m, func(err error) { w.check(err) }))
	}
	for range pipelineBurst {
		w.publish(ctx, p, pipelineBursts)
	}
}

// step works on a message.
func (w *Pipeline) step(d *Delivery) {
	r := w.randOf(d)
	if r.IntN(50) == 0 {
		d.Oversleep(w.over, pipelineLease+time.Duration(r.IntN(500))*time.Millisecond)
	} else {
		d.Hold(time.Duration(r.IntN(10)) * time.Millisecond)
	}
	w.commit(d, pipelineOut)
}

// trickyStep loses the answer to the commit of every second message. It holds back the
// commit of the others until they were delivered to the same session again: then only
// the token is stale, and the client could not know that when it sent the commit.
func (w *Pipeline) trickyStep(d *Delivery) {
	switch {
	case d.base.Attempt > 1:
		w.tricky.release()
	case d.Key.Seq%2 == 0:
		w.tricky.cutAfterWrite()
	default:
		w.tricky.hold(pipelineHeld)
	}
	w.commit(d, pipelineOut)
}

func (w *Pipeline) commit(d *Delivery, to string) {
	w.check(d.AckAndPublish(context.Background(), to, w.randOf(d).IntN(512)), client.ErrLeaseLost)
}

func (w *Pipeline) take(d *Delivery) {
	d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) })
}

var (
	pipelineSources = []string{pipelineIn, pipelineTricky, pipelineBursts}
	pipelineTargets = []string{pipelineOut, pipelineNarrow}
)

// Drain publishes a last round, which no fault disturbs, and waits until the workers
// and the consumers of their results have acked the rest.
func (w *Pipeline) Drain(ctx context.Context, _ *Env) error {
	w.startProducer(ctx, 0, func(p *producer) { w.publishRound(ctx, p) })
	w.producing.Wait()
	return w.drain(ctx, slices.Concat(pipelineSources, pipelineTargets)...)
}

func (w *Pipeline) Checkers(scale float64) []check.Checker {
	return []check.Checker{
		check.Pipeline{Workload: w.Name(), From: pipelineSources, To: pipelineTargets, Floors: check.PipelineFloors{
			Results: floor(2000, scale), Refused: floor(5, scale), Stale: 1, Resent: 1, Full: 1,
		}},
		check.Accounting{
			Workload: w.Name(), Queues: pipelineSources, Lease: pipelineLease,
			Floors: check.AccountingFloors{
				Confirmed: floor(2000, scale), Delivered: floor(2000, scale), Settled: floor(2000, scale),
				Redelivered: floor(10, scale),
			},
		},
	}
}
