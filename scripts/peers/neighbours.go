package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"syscall"
	"time"
)

// The scenarios of this file measure the confirms of one small publisher while something else
// strains the cluster.

const smallQueue = "small"

// probe publishes one small message at a time while work runs, and writes the latencies into r.
func (b *bench) probe(r *Row, node int, work func() error) error {
	p, err := b.Producer(smallQueue, node%len(b.c.Nodes))
	if err != nil {
		return err
	}
	defer p.Close()
	l := load{size: 128, window: 1, left: new(atomic.Int64), rec: newRecorder(), pool: b.bodies.pool(128)}
	l.left.Store(1) // the first publish of a connection costs more
	l.publish(context.Background(), p)
	l.left.Store(noLimit)
	l.rec.from.Store(now())
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		l.publish(ctx, p)
	}()
	err = work()
	cancel()
	<-done
	l.rec.fill(r)
	r.Errors += l.rec.errors.Load()
	return err
}

// besideBulk is scenario k: bulk publishers fill another queue. The row has their rate.
func (b *bench) besideBulk(r *Row, size int) error {
	r.Size, r.Producers, r.Window = size, 8, min(64, windowBytes/size)
	node, err := b.Reset(smallQueue)
	if err != nil {
		return err
	}
	leader, err := b.Reset(queue)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	bulk := newRecorder()
	wait, err := b.produce(ctx, leader, r.Producers, load{size: size, window: r.Window, rec: bulk}, noLimit)
	if err != nil {
		return err
	}
	time.Sleep(warmup)
	err = b.probe(r, node, func() error {
		u, n := b.begin(), bulk.count.Load()
		time.Sleep(b.length)
		r.Messages = bulk.count.Load() - n
		r.spent(b.c, u)
		return nil
	})
	cancel()
	wait()
	r.Errors += bulk.errors.Load()
	return err
}

// besideBacklog is scenario l: workers at the publisher's node, a follower, drain a few of many queues.
// These were filled together, so a queue's messages are scattered over the disk. The row has the
// workers' rate.
func (b *bench) besideBacklog(r *Row, a *amqpBroker, size int) (err error) {
	const queues = 20
	r.Size, r.Consumers, r.Window = size, 4, prefetch
	many, filler := newManyQueues(a, queues), *b
	filler.Broker = many
	defer func() { err = errors.Join(err, many.remove()) }()
	_, kept, err := filler.standing(size, b.drainN)
	if err != nil {
		return err
	}
	leader, err := b.Reset(smallQueue)
	if err != nil {
		return err
	}
	b.awaitQuiet()
	syscall.Sync()
	time.Sleep(2 * time.Second) // for the brokers to move the backlog to its files
	return b.probe(r, leader+1, func() error {
		return b.take(r, kept/queues*int64(r.Consumers), b.length, func(i int, handle func([]byte)) (func(), error) {
			return b.Consumer(many.names[i*queues/r.Consumers], (leader+1)%len(b.c.Nodes), prefetch, handle)
		})
	})
}

// slowLeader is scenario m: the leader's syncs begin to take 50 ms, and the publisher is at a follower.
// The row has the time until the median confirm is faster than such a sync, and the latencies from then on.
func (b *bench) slowLeader(r *Row) error {
	const patience, slowMS = 30 * time.Second, 50
	link := os.Getenv("BENCH_SLOW")
	if link == "" {
		return errors.New("this row needs SYNC")
	}
	leader, err := b.Reset(smallQueue)
	if err != nil {
		return err
	}
	if err := os.Symlink(fmt.Sprintf("/proc/%d/task", b.c.Nodes[leader].PID), link); err != nil {
		return err
	}
	defer os.Remove(link)
	probeFor := func(d time.Duration) error {
		return b.probe(r, leader+1, func() error { time.Sleep(d); return nil })
	}
	for start := time.Now(); time.Since(start) < patience; r.Slow = time.Since(start).Seconds() {
		if err := probeFor(time.Second); err != nil {
			return err
		}
		if r.P50 > 0 && r.P50 < slowMS {
			break
		}
	}
	return probeFor(b.length)
}
