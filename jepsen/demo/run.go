package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

type demo struct {
	file    *file
	cluster *nodes.Cluster
	admin   *client.Conn
	rec     *history.Recorder
}

// run runs producers and consumers, kills the leader meanwhile, and prints the report.
func (d *demo) run(ctx context.Context) error {
	working, ctx := errgroup.WithContext(ctx)
	consuming, stopConsuming := context.WithCancel(ctx)
	defer stopConsuming()
	for i := range consumers {
		working.Go(func() error { return d.consume(consuming, i) })
	}
	for i := range producers {
		working.Go(func() error { return d.produce(ctx, i) })
	}
	var kill history.Fault
	var gap time.Duration
	var info client.QueueInfo
	var drained int64
	working.Go(func() (err error) {
		defer stopConsuming()
		if kill, gap, err = d.killLeader(ctx); err != nil {
			return err
		}
		info, err = d.drain(ctx)
		drained = d.rec.Now()
		return err
	})
	if err := working.Wait(); err != nil {
		return err
	}
	return d.report(&history.Run{Began: d.rec.Began(), Drained: drained, Faults: []history.Fault{kill}}, info, gap)
}

// killLeader kills the leader when part of the file is confirmed, waits until publishes
// are confirmed again, and starts the node again.
func (d *demo) killLeader(ctx context.Context) (f history.Fault, gap time.Duration, err error) {
	lines := int64(len(d.file.lines))
	if err := d.awaitConfirmed(ctx, lines*killAtPercent/100); err != nil {
		return f, 0, err
	}
	leader, _, err := d.cluster.Leader(ctx, d.admin)
	if err != nil {
		return f, 0, err
	}
	d.rec.Gap() // resets it
	fmt.Printf("SIGKILL to the leader, %s (process %d): %d of %d lines are confirmed\n",
		leader.Name, leader.Pid(), d.rec.Counts().Confirmed, lines)
	f = history.Fault{Name: "kill", Nodes: []string{leader.Name}, From: d.rec.Now(), Leader: true,
		Bites: []history.Bite{{What: "processes killed", Count: 1}}}
	if err := leader.Kill(); err != nil {
		return f, 0, err
	}
	// One confirm more than the publishes that began before the kill: outstanding ones
	// may have been confirmed by the old leader.
	if err := d.awaitConfirmed(ctx, min(d.rec.Counts().Attempted+1, lines)); err != nil {
		return f, 0, err
	}
	gap = d.rec.Gap()
	fmt.Printf("publishes are confirmed again after %d ms\n", gap.Milliseconds())
	if err := leader.Start(); err != nil {
		return f, gap, err
	}
	if err := leader.Ready(ctx); err != nil {
		return f, gap, err
	}
	f.To = d.rec.Now()
	fmt.Printf("%s is ready again as process %d\n", leader.Name, leader.Pid())
	return f, gap, nil
}

// drain waits until the queue is empty and every operation is answered. It returns the
// state of the queue.
func (d *demo) drain(ctx context.Context) (info client.QueueInfo, err error) {
	err = d.await(ctx, "an empty queue", func() bool {
		q, err := d.admin.Queue(ctx, queue)
		info = q
		c := d.rec.Counts()
		return err == nil && q.Ready+q.Leased+q.Parked == 0 && c.Open == 0 && c.Confirmed == int64(len(d.file.lines))
	})
	return info, err
}

func (d *demo) awaitConfirmed(ctx context.Context, n int64) error {
	return d.await(ctx, fmt.Sprintf("%d confirms", n), func() bool { return d.rec.Counts().Confirmed >= n })
}

func (d *demo) await(ctx context.Context, what string, met func() bool) error {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for !met() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s, with %+v: %w", what, d.rec.Counts(), ctx.Err())
		case <-tick.C:
		}
	}
	return nil
}

// keyOf returns the key of a line in the history. The bodies of other workloads begin
// with their key; here they begin with the number of the line.
func keyOf(line int) history.Key {
	return history.Key{Producer: uint32(line%producers) + 1, Seq: uint64(line) + 1}
}

func op(id uint32, kind history.Kind, line int) history.Op {
	return history.Op{Client: id, Workload: queue, Queue: queue, Kind: kind, Key: keyOf(line)}
}

// dial connects a client. It records the end of the client's session, after which its
// messages go to other consumers.
func (d *demo) dial(ctx context.Context, i int, opts ...client.Option) (conn *client.Conn, id uint32, err error) {
	id = d.rec.Client()
	note := func(_ client.State, err error) {
		if errors.Is(err, client.ErrSessionExpired) || errors.Is(err, client.ErrFenced) {
			d.rec.Event(history.Op{Client: id, Workload: queue, Kind: history.Gone, Error: err.Error()})
		}
	}
	conn, err = client.Dial(ctx, d.cluster.URL(i), append(opts, client.WithStateFunc(note))...)
	return conn, id, err
}

// produce publishes the lines i, i+producers and so on.
func (d *demo) produce(ctx context.Context, i int) error {
	conn, id, err := d.dial(ctx, i, client.WithName(fmt.Sprintf("producer-%d", i)))
	if err != nil {
		return err
	}
	failed := make(chan error, 1) // has the first error
	for n := i; n < len(d.file.lines) && len(failed) == 0; n += producers {
		place := d.rec.Invoke(op(id, history.Publish, n))
		done := func(r client.Receipt, err error) {
			d.rec.Complete(place, workload.OutcomeOf(err), func(o *history.Op) { o.At = history.LogPosition(r.ID) })
			if err != nil {
				select {
				case failed <- fmt.Errorf("publish line %d: %w", n, err):
				default:
				}
			}
		}
		if err := conn.PublishAsync(ctx, queue, client.Message{Body: d.file.lines[n]}, done); err != nil {
			done(client.Receipt{}, err)
		}
	}
	err = errors.Join(conn.Flush(ctx), conn.Close())
	select {
	case first := <-failed:
		return first
	default:
		return err
	}
}

// consume acks all lines that it gets on its node, until ctx ends.
func (d *demo) consume(ctx context.Context, i int) error {
	conn, id, err := d.dial(ctx, i, client.WithName(fmt.Sprintf("consumer-%d", i)), client.WithFollowLeader(false))
	if err != nil {
		return err
	}
	consumer := d.rec.Consumer()
	var acks sync.WaitGroup
	for m, err := range conn.Messages(ctx, queue, client.WithPrefetch(512)) {
		if err != nil && ctx.Err() != nil {
			break
		} else if err != nil {
			return fmt.Errorf("consumer %d: %w", i, err)
		}
		n, err := d.file.lineOf(m.Body)
		if err != nil {
			return err
		}
		o := op(id, history.Deliver, n)
		o.ID, o.Consumer, o.Token = history.LogPosition(m.ID), consumer, m.Token
		o.Attempt, o.Failures, o.Redelivered = m.Attempt, m.Failures, m.Redelivered
		d.rec.Event(o)
		o.Kind = history.Ack
		place := d.rec.Invoke(o)
		acks.Add(1)
		m.AckAsync(func(err error) {
			defer acks.Done()
			d.rec.Complete(place, workload.OutcomeOf(err), nil)
		})
	}
	acks.Wait()
	return conn.Close()
}
