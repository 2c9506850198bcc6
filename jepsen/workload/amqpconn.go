package workload

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// amqpConn is a connection of AMQP 0-9-1 with one channel.
type amqpConn struct {
	amqpSocket
	conn   *amqp.Connection
	ch     *amqp.Channel
	closed chan *amqp.Error // why the channel or the connection was closed
}

// dialAMQP connects to the i-th node, and tries until ctx ends. queue is that of the consumer, or "".
func dialAMQP(ctx context.Context, w *crew, i int, queue string) (*amqpConn, error) {
	c := new(amqpConn)
	return c, c.dial(ctx, w, i, queue, c.open)
}

func (c *amqpConn) open(context.Context) (err error) {
	c.conn, err = amqp.Open(c.link, amqp.Config{
		SASL:  []amqp.Authentication{&amqp.PlainAuth{Username: c.link.User, Password: c.link.Password}},
		Vhost: "/", Locale: "en_US", Heartbeat: amqpHeartbeat,
	})
	if err == nil {
		c.ch, err = c.conn.Channel()
	}
	if err == nil {
		c.closed = c.ch.NotifyClose(make(chan *amqp.Error, 1))
	}
	return err
}

// end closes the connection, and records why. failure is the error of its last call, or nil. A fault
// excuses only a broken socket and the code 320.
func (c *amqpConn) end(failure error) {
	if failure == nil {
		failure = c.conn.Close()
	}
	c.cut()
	if why := <-c.closed; why != nil {
		failure = why
		if why.Server && why.Code != amqp.ConnectionForced {
			c.w.fail(why)
		}
	}
	c.recordEnd(failure)
}

// publish publishes about rate messages a second with confirms, until ctx ends or the connection fails.
// It returns when each one has its outcome. route gives the routing key of a message.
func (c *amqpConn) publish(ctx context.Context, r *rand.Rand, rate float64, exchange string, route func(history.Key) string) {
	defer c.cutAfter(ctx)()
	if err := c.ch.Confirm(false); err != nil {
		c.end(err)
		return
	}
	unconfirmed, answered := make(chan int, amqpWindow), make(chan error, 1)
	confirms := c.ch.NotifyPublish(make(chan amqp.Confirmation, 2*amqpWindow))
	go func() { answered <- c.recordConfirms(unconfirmed, confirms) }()
	err := c.pace(ctx, r, rate, func(key history.Key, body []byte) error {
		o := c.op(history.Publish, key)
		o.Queue = cmp.Or(exchange, route(key))
		unconfirmed <- c.w.Recorder.Invoke(o)
		m := amqp.Publishing{Body: body, DeliveryMode: amqp.Persistent, MessageId: key.String()}
		return c.ch.PublishWithContext(context.Background(), exchange, route(key), false, false, m)
	})
	close(unconfirmed)
	c.end(errors.Join(err, <-answered))
}

// recordConfirms completes the publishes at the places that it gets. It returns an error if the channel
// was closed before the last confirm.
func (c *amqpConn) recordConfirms(places <-chan int, confirms <-chan amqp.Confirmation) (err error) {
	for place := range places {
		switch confirm, open := <-confirms; {
		case !open:
			err = amqp.ErrClosed
			c.w.Recorder.Complete(place, history.Unknown, func(o *history.Op) { o.Error = err.Error() })
		case confirm.Ack:
			c.w.Recorder.Complete(place, history.OK, nil)
		default:
			c.w.Recorder.Complete(place, history.Fail, func(o *history.Op) { o.Code = "nack" })
		}
	}
	return err
}

// amqpHandler decides how a delivery is settled: history.Ack, Nack or Reject.
type amqpHandler func(key history.Key, d *amqp.Delivery) history.Kind

// consume consumes the connection's queue until ctx ends or the connection fails.
func (c *amqpConn) consume(ctx context.Context, handle amqpHandler) {
	defer c.cutAfter(ctx)()
	err := c.ch.Qos(amqpPrefetch, 0, false)
	var deliveries <-chan amqp.Delivery
	if err == nil {
		deliveries, err = c.ch.Consume(c.base.Queue, "", false, false, false, false, nil)
	}
	acks, syncs := time.NewTicker(amqpAckEvery), time.NewTicker(amqpSyncEvery)
	defer acks.Stop()
	defer syncs.Stop()
	var leased amqpAcks
	for err == nil {
		select {
		case d, open := <-deliveries:
			if err = amqp.ErrClosed; open {
				err = c.receive(&d, handle, &leased)
			}
		case <-acks.C:
			err = c.ack(&leased)
		case <-syncs.C:
			err = c.sync()
		case <-ctx.Done():
			c.end(errors.Join(c.ack(&leased), c.sync()))
			return
		}
	}
	c.end(err)
}

// amqpAcks are the deliveries that wait for one ack with "multiple".
type amqpAcks struct {
	keys []history.Key
	tag  uint64
}

func (c *amqpConn) receive(d *amqp.Delivery, handle amqpHandler, leased *amqpAcks) error {
	key, ok := c.recordDelivery(d.MessageId, d.Body, d.Redelivered)
	if !ok {
		return d.Ack(false)
	}
	kind := handle(key, d)
	if kind != history.Ack {
		c.w.Recorder.Event(c.op(kind, key))
		return d.Nack(false, kind == history.Nack)
	}
	if leased.keys, leased.tag = append(leased.keys, key), d.DeliveryTag; len(leased.keys) < amqpPrefetch/2 {
		return nil
	}
	return c.ack(leased)
}

func (c *amqpConn) ack(leased *amqpAcks) error {
	if len(leased.keys) == 0 {
		return nil
	}
	for _, key := range leased.keys {
		c.w.Recorder.Event(c.op(history.Ack, key))
	}
	leased.keys = leased.keys[:0]
	return c.ch.Ack(leased.tag, true)
}

// sync calls a method with an answer, which the node sends only when the earlier settles are stored.
func (c *amqpConn) sync() error {
	return c.recordSync(func() error {
		_, err := c.ch.QueueDeclarePassive(c.base.Queue, true, false, false, false, nil)
		return err
	})
}
