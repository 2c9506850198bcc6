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

// amqpSocket is the part of a connection that AMQP 0-9-1 and 1.0 share. It records its operations as package
// check describes them. One goroutine uses it.
type amqpSocket struct {
	w    *crew
	base history.Op
	link AMQPLink
}

// dial connects to the i-th node and calls handshake, until that succeeds or ctx ends. queue is that of the
// consumer, or "".
func (c *amqpSocket) dial(ctx context.Context, w *crew, i int, queue string, handshake func(context.Context) error) error {
	c.w, c.base = w, history.Op{Client: w.Recorder.Client(), Workload: w.name, Queue: queue}
	for {
		err := c.attempt(ctx, i, handshake)
		if err == nil {
			o := c.op(check.Connect, history.Key{})
			o.Node = c.link.Node
			w.Recorder.Event(o)
			return nil
		}
		if !sleep(ctx, dialPause) {
			return err
		}
	}
}

func (c *amqpSocket) attempt(ctx context.Context, i int, handshake func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, amqpPatience)
	defer cancel()
	link, err := c.w.DialAMQP(ctx, i)
	if err != nil {
		return err
	}
	c.link = link
	stop := context.AfterFunc(ctx, func() { _ = link.Close() }) // c.link may be the next one by then
	if err = handshake(ctx); !stop() || err != nil {
		c.cut()
		return errors.Join(err, ctx.Err())
	}
	return nil
}

// cut closes the socket, which ends every call that waits.
func (c *amqpSocket) cut() {
	_ = c.link.Close() // it may be closed already
}

// cutAfter cuts the connection if it is still in use some time after ctx has ended. Call the result when
// it no longer is.
func (c *amqpSocket) cutAfter(ctx context.Context) (done func()) {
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

func (c *amqpSocket) op(kind history.Kind, key history.Key) history.Op {
	o := c.base
	o.Kind, o.Key = kind, key
	return o
}

// recordEnd records that the connection has ended. failure is nil if the workload has closed it.
func (c *amqpSocket) recordEnd(failure error) {
	o := c.op(history.Gone, history.Key{})
	if failure != nil {
		if o.Error = failure.Error(); strings.Contains(o.Error, "no leader") {
			o.Code = "no_leader"
		}
	}
	c.w.Recorder.Event(o)
}

// pace calls send about rate times a second, until ctx ends or send fails.
func (c *amqpSocket) pace(ctx context.Context, r *rand.Rand, rate float64, send func(key history.Key, body []byte) error) error {
	for key := (history.Key{Producer: c.w.Recorder.Producer()}); ctx.Err() == nil; {
		n := 1 + r.IntN(max(1, int(rate/10)))
		for range n {
			key.Seq++
			if err := send(key, key.Body(bodySize(r))); err != nil {
				c.cut() // so that no confirm is awaited
				return err
			}
		}
		sleep(ctx, time.Duration(float64(n)/rate*(0.5+r.Float64())*float64(time.Second)))
	}
	return nil
}

// recordDelivery returns the key of a message. It fails the run, and returns false, if no publisher has sent this.
func (c *amqpSocket) recordDelivery(id string, body []byte, redelivered bool) (key history.Key, ok bool) {
	key, err := history.ParseKey(body)
	if err != nil || !bytes.Equal(body, key.Body(len(body))) || id != key.String() {
		c.w.fail(fmt.Errorf("message %q of %s: %w", id, c.base.Queue, errWrong))
		return key, false
	}
	o := c.op(history.Deliver, key)
	o.Redelivered = redelivered
	c.w.Recorder.Event(o)
	return key, true
}

// recordSync records a call that the node answers only when the earlier settles are stored.
func (c *amqpSocket) recordSync(call func() error) error {
	place := c.w.Recorder.Invoke(c.op(check.Sync, history.Key{}))
	err := call()
	c.w.Recorder.Complete(place, OutcomeOf(err), func(o *history.Op) { refused(o, err) })
	return err
}
