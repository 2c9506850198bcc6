package load

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/design"
)

// TryOptions are the options of Try.
type TryOptions struct {
	URL         string
	Credentials string        // path of the file; "": none
	Timeout     time.Duration // of connecting and of a request
	Duration    time.Duration // for which messages are published
	Seed        uint64        // of the times between them and of the handlers' times
}

// Bounds of Try.
const (
	tryDurationMax  = time.Hour
	tryMessagesMin  = 50 // fewer say nothing about waiting times
	tryMessagesMax  = 1_000_000
	tryProcessesMax = ConnectionsMax
	tryHandlersMax  = 20_000
	tryPatience     = time.Minute // after the last publish, besides ten times the slowest handlers

	// busyLatency is the latency of a cluster that is too busy to measure anything else.
	busyLatency = 20 * time.Millisecond
)

// Validate returns an error if the setup cannot be tried.
func (o TryOptions) Validate(s *design.Setup) error {
	n := &s.Needs
	messages := n.Rate * o.Duration.Seconds()
	switch {
	case o.Duration < time.Second || o.Duration > tryDurationMax:
		return fmt.Errorf("--try: %s is not within 1s and %s", o.Duration, tryDurationMax)
	case messages < tryMessagesMin:
		return fmt.Errorf("--try: about %.0f messages are published in %s, and a comparison needs %d: choose %s", messages, o.Duration,
			tryMessagesMin, time.Duration(tryMessagesMin/n.Rate*float64(time.Second)).Round(time.Second)+time.Second)
	case messages > tryMessagesMax:
		return fmt.Errorf("--try: about %.0f messages are published in %s, and %d are possible", messages, o.Duration, tryMessagesMax)
	case s.Processes > tryProcessesMax:
		return fmt.Errorf("--try: %d processes are needed, and %d are possible", s.Processes, tryProcessesMax)
	case s.Processes*s.Concurrency > tryHandlersMax:
		return fmt.Errorf("--try: %d handlers are needed, and %d are possible", s.Processes*s.Concurrency, tryHandlersMax)
	}
	return nil
}

// TryResult compares the predicted and the measured waiting times of a setup.
type TryResult struct {
	Messages  int
	Predicted design.Wait // by a simulation with the same arrivals and handler times
	Measured  design.Wait // from the publish to the start of the handler
	Latency   design.Wait // of the cluster: from a publish to its confirm
	Left      uint64      // messages that were not processed
	Err       error       // the first failed publish
}

// Verdict returns an error if messages are left, or if the predicted mean is not within 25 % and
// 20 ms of the measured one.
func (r *TryResult) Verdict() error {
	var errs []error
	if r.Err != nil {
		errs = append(errs, fmt.Errorf("publish: %w", r.Err))
	}
	if r.Left > 0 {
		errs = append(errs, fmt.Errorf("%d of %d messages were not processed", r.Left, r.Messages))
	}
	if off := (r.Predicted.Mean - r.Measured.Mean).Abs(); off > r.Measured.Mean/4+20*time.Millisecond {
		errs = append(errs, fmt.Errorf("messages waited for %s on average, and %s were predicted", design.About(r.Measured.Mean), design.About(r.Predicted.Mean)))
	}
	return errors.Join(errs...)
}

// Busy reports whether the cluster was too busy for a comparison.
func (r *TryResult) Busy() bool { return r.Latency.Mean > busyLatency }

// Try publishes the load of a setup to a new queue and consumes it with handlers that sleep for
// as long as the real ones would work. It calls tick, unless nil, with the number of
// messages published so far.
func Try(ctx context.Context, s *design.Setup, o TryOptions, tick func(messages uint64)) (r TryResult, err error) {
	if err := o.Validate(s); err != nil {
		return r, err
	}
	conns, err := dial(ctx, Options{URL: o.URL, Credentials: o.Credentials, Timeout: o.Timeout}.withDefaults(), s.Processes+1)
	defer closeAll(conns)
	if err != nil {
		return r, err
	}
	queue := randomName()
	_, err = conns[0].CreateQueueWithOptions(ctx, queue, s.Settings, client.QueueOptions{DispatchQuota: s.DispatchQuota})
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, deleteQueue(ctx, conns[0], queue, o.Timeout)) }()
	t := newTrial(s, s.Load(o.Duration, tryMessagesMax, o.Seed))
	consumers, err := t.consume(ctx, conns[1:], queue)
	if err != nil {
		return r, err
	}
	if err := t.publish(ctx, conns[0], queue, tick); err != nil {
		return r, err
	}
	t.wait(ctx)
	for _, c := range consumers {
		if err := c.Stop(ctx); err != nil {
			return r, err
		}
	}
	info, err := conns[0].Queue(ctx, queue)
	if err != nil {
		return r, err
	}
	return t.result(info.Published - info.Acked), nil
}

// trial is the state of Try. The times of messages are durations since its start.
type trial struct {
	setup   *design.Setup
	planned []design.Message
	done    chan struct{} // closed when all messages were processed

	mu       sync.Mutex
	began    time.Time
	actual   []design.Message // with the measured times
	started  []time.Duration  // first attempt of each message; -1: none
	latency  []time.Duration  // of each publish until its confirm
	tried    []int
	finished int
	err      error
}

func newTrial(s *design.Setup, planned []design.Message) *trial {
	t := &trial{setup: s, planned: planned, done: make(chan struct{}),
		actual: make([]design.Message, len(planned)), started: make([]time.Duration, len(planned)),
		latency: make([]time.Duration, len(planned)), tried: make([]int, len(planned))}
	for i, m := range planned {
		t.actual[i] = design.Message{Group: m.Group, Attempts: append([]design.Attempt(nil), m.Attempts...)}
		t.started[i] = -1
	}
	return t
}

func (t *trial) consume(ctx context.Context, conns []*client.Conn, queue string) (all []*client.Consumer, err error) {
	opts := []client.ConsumeOption{client.WithConcurrency(t.setup.Concurrency), client.WithPrefetch(t.setup.Prefetch)}
	if !t.setup.Needs.Acks() {
		opts = append(opts, client.WithoutAcks())
	}
	for _, c := range conns {
		consumer, err := c.Consume(ctx, queue, t.handle, opts...)
		if err != nil {
			return nil, err
		}
		all = append(all, consumer)
	}
	return all, nil
}

var errTried = errors.New("this attempt fails on purpose")

// handle sleeps for as long as the handler of a message works.
func (t *trial) handle(ctx context.Context, d *client.Delivery) error {
	began := time.Now()
	i := int(binary.BigEndian.Uint64(d.Body))
	t.mu.Lock()
	attempts := t.planned[i].Attempts
	try := min(t.tried[i], len(attempts)-1) // a message can come again after it was processed
	t.tried[i]++
	if t.started[i] < 0 {
		t.started[i] = began.Sub(t.began)
	}
	t.mu.Unlock()

	select {
	case <-time.After(attempts[try].Work):
	case <-ctx.Done():
		return ctx.Err()
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.actual[i].Attempts[try].Work = time.Since(began)
	if try < len(attempts)-1 {
		return client.RetryAfter(attempts[try].Retry, errTried)
	}
	if t.tried[i] == len(attempts) {
		if t.finished++; t.finished == len(t.planned) {
			close(t.done)
		}
	}
	return nil
}

// publish publishes each message at its time.
func (t *trial) publish(ctx context.Context, c *client.Conn, queue string, tick func(uint64)) error {
	t.mu.Lock()
	t.began = time.Now()
	t.mu.Unlock()
	for i, m := range t.planned {
		select {
		case <-time.After(time.Until(t.began.Add(m.At))):
		case <-ctx.Done():
			return ctx.Err()
		}
		body := make([]byte, max(8, t.setup.Needs.Size))
		binary.BigEndian.PutUint64(body, uint64(i))
		message := client.Message{Body: body}
		if m.Group > 0 {
			message.GroupKey = fmt.Sprint(m.Group)
		}
		sent := time.Now()
		t.mu.Lock()
		t.actual[i].At = sent.Sub(t.began)
		t.mu.Unlock()
		err := c.PublishAsync(ctx, queue, message, func(_ client.Receipt, err error) {
			t.mu.Lock()
			defer t.mu.Unlock()
			t.latency[i] = time.Since(sent)
			if err != nil && t.err == nil {
				t.err = err
			}
		})
		if err != nil {
			return err
		}
		if tick != nil {
			tick(uint64(i + 1))
		}
	}
	return flush(ctx, c)
}

// wait waits until all messages were processed, but not for ever.
func (t *trial) wait(ctx context.Context) {
	patience := time.After(tryPatience + 10*t.setup.Needs.HandlerP99)
	select {
	case <-t.done:
	case <-patience:
	case <-ctx.Done():
	}
}

// latencyAt returns the latency of the first publish from a time on, or of the last one.
func (t *trial) latencyAt(at time.Duration) time.Duration {
	i, _ := slices.BinarySearchFunc(t.actual, at, func(m design.Message, at time.Duration) int { return cmp.Compare(m.At, at) })
	return t.latency[min(i, len(t.latency)-1)]
}

// result returns the result. left is the number of messages that were not acked.
func (t *trial) result(left uint64) TryResult {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := TryResult{Messages: len(t.planned), Latency: design.Summary(t.latency), Left: left, Err: t.err}
	var measured []time.Duration
	for i, at := range t.started {
		if at >= 0 {
			measured = append(measured, at-t.actual[i].At)
		}
	}
	r.Measured = design.Summary(measured)
	r.Predicted = design.Summary(t.setup.Simulate(t.actual, t.latencyAt))
	return r
}
