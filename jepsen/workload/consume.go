package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// consuming has the options of a consumer.
type consuming struct {
	Queue       string
	Prefetch    int
	Concurrency int           // 0: as many as are prefetched
	Lease       time.Duration // 0: the queue's, which the history then lacks
	NoAck       bool
	NoExtend    bool

	// note, unless it is nil, adds to the record of a delivery what only its workload needs.
	note func(*history.Op, *client.Delivery)
}

func (k consuming) options(report func(error)) []client.ConsumeOption {
	opts := []client.ConsumeOption{
		client.WithPrefetch(k.Prefetch), client.WithLease(k.Lease), client.WithAutoExtend(!k.NoExtend),
		client.WithErrorFunc(report),
	}
	if k.Concurrency == 0 {
		k.Concurrency = k.Prefetch
	}
	if k.NoAck {
		opts = append(opts, client.WithoutAcks())
	}
	return append(opts, client.WithConcurrency(k.Concurrency))
}

// errWrong means that a consumer got other bytes than a client published. No fault
// excuses it.
var errWrong = errors.New("wrong bytes delivered")

// Consumer is a consumer and its number in the history.
type Consumer struct {
	*client.Consumer
	c  *Client
	id uint32
}

// Stop ends the consumer in order: prefetched messages go back, and other consumers
// get them after the event.
func (k *Consumer) Stop(ctx context.Context) error {
	o := k.c.op(history.Gone, "")
	o.Consumer = k.id
	k.c.env.Recorder.Event(o)
	return k.Consumer.Stop(ctx)
}

// Consume calls handle for the messages of a queue; handle settles them. It calls
// fail for messages that differ from the published ones.
func (c *Client) Consume(ctx context.Context, k consuming, fail func(error), handle func(*Delivery)) (*Consumer, error) {
	id := c.env.Recorder.Consumer()
	report := func(err error) {
		if errors.Is(err, client.ErrMalformed) {
			fail(fmt.Errorf("client %d: %w", c.id, err))
		}
	}
	consumer, err := c.conn.Consume(ctx, k.Queue, func(ctx context.Context, d *client.Delivery) error {
		key, err := history.ParseKey(d.Body)
		if err == nil && !bytes.Equal(d.Body, key.Body(len(d.Body))) {
			err = errWrong
		}
		if err != nil {
			err = fmt.Errorf("client %d, queue %s, message %s: %w", c.id, k.Queue, d.ID, err)
			fail(err)
			return client.Permanent(err)
		}
		handle(c.delivered(ctx, d, k, id, key))
		return nil
	}, k.options(report)...)
	return &Consumer{consumer, c, id}, err
}

// delivered records a delivery.
func (c *Client) delivered(ctx context.Context, d *client.Delivery, k consuming, consumer uint32, key history.Key) *Delivery {
	o := c.op(history.Deliver, k.Queue)
	o.Key, o.ID, o.Consumer, o.Token = key, positionOf(d.ID), consumer, d.Token
	o.Attempt, o.Failures, o.Redelivered = d.Attempt, d.Failures, d.Redelivered
	if d.Death != nil {
		o.Dead = d.Death.Reason
	}
	o.Value = uint64(k.Lease.Milliseconds())
	if k.note != nil {
		k.note(&o, d)
	}
	c.env.Recorder.Event(o)
	return &Delivery{Key: key, Token: d.Token, c: c, d: d, base: o, ctx: ctx}
}

// Delivery is a message at a consumer. It records its settles. It is for one
// goroutine, until Ack.
type Delivery struct {
	Key   history.Key
	Token uint64

	c    *Client
	d    *client.Delivery
	base history.Op // the fields that its settles have in common with it
	ctx  context.Context
	lost bool

	wait time.Duration // the delay of a nack; 0: that of the queue's policy
}

// Hold keeps the message for a while, or until its lease is lost, and reports
// whether it was.
func (d *Delivery) Hold(while time.Duration) bool {
	sleep(d.ctx, while)
	return d.noteLost()
}

// Oversleep keeps the message for the whole time, even without a lease.
func (d *Delivery) Oversleep(ctx context.Context, while time.Duration) {
	sleep(ctx, while)
	d.noteLost()
}

// noteLost records once that the library reports the end of the lease.
func (d *Delivery) noteLost() bool {
	if cause := context.Cause(d.ctx); !d.lost && errors.Is(cause, client.ErrLeaseLost) {
		d.lost = true
		o := d.base
		o.Kind, o.Error = history.Lost, cause.Error()
		d.c.env.Recorder.Event(o)
	}
	return d.lost
}

// Ack settles the message without waiting for the answer.
func (d *Delivery) Ack() { d.AckThen(nil) }

// AckThen is Ack, and calls done with the outcome. done must not block.
func (d *Delivery) AckThen(done func(error)) {
	place, key := d.invoke(history.Ack)
	d.c.open.Begin()
	d.d.AckAsync(func(err error) {
		defer d.c.open.End()
		d.settled(place, key, err)
		if done != nil {
			done(err)
		}
	})
}

// Nack gives the message back and waits for the answer.
func (d *Delivery) Nack(ctx context.Context, reason client.Reason) error {
	opts := []client.NackOption{client.WithReason(reason)}
	if d.wait > 0 {
		opts = append(opts, client.WithDelay(d.wait))
	}
	return d.settle(history.Nack, func() error { return d.d.Nack(ctx, opts...) })
}

// NackWithDelay is Nack with the reason "message" and a delay.
func (d *Delivery) NackWithDelay(ctx context.Context, wait time.Duration) error {
	d.wait = wait
	return d.Nack(ctx, client.ReasonMessage)
}

// Reject dead-letters the message and waits for the answer.
func (d *Delivery) Reject(ctx context.Context) error {
	return d.settle(history.Reject, func() error { return d.d.Reject(ctx, "rejected on purpose") })
}

// settle repeats the request as a new operation while it times out and the message
// is still leased. When it stops, the library repeats the request after the handler
// has returned: an operation whose outcome no caller gets.
func (d *Delivery) settle(kind history.Kind, ask func() error) error {
	for {
		place, key := d.invoke(kind)
		err := ask()
		d.settled(place, key, err)
		switch {
		case !errors.Is(err, client.ErrTimeout):
			return err
		case d.ctx.Err() != nil:
			place, key = d.invoke(kind)
			d.c.answers.forget(key)
			d.c.env.Recorder.Complete(place, history.Unknown, nil)
			return err
		}
	}
}

// Extend renews the lease and waits for the answer. Its consumer must not extend
// automatically, because the two could not be distinguished.
func (d *Delivery) Extend(ctx context.Context) error {
	place, key := d.invoke(history.Extend)
	err := d.d.Extend(ctx)
	d.settled(place, key, err)
	return err
}

func (d *Delivery) invoke(kind history.Kind) (place int, key settling) {
	o := d.base
	o.Kind = kind
	switch kind {
	case history.Extend:
	case history.Nack:
		o.Value = uint64(d.wait.Milliseconds())
	default:
		o.Value = 0
	}
	key = settling{d.Token, kind == history.Extend}
	d.c.answers.expect(key)
	return d.c.env.Recorder.Invoke(o), key
}

func (d *Delivery) settled(place int, key settling, err error) {
	answer := d.c.answers.forget(key)
	d.c.env.Recorder.Complete(place, OutcomeOf(err), func(o *history.Op) {
		refused(o, err)
		o.Number, o.Sends = answer.number, answer.sends
		if err == nil || answered(err) {
			o.At = answer.at
		}
		if o.Kind == history.Ack {
			o.Value = answer.full
		}
	})
}

// AckAndPublish acks the message and publishes its result, with the same key, in one step,
// and waits for the answer. It is recorded as the ack.
func (d *Delivery) AckAndPublish(ctx context.Context, queue string, size int) error {
	place, key := d.invoke(history.Ack)
	tx := d.c.conn.NewTx()
	tx.Ack(d.d)
	tx.Publish(queue, client.Message{Body: d.Key.Body(size)})
	_, err := tx.Commit(ctx)
	d.settled(place, key, err)
	return d.orElse(ctx, err)
}

// Reply answers a request and settles it, in one step, and waits for the answer.
func (d *Delivery) Reply(ctx context.Context, body []byte) error {
	place, key := d.invoke(check.Reply)
	err := d.d.Reply(ctx, client.Message{Body: body})
	d.settled(place, key, err)
	return d.orElse(ctx, err)
}

// orElse nacks a message that could not be settled, as the library would when the
// handler returns, so that the nack is recorded.
func (d *Delivery) orElse(ctx context.Context, err error) error {
	if err == nil || OutcomeOf(err) != history.Fail || errors.Is(err, client.ErrLeaseLost) {
		return err
	}
	return errors.Join(err, d.Nack(ctx, client.ReasonMessage))
}

// noteDeath records the history in a dead letter.
func (d *Delivery) noteDeath() {
	death := d.d.Death
	if death == nil {
		return
	}
	o := d.base
	o.Kind, o.Attempt, o.Failures, o.Value = check.Died, death.Attempts, death.Failures, uint64(death.Forgotten)
	d.c.env.Recorder.Event(o)
	for _, a := range death.History {
		o := d.base
		o.Kind, o.Token, o.Error = check.Attempted, a.Token, a.Error
		d.c.env.Recorder.Event(o)
	}
}
