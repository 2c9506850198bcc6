package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	replaySource = "replay"
	replayers    = 3
	// replayRange is the length of a range. At its rate, a replay of it takes as long.
	replayRange = 1500 * time.Millisecond
	// replayInterrupt is the longest time until the first call of a replay is interrupted. It rises with each call.
	replayInterrupt = 500 * time.Millisecond
	// replayFull is the limit of a queue that is full until its replay has been interrupted.
	replayFull = 20

	// The age is more than a run takes, and less than the clocks jump.
	keptAge                 = 24 * time.Hour
	keptBytes, keptInMemory = 16 << 30, 256 << 20
)

// Replay keeps the history of a work queue, and replays ranges of it all the time, each into a new queue. Its
// operators interrupt their calls, and repeat them. The queues keep their messages until the end. See check.Replays.
//
// In a cluster that is too old for histories it is only a work queue, until the cluster is upgraded.
type Replay struct {
	*crew
	keptSince time.Time // zero until the history exists
	replaying sync.WaitGroup

	targetsMu sync.Mutex
	targets   []string
}

func (w *Replay) Name() string { return "replay" }

func (w *Replay) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	if err := w.setup(ctx, client.QueueSettings{FailureLimit: client.FailureLimitUnlimited, Retry: atOnce}, replaySource); err != nil {
		return err
	}
	if err := w.keep(ctx); !errors.Is(err, client.ErrUnsupported) {
		return err
	}
	return nil
}

// keep makes one attempt to create the history.
func (w *Replay) keep(ctx context.Context) error {
	c, err := w.connect(ctx, w.name, 0)
	if err != nil {
		return err
	}
	disk, memory, err := c.conn.HistoryRoom(ctx, replaySource)
	if err == nil {
		err = c.conn.Keep(ctx, replaySource, client.HistorySettings{For: keptAge, MaxBytes: min(disk/2, keptBytes), MaxMemory: min(memory/2, keptInMemory)})
	}
	if err == nil {
		w.Recorder.Event(c.op(check.Keep, replaySource))
		w.keptSince = time.Now()
	}
	return errors.Join(err, c.close())
}

func (w *Replay) Run(ctx context.Context, e *Env) error {
	w.join(member{
		consuming: consuming{Queue: replaySource, Prefetch: 256},
		handle:    func(d *Delivery) { d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) }) },
	})
	waiting := min(w.rate()/4, syncRate)
	for i := range 2 {
		w.produce(ctx, i, waiting, func(ctx context.Context, p *producer) {
			w.check(p.Publish(context.WithoutCancel(ctx), replaySource, p.key(), bodySize(p.rand)))
		})
		w.produce(ctx, i, w.rate()/2-waiting, func(ctx context.Context, p *producer) {
			w.check(p.PublishAsync(ctx, replaySource, p.key(), p.rand.IntN(256), func(err error) { w.check(err) }))
		})
	}
	for w.keptSince.IsZero() && sleep(ctx, rejoin) {
		w.check(w.keep(ctx), client.ErrUnsupported)
	}
	for i := 0; i < replayers && ctx.Err() == nil; i++ {
		r := w.fork()
		w.replaying.Go(func() { w.operate(ctx, i, r) })
	}
	w.producing.Wait()
	return w.err()
}

// rate returns that of all publishes, and of each replay that has one.
func (w *Replay) rate() float64 { return w.Rate / 2 }

// operate replays one range after the other until ctx ends. It then finishes the last one.
func (w *Replay) operate(ctx context.Context, i int, r *rand.Rand) {
	c, err := w.connect(ctx, w.name, i)
	if err != nil {
		return // ctx ended first
	}
	for pause := rejoin; sleep(ctx, pause); {
		// A range that begins in the millisecond of Keep would lack the messages from before an upgrade.
		since := w.keptSince.Add(time.Duration(r.Float64() * float64(time.Since(w.keptSince)-rejoin/2))).Add(rejoin / 2)
		o := client.ReplayOptions{Rate: max(1, int(w.rate()))}
		var limit uint64
		pause = rejoin
		switch r.IntN(4) {
		case 0:
			o.Rate, pause = 0, replayRange/2
		case 1:
			limit = replayFull
		}
		w.replay(ctx, c, o, since, limit, r)
	}
	w.check(c.close())
}

// replay replays the range from since on into a new queue with a limit, and returns when that is done or the
// workload is over. A zero since selects the whole history. Calls are interrupted until ctx ends.
func (w *Replay) replay(ctx context.Context, c *Client, o client.ReplayOptions, since time.Time, limit uint64, r *rand.Rand) {
	o.To = w.newTarget()
	if !w.persist(func() error { return c.conn.CreateQueue(w.over, o.To, client.QueueSettings{MaxMessages: limit}) }) {
		return
	}
	op := c.op(check.Replay, o.To)
	op.Range = &history.Range{Since: math.MinInt64, Until: math.MaxInt64}
	if !since.IsZero() {
		until := since.Add(replayRange)
		o.Since, o.Until = client.At(since), client.At(until)
		op.Range = &history.Range{Since: w.sinceBegin(since), Until: w.sinceBegin(until)}
	}
	place := w.Recorder.Invoke(op)
	for patience := replayInterrupt; w.over.Err() == nil && w.err() == nil; patience += replayInterrupt {
		limited, cancel := context.WithTimeout(ctx, time.Duration(r.Int64N(int64(patience))))
		if ctx.Err() != nil && limit == 0 {
			limited, o.Rate = w.over, 0
		}
		info, err := w.call(limited, c, o)
		cancel()
		if err == nil {
			w.Recorder.Complete(place, history.OK, func(o *history.Op) { o.Value = info.Published })
			return
		}
		if limit > 0 {
			w.persist(func() error { return c.conn.ChangeQueue(w.over, o.To, client.QueueChange{Named: api.AllSettings}) })
			limit = 0
		}
		sleep(w.over, servicePoll)
	}
	w.Recorder.Complete(place, history.Unknown, nil)
}

func (w *Replay) newTarget() string {
	w.targetsMu.Lock()
	defer w.targetsMu.Unlock()
	name := fmt.Sprint(replaySource, "-", len(w.targets))
	w.targets = append(w.targets, name)
	return name
}

// sinceBegin returns a time as the run has it, with the precision of a history.
func (w *Replay) sinceBegin(t time.Time) int64 {
	return t.UnixMilli()*int64(time.Millisecond) - w.Recorder.Began().UnixNano()
}

// persist repeats a request until it succeeds, and returns false if the workload fails or is over first.
func (w *Replay) persist(request func() error) bool {
	for w.err() == nil {
		err := request()
		if err == nil {
			return true
		}
		w.check(err)
		if !sleep(w.over, rejoin) {
			break
		}
	}
	return false
}

// call makes and records one call of Conn.Replay.
func (w *Replay) call(ctx context.Context, c *Client, o client.ReplayOptions) (client.ReplayInfo, error) {
	place := w.Recorder.Invoke(c.op(check.ReplayCall, o.To))
	info, err := c.conn.Replay(ctx, replaySource, o)
	w.Recorder.Complete(place, OutcomeOf(err), func(o *history.Op) {
		refused(o, err)
		if info.Continued {
			o.Value = 1
		}
		if info.Failure != "" {
			o.Code = check.CodeStopped
		}
	})
	switch {
	case errors.Is(err, client.ErrIncomplete):
		w.fail(err)
	case info.State != client.ReplayStopped && ctx.Err() == nil: // the stop of an earlier call may arrive late
		w.check(err)
	}
	return info, err
}

// Drain waits for the replays, replays the whole history, and lists that and all queues of the replays.
func (w *Replay) Drain(ctx context.Context, _ *Env) error {
	defer context.AfterFunc(ctx, w.end)()
	w.replaying.Wait()
	c, err := w.connect(ctx, w.name, 0)
	if err == nil {
		err = errors.Join(w.finish(ctx, c), c.close())
	}
	return errors.Join(err, w.drain(ctx, replaySource))
}

func (w *Replay) finish(ctx context.Context, c *Client) error {
	if w.keptSince.IsZero() {
		switch err := w.keep(ctx); {
		case errors.Is(err, client.ErrUnsupported):
			w.Recorder.Event(c.op(check.NoHistories, replaySource))
			return nil
		case err != nil:
			return err
		}
	}
	ended, end := context.WithCancel(ctx)
	end()
	w.replay(ended, c, client.ReplayOptions{}, time.Time{}, 0, w.fork())
	for m, err := range c.conn.ReadHistory(ctx, replaySource, client.ReplayOptions{}) {
		o := c.op(check.Kept, replaySource)
		o.ID, o.Stored = positionOf(m.MessageRef.ID), w.sinceBegin(m.PublishedAt)
		if err := w.list(o, m.Body, err); err != nil {
			return err
		}
	}
	for _, queue := range w.targets {
		for m, err := range c.conn.BrowseMessages(ctx, queue, client.Filter{}) {
			o := c.op(check.Replayed, queue)
			first, _ := client.ParseMessageID(m.Message.ReplayOf) // the checker finds a wrong one
			o.ID = positionOf(first)
			if err := w.list(o, m.Message.Body, err); err != nil {
				return err
			}
		}
	}
	return nil
}

// list records a listed message, unless its listing has failed.
func (w *Replay) list(o history.Op, body []byte, err error) error {
	if err == nil {
		o.Key, err = history.ParseKey(body)
	}
	if err == nil && !bytes.Equal(body, o.Key.Body(len(body))) {
		err = errWrong
	}
	if err != nil {
		return fmt.Errorf("list the %s messages of %s: %w", o.Kind, o.Queue, err)
	}
	w.Recorder.Event(o)
	return nil
}

func (w *Replay) Checkers(scale float64) []check.Checker {
	return []check.Checker{
		check.Replays{Workload: w.Name(), Kept: floor(2000, scale), Replayed: floor(3000, scale), Continued: floor(8, scale)},
		check.Accounting{Workload: w.Name(), Queues: []string{replaySource}, Floors: check.AccountingFloors{
			Confirmed: floor(2000, scale), Delivered: floor(2000, scale), Settled: floor(2000, scale),
		}},
	}
}
