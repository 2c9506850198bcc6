package amqpdiff

import (
	"fmt"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	ferry "github.com/ferrymq/ferrymq/client"
)

// awaitIdle waits until the broker has finished a step. No pause is long enough on a busy machine, so it waits until
// the queues agree with the clients, and stay the same.
func (r *run) awaitIdle() {
	if r.Inspect == nil {
		time.Sleep(r.Pause)
		return
	}
	for began := time.Now(); r.err == nil && !r.stopped; {
		time.Sleep(r.Pause + time.Since(began)/8)
		before := r.inspected
		busy := r.inspect()
		if busy == "" && describe(before, r.inspected) == "" {
			return
		}
		if time.Since(began) > r.Patience {
			r.note("broker", "is still busy with %q", busy)
			return
		}
		for n, c := range r.clients {
			if n != observer {
				c.roundTrip()
			}
		}
	}
}

// inspect reads the queues, and returns the name of a busy one, or "". An open breaker stops the program, because
// the clock decides what it delivers.
func (r *run) inspect() (busy string) {
	var queues []ferry.QueueInfo
	queues, r.err = r.Inspect(r.prefix)
	r.inspected = View{}
	for i := range queues {
		q := &queues[i]
		state := fmt.Sprintf("%d ready, %d unacked, %d acked, %d retrying, %d dead", q.Ready, q.Leased, q.Acked, q.Retrying, q.Dead)
		r.inspected["state of "+strings.TrimPrefix(q.Name, r.prefix)] = []string{state}
		r.stopped = r.stopped || q.Breaker.State == ferry.BreakerOpen || q.Breaker.State == ferry.BreakerHalfOpen
		if r.isBusy(q) {
			busy = q.Name
		}
	}
	return busy
}

func (r *run) isBusy(q *ferry.QueueInfo) bool {
	u := r.useOf(q.Name)
	keepsOrder := q.Settings.Exclusive && (q.Retrying > 0 || u.leased > u.consumed)
	delivers := q.Ready > 0 && u.consumers > 0 && !u.full && !keepsOrder
	retries := q.Retrying > 0 && strings.HasSuffix(q.Name, QuickRetries)
	source, isDLQ := strings.CutSuffix(q.Name, ".dlq")
	forwards := isDLQ && q.Ready > 0 && r.queues[source]["x-dead-letter-exchange"] != nil
	return delivers || retries || forwards || q.Parked > 0 || q.Leased > u.leased || q.Consumers-q.ConsumersCancelled != u.consumers
}

// use is what the open channels have of a queue.
type use struct {
	consumers int
	leased    uint64 // unacked messages
	consumed  uint64 // those of the consumers; the others are from gets and cancelled consumers
	full      bool   // a consumer has reached its prefetch
}

func (r *run) useOf(queue string) (u use) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.clients {
		if c.IsClosed() {
			continue
		}
		leased := map[string]int{}
		for _, m := range slices.Concat(c.unacked, c.uncommitted) {
			if m.queue == queue {
				u.leased++
				leased[m.consumer]++
			}
		}
		for tag, from := range c.consumers {
			if from == queue {
				u.consumers++
				u.consumed += uint64(leased[tag])
				u.full = u.full || (c.prefetches[tag] > 0 && leased[tag] >= c.prefetches[tag])
			}
		}
	}
	return u
}

// details returns the headers of a message without their times, and the count of a get.
func details(d *amqp.Delivery) string {
	deaths, _ := d.Headers["x-death"].([]any)
	for _, death := range deaths {
		if fields, ok := death.(amqp.Table); ok {
			delete(fields, "time")
		}
	}
	if d.ConsumerTag == "" {
		return fmt.Sprintf(" %v, %d left", d.Headers, d.MessageCount)
	}
	return fmt.Sprint(" ", d.Headers)
}
