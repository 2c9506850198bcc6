package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/ferrymq/ferrymq/client"
)

// Scenario u measures how fast a history is read and replayed.

const (
	replayQueue = "replayed"
	keptSize    = 100
	// orderedBuffer is the number of messages that NATS's ordered consumer asks for, in place of its default of 500.
	orderedBuffer = 8192
)

// A keeper is a Broker that can keep messages for reading.
type keeper interface {
	// keeping returns a Broker whose queues have a history.
	keeping() Broker
	// read calls handle for the kept messages from a time on, until it returns false. It connects to a node.
	read(ctx context.Context, node int, since time.Time, handle func(body []byte) bool) error
}

func (b *bench) historyScenarios() (list []scenario) {
	k, ok := b.Broker.(keeper)
	if !ok {
		return nil
	}
	with := *b
	with.Broker = k.keeping()
	list = append(list, scenario{"u/read", func(r *Row) error { return with.readKept(r, k) }})
	if f, ok := b.Broker.(*ferryBroker); ok {
		for _, size := range []int{keptSize, largeSize} {
			list = append(list, scenario{fmt.Sprint("u/replay/", size), func(r *Row) error { return b.replay(r, &with, f, size) }})
		}
	}
	return list
}

// settle waits until the work of the last step is over.
func (b *bench) settle() {
	b.awaitQuiet()
	syscall.Sync()
}

// readKept reads the newer half of a history. The time includes connecting, and the search for the first message.
func (b *bench) readKept(r *Row, k keeper) error {
	r.Use, r.Size, r.Consumers = "read", keptSize, 1
	leader, _, err := b.standing(r.Size, b.drainN)
	if err != nil {
		return err
	}
	b.settle()
	since := time.Now()
	b.settle()
	kept, err := b.add(leader, r.Size, b.drainN)
	if err != nil {
		return err
	}
	b.settle()
	ctx, cancel := context.WithTimeout(context.Background(), b.fill)
	defer cancel()
	older := 0
	u := b.begin()
	err = k.read(ctx, leader, since, func(body []byte) bool {
		if _, at := stamped(body); at < int64(since.Sub(epoch)) {
			older++
		}
		r.Messages++
		return r.Messages < kept
	})
	r.spent(b.c, u)
	if err == nil && (r.Messages != kept || older > 0) {
		err = fmt.Errorf("read %d of %d messages, and %d are from before the time", r.Messages, kept, older)
	}
	return err
}

// replay publishes a backlog to a plain queue, and then to one with a history. It replays that history three times:
// alone, and beside each of two neighbours.
func (b *bench) replay(r *Row, with *bench, f *ferryBroker, size int) error {
	r.Use, r.Size = "replay", size
	n := min(b.drainN, backlogBytes/size)
	b.bodies.pool(size)
	leader, err := b.Reset(queue)
	if err != nil {
		return err
	}
	b.settle()
	began := time.Now()
	published, err := b.add(leader, size, n)
	if err != nil {
		return err
	}
	publishing := float64(published) / time.Since(began).Seconds()
	if _, r.Messages, err = with.standing(size, n); err != nil {
		return err
	}
	// Like acks, this leaves the bodies only to the history.
	if _, err := f.admin.PurgeQueue(context.Background(), queue); err != nil {
		return err
	}
	if err := b.clearTargets(); err != nil {
		return err
	}
	replay := func() error { return f.replay(r.Messages, b.fill) }
	u := b.begin()
	if err := replay(); err != nil {
		return err
	}
	r.spent(b.c, u)
	r.OfPublishing = r.PerSecond / publishing
	if r.Neighbour, err = b.keptRate(leader, prefetch, replay); err != nil {
		return err
	}
	r.NeighbourOne, err = b.keptRate(leader, 1, replay)
	return errors.Join(err, b.clearTargets())
}

// clearTargets empties the queues of the replay and of its neighbour.
func (b *bench) clearTargets() error {
	defer b.settle()
	_, replayErr := b.Reset(replayQueue)
	_, smallErr := b.Reset(smallQueue)
	return errors.Join(replayErr, smallErr)
}

// keptRate returns the rate of a publisher of small messages during work, as a part of its rate before.
func (b *bench) keptRate(node, window int, work func() error) (float64, error) {
	if err := b.clearTargets(); err != nil {
		return 0, err
	}
	p, err := b.Producer(smallQueue, node)
	if err != nil {
		return 0, err
	}
	defer p.Close()
	l := load{size: keptSize, window: window, left: new(atomic.Int64), rec: newRecorder(), pool: b.bodies.pool(keptSize)}
	l.left.Store(noLimit)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		l.publish(ctx, p)
	}()
	rateDuring := func(f func()) float64 {
		began, before := time.Now(), l.rec.count.Load()
		f()
		return float64(l.rec.count.Load()-before) / time.Since(began).Seconds()
	}
	time.Sleep(warmup / 2)
	alone := rateDuring(func() { time.Sleep(b.length) })
	beside := rateDuring(func() { err = work() })
	cancel()
	<-done
	if alone == 0 {
		return 0, errors.New("no publish of the neighbour was confirmed")
	}
	return beside / alone, err
}

func (b *ferryBroker) keeping() Broker { return b.using("history") }

// keep gives a queue a history with room for a row.
func (b *ferryBroker) keep(ctx context.Context, queue string) error {
	disk, memory, err := b.admin.HistoryRoom(ctx, queue)
	if err != nil {
		return err
	}
	return b.admin.Keep(ctx, queue, client.HistorySettings{For: time.Hour, MaxBytes: min(disk, 8<<30), MaxMemory: min(memory, 1<<30)})
}

func (b *ferryBroker) read(ctx context.Context, node int, since time.Time, handle func([]byte) bool) error {
	conn, err := b.dial(node)
	if err != nil {
		return err
	}
	defer conn.Close()
	for m, err := range conn.ReadHistory(ctx, queue, client.ReplayOptions{Since: client.At(since)}) {
		if err != nil || !handle(m.Body) {
			return err
		}
	}
	return nil
}

// replay replays the whole history, which has n messages.
func (b *ferryBroker) replay(n int64, within time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	info, err := b.admin.Replay(ctx, queue, client.ReplayOptions{To: replayQueue})
	if err == nil && info.Published != uint64(n) {
		err = fmt.Errorf("replayed %d of %d messages", info.Published, n)
	}
	return err
}

func (b *natsBroker) keeping() Broker {
	with := *b
	with.keeps = true
	return &with
}

func (b *natsBroker) read(ctx context.Context, node int, since time.Time, handle func([]byte) bool) error {
	nc, js, err := natsConnect(b.c, node)
	if err != nil {
		return err
	}
	defer nc.Close()
	consumer, err := js.OrderedConsumer(ctx, queue, jetstream.OrderedConsumerConfig{DeliverPolicy: jetstream.DeliverByStartTimePolicy, OptStartTime: &since})
	if err != nil {
		return err
	}
	done := make(chan struct{})
	more := true
	consuming, err := consumer.Consume(func(m jetstream.Msg) {
		if more && !handle(m.Data()) {
			more = false
			close(done)
		}
	}, jetstream.PullMaxMessages(orderedBuffer))
	if err != nil {
		return err
	}
	defer consuming.Stop()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
