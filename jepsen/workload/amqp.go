package workload

import (
	"context"
	"errors"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// amqpPlaces is the number of nodes with AMQP clients. Each client stays with its node, and connects again
// when that is back. So whichever node leads, some clients lose their node with it and others survive it.
const amqpPlaces = 3

// UsesAMQP reports whether a workload needs Env.DialAMQP, and so a disk shard.
func UsesAMQP(w Workload) bool {
	switch w.(type) {
	case *AMQPWork, *AMQPExchanges, *AMQP10Work:
		return true
	}
	return false
}

// WithoutLiveness returns the names of the workloads whose operations may fail although a majority serves:
// one breaks its own connections, and those of AMQP, SQS and SNS also use a node that is cut off.
func WithoutLiveness() []string {
	return []string{new(Dedup).Name(), new(AMQPWork).Name(), new(AMQPExchanges).Name(), new(AMQP10Work).Name(), new(SQS).Name(), new(SNS).Name()}
}

// declareAMQP gives names to the shard of a workload, and lets declare create them.
func declareAMQP(ctx context.Context, w *crew, names []string, declare func(*amqp.Channel) error) error {
	if w.Assign != nil {
		if err := w.Assign(ctx, names...); err != nil {
			return err
		}
	}
	c, err := dialAMQP(ctx, w, 0, "")
	if err != nil {
		return err
	}
	defer c.cutAfter(ctx)()
	err = declare(c.ch)
	c.end(err)
	return err
}

func declareQueue(ch *amqp.Channel, name string, arguments amqp.Table) error {
	_, err := ch.QueueDeclare(name, true, false, false, false, arguments)
	return err
}

// reconnect runs one connection after the other, until ctx ends.
func reconnect(ctx context.Context, connection func()) {
	for more := true; more; more = sleep(ctx, rejoin) {
		connection()
	}
}

// consumeAMQP starts a consumer of a queue at each place. They work until the workload is drained.
func consumeAMQP(w *crew, queue string, handle amqpHandler) {
	for i := range amqpPlaces {
		w.consuming.Go(func() {
			reconnect(w.over, func() {
				if c, err := dialAMQP(w.over, w, i, queue); err == nil {
					c.consume(w.over, handle)
				}
			})
		})
	}
}

// publishAMQP runs a publisher at each place until ctx ends.
func publishAMQP(ctx context.Context, w *crew, exchange string, route func(history.Key) string) error {
	for i := range amqpPlaces {
		r := w.fork()
		w.producing.Go(func() {
			reconnect(ctx, func() {
				if c, err := dialAMQP(ctx, w, i, ""); err == nil {
					c.publish(ctx, r, w.Rate/amqpPlaces, exchange, route)
				}
			})
		})
	}
	w.producing.Wait()
	return w.err()
}

// isReturned reports whether a worker gives a delivery back.
func isReturned(key history.Key, redelivered bool) bool { return key.Seq%13 == 0 && !redelivered }

// ackMost requeues some messages once, and acks all others.
func ackMost(key history.Key, d *amqp.Delivery) history.Kind {
	if isReturned(key, d.Redelivered) {
		return history.Nack
	}
	return history.Ack
}

func amqpFloors(scale float64) check.AMQPFloors {
	return check.AMQPFloors{Confirmed: floor(3000, scale), Healed: floor(200, scale), Survivors: min(1, floor(3000, scale))}
}

// AMQPWork is a work queue of AMQP programs, with confirms and acks.
type AMQPWork struct{ *crew }

const amqpJobs = "amqp-work-jobs"

func (w *AMQPWork) Name() string { return "amqp-work" }

func (w *AMQPWork) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	return declareAMQP(ctx, w.crew, []string{amqpJobs}, func(ch *amqp.Channel) error { return declareQueue(ch, amqpJobs, nil) })
}

func (w *AMQPWork) Run(ctx context.Context, _ *Env) error {
	consumeAMQP(w.crew, amqpJobs, ackMost)
	return publishAMQP(ctx, w.crew, "", func(history.Key) string { return amqpJobs })
}

func (w *AMQPWork) Drain(ctx context.Context, _ *Env) error { return w.drain(ctx, amqpJobs) }

func (w *AMQPWork) Checkers(scale float64) []check.Checker {
	queues := func(history.Key) []string { return []string{amqpJobs} }
	return []check.Checker{check.AMQP{Workload: w.Name(), Queues: queues, Floors: amqpFloors(scale)}}
}

// AMQPExchanges publishes to a topic exchange. One queue gets all messages, over two bindings. Another
// gets those with even numbers, through a second exchange. The consumers of the first queue reject every
// fifth message, which goes through a dead-letter exchange to a third queue.
type AMQPExchanges struct{ *crew }

const (
	amqpTopic  = "amqp-exchanges-topic"
	amqpFanout = "amqp-exchanges-fanout"
	amqpDLX    = "amqp-exchanges-dlx"

	amqpAll  = "amqp-exchanges-all"
	amqpEven = "amqp-exchanges-even"
	amqpDead = "amqp-exchanges-dead"
)

func isEven(k history.Key) bool     { return k.Seq%2 == 0 }
func isRejected(k history.Key) bool { return k.Seq%5 == 0 }

func routingKey(k history.Key) string {
	if isEven(k) {
		return "job.even"
	}
	return "job.odd"
}

func (w *AMQPExchanges) Name() string { return "amqp-exchanges" }

func (w *AMQPExchanges) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	return declareAMQP(ctx, w.crew, []string{amqpTopic, amqpFanout, amqpDLX, amqpAll, amqpEven, amqpDead}, func(ch *amqp.Channel) error {
		return errors.Join(
			ch.ExchangeDeclare(amqpTopic, amqp.ExchangeTopic, true, false, false, false, nil),
			ch.ExchangeDeclare(amqpFanout, amqp.ExchangeFanout, true, false, true, false, nil),
			ch.ExchangeDeclare(amqpDLX, amqp.ExchangeDirect, true, false, false, false, nil),
			declareQueue(ch, amqpAll, amqp.Table{"x-dead-letter-exchange": amqpDLX, "x-dead-letter-routing-key": "failed"}),
			declareQueue(ch, amqpEven, nil),
			declareQueue(ch, amqpDead, nil),
			ch.QueueBind(amqpAll, "#", amqpTopic, false, nil),
			ch.QueueBind(amqpAll, "job.*", amqpTopic, false, nil),
			ch.ExchangeBind(amqpFanout, "*.even", amqpTopic, false, nil),
			ch.QueueBind(amqpEven, "", amqpFanout, false, nil),
			ch.QueueBind(amqpDead, "failed", amqpDLX, false, nil),
		)
	})
}

func (w *AMQPExchanges) Run(ctx context.Context, _ *Env) error {
	consumeAMQP(w.crew, amqpAll, func(key history.Key, d *amqp.Delivery) history.Kind {
		if isRejected(key) {
			return history.Reject
		}
		return ackMost(key, d)
	})
	consumeAMQP(w.crew, amqpEven, ackMost)
	consumeAMQP(w.crew, amqpDead, w.handleDead)
	return publishAMQP(ctx, w.crew, amqpTopic, routingKey)
}

// handleDead checks that a dead letter says that it was rejected once.
func (w *AMQPExchanges) handleDead(key history.Key, d *amqp.Delivery) history.Kind {
	var death amqp.Table
	if all, _ := d.Headers["x-death"].([]any); len(all) == 1 {
		death, _ = all[0].(amqp.Table)
	}
	if death["queue"] != amqpAll || death["reason"] != "rejected" || death["count"] != int64(1) {
		w.fail(fmt.Errorf("dead letter %s has the x-death %v", key, d.Headers["x-death"]))
	}
	return history.Ack
}

func (w *AMQPExchanges) Drain(ctx context.Context, _ *Env) error {
	return w.drain(ctx, amqpAll, amqpAll+".dlq", amqpEven, amqpDead)
}

func (w *AMQPExchanges) Checkers(scale float64) []check.Checker {
	floors := amqpFloors(scale)
	floors.DeadLetters = floor(400, scale)
	return []check.Checker{check.AMQP{Workload: w.Name(), Dead: amqpDead, Floors: floors, Queues: func(k history.Key) []string {
		queues := []string{amqpAll}
		if isEven(k) {
			queues = append(queues, amqpEven)
		}
		if isRejected(k) {
			queues = append(queues, amqpDead)
		}
		return queues
	}}}
}
