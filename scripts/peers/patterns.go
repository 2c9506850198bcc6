package main

import (
	"errors"
	"fmt"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// The scenarios of this file use temporary queues, so they run only through AMQP.

const (
	directReplyTo = "amq.rabbitmq.reply-to"
	fanout        = "amq.fanout"
	answerTimeout = 20 * time.Second
	dialers       = 32               // connections that are opened or closed at a time
	heartbeat     = 10 * time.Second // amqp091-go's default
)

// repeat runs step again and again, first to warm up and then for the measured time.
func (b *bench) repeat(r *Row, rec *recorder, step func() error) error {
	runFor := func(d time.Duration) (err error) {
		for end := now() + int64(d); err == nil && now() < end; {
			err = step()
		}
		return err
	}
	if err := runFor(warmup); err != nil {
		return err
	}
	u, n := b.begin(), rec.count.Load()
	rec.from.Store(now())
	err := runFor(b.length)
	r.Messages = rec.count.Load() - n
	r.spent(b.c, u)
	rec.fill(r)
	return err
}

// calls is scenario h: one caller sends a request through the replicated queue and waits for the
// answer by direct reply-to. The caller is at the queue's leader, the server at the next node.
func (b *bench) calls(r *Row, a *amqpBroker, size int) error {
	r.Size, r.Producers, r.Consumers, r.Window = size, 1, 1, 1
	leader, err := b.Reset(queue)
	if err != nil {
		return err
	}
	serverConn, server, err := a.connect((leader + 1) % len(b.c.Nodes))
	if err != nil {
		return err
	}
	defer serverConn.Close()
	if err := answerCalls(server); err != nil {
		return err
	}
	callerConn, caller, err := a.connect(leader)
	if err != nil {
		return err
	}
	defer callerConn.Close()
	answers, err := caller.Consume(directReplyTo, "", true, false, false, false, nil)
	if err != nil {
		return err
	}
	rec, pool, body := newRecorder(), b.bodies.pool(size), make([]byte, size)
	return b.repeat(r, rec, func() error {
		pool.next(body)
		start, id := now(), fmt.Sprint(rec.count.Load())
		request := amqp.Publishing{DeliveryMode: amqp.Persistent, ReplyTo: directReplyTo, CorrelationId: id, Body: body}
		if err := caller.Publish("", queue, false, false, request); err != nil {
			return err
		}
		select {
		case d := <-answers:
			if d.CorrelationId != id {
				return fmt.Errorf("call %s got the answer to %q", id, d.CorrelationId)
			}
			rec.add(start)
			return nil
		case <-time.After(answerTimeout):
			return fmt.Errorf("call %s got no answer", id)
		}
	})
}

// answerCalls answers each request in the queue with its own body, until the channel closes.
func answerCalls(server *amqp.Channel) error {
	if err := server.Qos(1, 0, false); err != nil {
		return err
	}
	requests, err := server.Consume(queue, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	go func() {
		for d := range requests { // after an error the caller gets no answer, and reports that
			_ = server.Publish("", d.ReplyTo, false, false, amqp.Publishing{CorrelationId: d.CorrelationId, Body: d.Body})
			_ = d.Ack(false)
		}
	}()
	return nil
}

// broadcast is scenario i: a message goes to n subscribers, and the next follows when all have it.
// It begins at least pause after the last one began. The row counts deliveries.
func (b *bench) broadcast(r *Row, a *amqpBroker, size, n int, pause time.Duration) error {
	r.Size, r.Producers, r.Consumers, r.Window = size, 1, n, 1
	rec, arrived := newRecorder(), make(chan struct{}, n)
	stop, err := b.subscribers(a, n, func(body []byte) {
		_, sent := stamped(body)
		rec.add(sent)
		arrived <- struct{}{}
	})
	defer stop()
	if err != nil {
		return err
	}
	conn, ch, err := a.connect(0)
	if err != nil {
		return err
	}
	defer conn.Close()
	pool, body := b.bodies.pool(size), make([]byte, size)
	return b.repeat(r, rec, func() error {
		next := time.After(pause)
		pool.next(body)
		stamp(body, 0, now())
		if err := ch.Publish(fanout, "", false, false, amqp.Publishing{Body: body}); err != nil {
			return err
		}
		late := time.After(answerTimeout)
		for got := range n {
			select {
			case <-arrived:
			case <-late:
				return fmt.Errorf("a broadcast reached %d of %d subscribers", got, n)
			}
		}
		<-next
		return nil
	})
}

// idle is scenario j: n subscribers wait, for a whole number of heartbeat intervals.
func (b *bench) idle(r *Row, a *amqpBroker, n int) error {
	r.Consumers = n
	stop, err := b.subscribers(a, n, func([]byte) {})
	defer stop()
	if err != nil {
		return err
	}
	time.Sleep(heartbeat / 2) // RabbitMQ's processes go to sleep meanwhile
	u := b.begin()
	time.Sleep(max(heartbeat, b.length.Round(heartbeat)))
	r.spent(b.c, u)
	for _, node := range b.c.Nodes {
		r.RSS = append(r.RSS, rssMiB(node.PID))
	}
	return nil
}

// subscribers opens n connections, spread over the nodes. Each consumes an exclusive queue that is
// bound to the fanout exchange. Call stop also after an error.
func (b *bench) subscribers(a *amqpBroker, n int, handle func([]byte)) (stop func(), err error) {
	conns := make([]*amqp.Connection, n)
	each := func(do func(i int) error) error {
		var wg sync.WaitGroup
		errs := make([]error, dialers)
		for d := range dialers {
			wg.Go(func() {
				for i := d; i < n && errs[d] == nil; i += dialers {
					errs[d] = do(i)
				}
			})
		}
		wg.Wait()
		b.awaitQuiet()
		return errors.Join(errs...)
	}
	stop = func() {
		_ = each(func(i int) error {
			if conns[i] != nil {
				conns[i].Close()
			}
			return nil
		})
	}
	if _, err := b.Reset(queue); err != nil { // removes the last row's backlog
		return stop, err
	}
	return stop, each(func(i int) (err error) {
		var ch *amqp.Channel
		if conns[i], ch, err = a.connect(i % len(b.c.Nodes)); err != nil {
			return err
		}
		return subscribe(ch, handle)
	})
}

func subscribe(ch *amqp.Channel, handle func([]byte)) error {
	q, err := ch.QueueDeclare("", false, false, true, false, nil)
	if err != nil {
		return err
	}
	if err := ch.QueueBind(q.Name, "", fanout, false, nil); err != nil {
		return err
	}
	in, err := ch.Consume(q.Name, "", true, false, false, false, nil)
	if err != nil {
		return err
	}
	go func() {
		for d := range in {
			handle(d.Body)
		}
	}()
	return nil
}

// awaitQuiet waits until the brokers use less than half a core, for at most answerTimeout.
func (b *bench) awaitQuiet() {
	const span = 500 * time.Millisecond
	for range answerTimeout / span {
		u := b.c.usage()
		time.Sleep(span)
		if b.c.usage().broker-u.broker < span.Seconds()/2 {
			return
		}
	}
}
