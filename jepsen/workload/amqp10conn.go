package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	amqp "github.com/Azure/go-amqp"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	// amqp10FrameMax is so small that the node splits the largest messages of a workload.
	amqp10FrameMax = 4096

	managementAddress = "/management"
)

// amqp10Conn is a connection of AMQP 1.0 with one session. Its calls have no deadline: cut ends them.
type amqp10Conn struct {
	amqpSocket
	conn    *amqp.Conn
	session *amqp.Session
}

// dialAMQP10 is like dialAMQP.
func dialAMQP10(ctx context.Context, w *crew, i int, queue string) (*amqp10Conn, error) {
	c := new(amqp10Conn)
	return c, c.dial(ctx, w, i, queue, c.open)
}

// open fails the run if the node refuses the connection with an error that libraries take for final.
func (c *amqp10Conn) open(ctx context.Context) (err error) {
	c.conn, err = amqp.NewConn(ctx, c.link, &amqp.ConnOptions{
		SASLType: amqp.SASLTypePlain(c.link.User, c.link.Password), IdleTimeout: 2 * amqpHeartbeat, MaxFrameSize: amqp10FrameMax,
	})
	if err == nil {
		c.session, err = c.conn.NewSession(ctx, nil)
	}
	c.checkCondition(err)
	return err
}

// checkCondition fails the run if err has a condition from the node that no fault excuses.
func (c *amqp10Conn) checkCondition(err error) {
	if e, ok := errors.AsType[*amqp.Error](err); ok && e.Condition != amqp.ErrCondConnectionForced {
		c.w.fail(err)
	}
}

// end closes the connection, and records why. failure is the error of its last call, or nil.
func (c *amqp10Conn) end(failure error) {
	if failure == nil {
		failure = c.conn.Close()
	}
	c.cut()
	<-c.conn.Done()
	c.checkCondition(failure)
	if why, ok := errors.AsType[*amqp.Error](c.conn.Err()); ok && !errors.Is(failure, why) {
		c.checkCondition(why)
		failure = why
	}
	c.recordEnd(failure)
}

func queueAddress(queue string) string { return "/queues/" + queue }

// amqp10Publish is a publish without an outcome, with its place in the history.
type amqp10Publish struct {
	place   int
	receipt amqp.SendReceipt
}

// publish is like amqpConn.publish.
func (c *amqp10Conn) publish(ctx context.Context, r *rand.Rand, rate float64, queue string) {
	defer c.cutAfter(ctx)()
	sender, err := c.session.NewSender(context.Background(), queueAddress(queue), nil)
	if err != nil {
		c.end(err)
		return
	}
	unanswered, answered := make(chan amqp10Publish, amqpWindow), make(chan error, 1)
	go func() { answered <- c.recordOutcomes(unanswered) }()
	err = c.pace(ctx, r, rate, func(key history.Key, body []byte) error {
		o := c.op(history.Publish, key)
		o.Queue = queue
		place, m := c.w.Recorder.Invoke(o), amqp.NewMessage(body)
		m.Header, m.Properties = &amqp.MessageHeader{Durable: true}, &amqp.MessageProperties{MessageID: key.String()}
		receipt, err := sender.SendWithReceipt(context.Background(), m, nil)
		if err != nil {
			c.recordOutcome(place, nil, err)
			return err
		}
		unanswered <- amqp10Publish{place, receipt}
		return nil
	})
	close(unanswered)
	c.end(errors.Join(err, <-answered))
}

// recordOutcomes completes publishes. It returns an error if the link was closed before the last outcome.
func (c *amqp10Conn) recordOutcomes(unanswered <-chan amqp10Publish) (failure error) {
	for p := range unanswered {
		state, err := p.receipt.Wait(context.Background())
		c.recordOutcome(p.place, state, err)
		if err != nil {
			failure = err
		}
	}
	return failure
}

func (c *amqp10Conn) recordOutcome(place int, state amqp.DeliveryState, err error) {
	switch _, accepted := state.(*amqp.StateAccepted); {
	case err != nil:
		c.w.Recorder.Complete(place, history.Unknown, func(o *history.Op) { o.Error = err.Error() })
	case accepted:
		c.w.Recorder.Complete(place, history.OK, nil)
	default:
		c.w.Recorder.Complete(place, history.Fail, func(o *history.Op) { o.Code, o.Error = "nack", fmt.Sprint(state) })
	}
}

// amqp10Worker is a connection that consumes its queue.
type amqp10Worker struct {
	*amqp10Conn
	jobs, responses *amqp.Receiver
	requests        *amqp.Sender
	leased          []amqp10Job // that it will accept
}

type amqp10Job struct {
	key history.Key
	*amqp.Message
}

// consume consumes the connection's queue until ctx ends or the connection fails.
func (c *amqp10Conn) consume(ctx context.Context) {
	defer c.cutAfter(ctx)()
	w := &amqp10Worker{amqp10Conn: c}
	err := w.attach()
	for synced := time.Now(); err == nil && ctx.Err() == nil; {
		if err = w.work(ctx); err == nil && time.Since(synced) >= amqpSyncEvery {
			err, synced = w.sync(), time.Now()
		}
	}
	if err == nil {
		err = w.sync()
	}
	c.end(err)
}

func (w *amqp10Worker) attach() (err error) {
	const pair = "management-link-pair"
	ctx, settled, paired := context.Background(), amqp.SenderSettleModeSettled.Ptr(), map[string]any{"paired": true}
	w.requests, err = w.session.NewSender(ctx, managementAddress, &amqp.SenderOptions{Name: pair, SettlementMode: settled, Properties: paired})
	if err == nil {
		w.responses, err = w.session.NewReceiver(ctx, managementAddress, &amqp.ReceiverOptions{Name: pair, RequestedSenderSettleMode: settled, Properties: paired})
	}
	if err == nil {
		w.jobs, err = w.session.NewReceiver(ctx, queueAddress(w.base.Queue), &amqp.ReceiverOptions{Credit: amqpPrefetch})
	}
	return err
}

// work receives for amqpAckEvery, or until it has half of its credit, and then accepts these messages.
func (w *amqp10Worker) work(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, amqpAckEvery)
	defer cancel()
	for w.leased = w.leased[:0]; len(w.leased) < amqpPrefetch/2; {
		m, err := w.jobs.Receive(ctx, nil)
		if err != nil && errors.Is(err, ctx.Err()) {
			break
		}
		if err == nil {
			err = w.receive(m)
		}
		if err != nil {
			return err
		}
	}
	for _, job := range w.leased {
		w.w.Recorder.Event(w.op(history.Ack, job.key))
		if err := w.jobs.AcceptMessage(context.Background(), job.Message); err != nil {
			return err
		}
	}
	return nil
}

// receive returns some messages once, half of them with a failure, and keeps the others.
func (w *amqp10Worker) receive(m *amqp.Message) error {
	ctx, id := context.Background(), ""
	if m.Properties != nil {
		id, _ = m.Properties.MessageID.(string)
	}
	redelivered := m.Header == nil || !m.Header.FirstAcquirer
	key, ok := w.recordDelivery(id, m.GetData(), redelivered)
	switch {
	case !ok:
		return w.jobs.AcceptMessage(ctx, m)
	case !isReturned(key, redelivered):
		w.leased = append(w.leased, amqp10Job{key, m})
		return nil
	}
	w.w.Recorder.Event(w.op(history.Nack, key))
	if isEven(key) {
		return w.jobs.ModifyMessage(ctx, m, &amqp.ModifyMessageOptions{DeliveryFailed: true})
	}
	return w.jobs.ReleaseMessage(ctx, m)
}

// sync reads the queue through the management link, which answers only when the earlier outcomes are stored.
func (w *amqp10Worker) sync() error {
	return w.recordSync(func() error {
		ctx, address := context.Background(), queueAddress(w.base.Queue)
		request := &amqp.MessageProperties{MessageID: "sync", Subject: new("GET"), To: &address, ReplyTo: new("$me")}
		if err := w.requests.Send(ctx, &amqp.Message{Properties: request, Value: amqp.Null{}}, nil); err != nil {
			return err
		}
		m, err := w.responses.Receive(ctx, nil)
		if err == nil && (m.Properties == nil || m.Properties.Subject == nil || *m.Properties.Subject != "200") {
			err = fmt.Errorf("GET %s was refused: %v", address, m.Value)
			w.w.fail(err)
		}
		return err
	})
}
