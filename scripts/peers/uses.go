package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Scenario t measures the nodes' CPU time for each delivery, with one feature at a time. A row is t/USE/SIZE, or
// t/broadcast/SIZE/SUBSCRIBERS. Any size may be picked, also one that no interface lists.

const (
	useProducers, useConsumers = 4, 4
	// A producer has about windowBytes unconfirmed.
	windowBytes = 2 << 20
	// A backlog has backlogBytes, and at most backlogMessages.
	backlogBytes, backlogMessages = 512 << 20, 50_000
	// broadcastPause is the time from one broadcast to the next.
	broadcastPause = 100 * time.Millisecond
)

// The sizes of most rows.
const smallSize, largeSize, largestSize = 1 << 10, 256 << 10, 1 << 20

// A featured is a Broker with rows in scenario t.
type featured interface {
	// rows returns the default rows, without "t/".
	rows() []string
	// using returns a Broker whose queues and clients have a feature, or nil if it does not know the use.
	using(use string) Broker
}

// rowsOf returns a row for each size of each use.
func rowsOf(uses []string, sizes ...int) (rows []string) {
	for _, use := range uses {
		for _, size := range sizes {
			rows = append(rows, fmt.Sprint(use, "/", size))
		}
	}
	return rows
}

// useScenarios returns the broker's default rows, and the picked ones with other sizes.
func (b *bench) useScenarios(picks string) (list []scenario) {
	f, ok := b.Broker.(featured)
	if !ok {
		return nil
	}
	rows := f.rows()
	for pick := range strings.SplitSeq(picks, ",") {
		if row, ok := strings.CutPrefix(pick, "t/"); ok && !slices.Contains(rows, row) {
			rows = append(rows, row)
		}
	}
	for _, row := range rows {
		parts := append(strings.Split(row, "/"), "", "")
		use, with := parts[0], *b
		size, _ := strconv.Atoi(parts[1])
		subscribers, _ := strconv.Atoi(parts[2])
		if with.Broker = f.using(use); with.Broker == nil || size < stampBytes || (use == "broadcast") != (subscribers > 0) {
			continue
		}
		list = append(list, scenario{"t/" + row, func(r *Row) error {
			r.Use = use
			switch use {
			case "broadcast":
				return with.broadcast(r, with.Broker.(*amqpBroker), size, subscribers, broadcastPause)
			case "call":
				return with.calls(r, with.Broker.(*amqpBroker), size)
			case "drain":
				return with.drain(r, size, min(backlogBytes/size, backlogMessages), 2*windowOf(size))
			}
			return with.work(r, size)
		}})
	}
	return list
}

func windowOf(size int) int { return min(max(windowBytes/size, 2), 32) }

// work measures a work queue without a backlog, so that each delivery has one publish.
func (b *bench) work(r *Row, size int) error {
	r.Size, r.Producers, r.Consumers, r.Window, r.Prefetch = size, useProducers, useConsumers, windowOf(size), 2*windowOf(size)
	leader, err := b.Reset(queue)
	if err != nil {
		return err
	}
	syscall.Sync()
	confirms, deliveries := newRecorder(), newRecorder()
	undelivered := make(chan struct{}, r.Consumers*r.Prefetch)
	stop, err := b.consume(leader, r.Consumers, r.Prefetch, func([]byte) {
		deliveries.count.Add(1)
		select {
		case <-undelivered:
		default: // delivered twice
		}
	})
	if err != nil {
		return err
	}
	defer stop()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	wait, err := b.produce(ctx, leader, r.Producers, load{size: size, window: r.Window, rec: confirms, undelivered: undelivered}, noLimit)
	if err != nil {
		return err
	}
	time.Sleep(warmup)
	u, n := b.begin(), deliveries.count.Load()
	time.Sleep(b.length)
	r.Messages = deliveries.count.Load() - n
	r.spent(b.c, u)
	cancel()
	wait()
	r.Errors = confirms.errors.Load()
	if r.Messages == 0 {
		return fmt.Errorf("nothing was delivered, and %d publishes failed", r.Errors)
	}
	return nil
}
