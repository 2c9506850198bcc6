package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	amqpHeartbeat = 5 * time.Second
	amqpPatience  = 10 * time.Second // for a handshake, and for the last answers of a connection
	amqpWindow    = 2048             // unconfirmed publishes of a connection
	amqpPrefetch  = 256
	amqpAckEvery  = 100 * time.Millisecond // so a fault finds consumers with unacked messages
	amqpSyncEvery = 500 * time.Millisecond
)

// AMQPLink is a network connection to a node's port for AMQP, and the login for it.
type AMQPLink struct {
	net.Conn
	Node           string
	User, Password string
}

// amqpConn is an AMQP connection with one channel. It records its operations as package check describes
// them. One goroutine uses it.
type amqpConn struct {
	w      *crew
	base   history.Op
	link   AMQPLink
	conn   *amqp.Connection
	ch     *amqp.Channel
	closed chan *amqp.Error // why the channel or the connection was closed
}

// dialAMQP connects to the i-th node, and tries until ctx ends. queue is that of the consumer, or "".
func dialAMQP(ctx context.Context, w *crew, i int, queue string) (*amqpConn, error) {
	for {
		c := &amqpConn{w: w, base: history.Op{Client: w.Recorder.Client(), Workload: w.name, Queue: queue}}
		err := c.open(ctx, i)
		if err == nil {
			o := c.op(check.Connect, history.Key{})
			o.Node = c.link.Node
			w.Recorder.Event(o)
			return c, nil
		}
		if !sleep(ctx, dialPause) {
			return nil, err
		}
	}
}

func (c *amqpConn) open(ctx context.Context, i int) (err error) {
	ctx, cancel := context.WithTimeout(ctx, amqpPatience)
	defer cancel()
	if c.link, err = c.w.DialAMQP(ctx, i); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, c.cut)
	c.conn, err = amqp.Open(c.link, amqp.Config{
		SASL:  []amqp.Authentication{&amqp.PlainAuth{Username: c.link.User, Password: c.link.Password}},
		Vhost: "/", Locale: "en_US", Heartbeat: amqpHeartbeat,
	})
	if err == nil {
		c.ch, err = c.conn.Channel()
	}
	if !stop() || err != nil {
		c.cut()
		return errors.Join(err, ctx.Err())
	}
	c.closed = c.ch.NotifyClose(make(chan *amqp.Error, 1))
	return nil
}

// cut closes the socket, which ends every call that waits.
func (c *amqpConn) cut() {
	_ = c.link.Close() // it may be closed already
}

// cutAfter cuts the connection if it is still in use some time after ctx has ended. Call the result when
// it no longer is.
func (c *amqpConn) cutAfter(ctx context.Context) (done func()) {
	inUse, done := context.WithCancel(context.Background())
	go func() {
		select {
		case <-ctx.Done():
			if sleep(inUse, amqpPatience) {
				c.cut()
			}
		case <-inUse.Done():
		}
	}()
	return done
}

func (c *amqpConn) op(kind history.Kind, key history.Key) history.Op {
	o := c.base
	o.Kind, o.Key = kind, key
	return o
}

// end closes the connection, and records why. failure is the error of its last call, or nil. A fault
// excuses only a broken socket and the code 320.
func (c *amqpConn) end(failure error) {
	if failure == nil {
		failure = c.conn.Close()
	}
	c.cut()
	o := c.op(history.Gone, history.Key{})
	if why := <-c.closed; why != nil {
		failure = why
		if why.Server && why.Code != amqp.ConnectionForced {
			c.w.fail(why)
		}
	}
	if failure != nil {
		if o.Error = failure.Error(); strings.Contains(o.Error, "no leader") {
			o.Code = "no_leader"
		}
	}
	c.w.Recorder.Event(o)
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
	var err error
	for key := (history.Key{Producer: c.w.Recorder.Producer()}); err == nil && ctx.Err() == nil; {
		n := 1 + r.IntN(max(1, int(rate/10)))
		for i := 0; i < n && err == nil; i++ {
			key.Seq++
			o := c.op(history.Publish, key)
			o.Queue = exchange
			if exchange == "" {
				o.Queue = route(key)
			}
			unconfirmed <- c.w.Recorder.Invoke(o)
			m := amqp.Publishing{Body: key.Body(bodySize(r)), DeliveryMode: amqp.Persistent, MessageId: key.String()}
			err = c.ch.PublishWithContext(context.Background(), exchange, route(key), false, false, m)
		}
		if err != nil {
			c.cut() // so that no confirm is awaited
			break
		}
		sleep(ctx, time.Duration(float64(n)/rate*(0.5+r.Float64())*float64(time.Second)))
	}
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
	key, err := history.ParseKey(d.Body)
	if err != nil || !bytes.Equal(d.Body, key.Body(len(d.Body))) || d.MessageId != key.String() {
		c.w.fail(fmt.Errorf("message %q of %s: %w", d.MessageId, c.base.Queue, errWrong))
		return d.Ack(false)
	}
	o := c.op(history.Deliver, key)
	o.Redelivered = d.Redelivered
	c.w.Recorder.Event(o)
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
	place := c.w.Recorder.Invoke(c.op(check.Sync, history.Key{}))
	_, err := c.ch.QueueDeclarePassive(c.base.Queue, true, false, false, false, nil)
	c.w.Recorder.Complete(place, OutcomeOf(err), func(o *history.Op) { refused(o, err) })
	return err
}
