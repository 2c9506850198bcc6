package workload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// AMQP10Work is a work queue of AMQP 1.0 programs, with outcomes in both directions.
//
// In a cluster that is too old for them, publishers use AMQP 0-9-1 until it is upgraded. The workers then begin
// with that backlog.
type AMQP10Work struct{ *crew }

const amqp10Jobs = "amqp10-work-jobs"

func (w *AMQP10Work) Name() string { return "amqp10-work" }

func (w *AMQP10Work) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	return declareAMQP(ctx, w.crew, []string{amqp10Jobs}, func(ch *amqp.Channel) error { return declareQueue(ch, amqp10Jobs, nil) })
}

func (w *AMQP10Work) Run(ctx context.Context, _ *Env) error {
	for i := range amqpPlaces {
		w.consuming.Go(func() {
			reconnect(w.over, func() {
				if c, err := dialAMQP10(w.over, w.crew, i, amqp10Jobs); err == nil {
					c.consume(w.over)
				}
			})
		})
	}
	if err := w.awaitUpgrade(ctx); err != nil {
		return errors.Join(err, w.err())
	}
	for i := range amqpPlaces {
		r := w.fork()
		w.producing.Go(func() {
			reconnect(ctx, func() {
				if c, err := dialAMQP10(ctx, w.crew, i, ""); err == nil {
					c.publish(ctx, r, w.Rate/amqpPlaces, amqp10Jobs)
				}
			})
		})
	}
	w.producing.Wait()
	return w.err()
}

// awaitUpgrade publishes through AMQP 0-9-1 until a node serves AMQP 1.0. It returns an error if ctx ends first.
func (w *AMQP10Work) awaitUpgrade(ctx context.Context) error {
	err := w.offerHeader(ctx, 0)
	if err == nil {
		return nil
	}
	old, upgraded := context.WithCancel(ctx)
	var asking sync.WaitGroup
	asking.Go(func() {
		defer upgraded()
		for i := 1; err != nil && sleep(ctx, rejoin); i++ {
			err = w.offerHeader(ctx, i)
		}
	})
	_ = publishAMQP(old, w.crew, "", func(history.Key) string { return amqp10Jobs }) // the crew keeps its errors
	asking.Wait()
	if err != nil {
		return fmt.Errorf("no node has served AMQP 1.0: %w", err)
	}
	return nil
}

// offerHeader returns nil if the i-th node answers the protocol header of AMQP 1.0 with the same.
func (w *AMQP10Work) offerHeader(ctx context.Context, i int) error {
	c := amqpSocket{w: w.crew}
	return c.attempt(ctx, i, func(context.Context) error {
		defer c.cut()
		if _, err := io.WriteString(c.link, amqp10.ProtocolSASL); err != nil {
			return err
		}
		answer := make([]byte, len(amqp10.ProtocolSASL))
		if _, err := io.ReadFull(c.link, answer); err != nil || string(answer) == amqp10.ProtocolSASL {
			return err
		}
		return fmt.Errorf("%s has answered with the header %q", c.link.Node, answer)
	})
}

func (w *AMQP10Work) Drain(ctx context.Context, _ *Env) error { return w.drain(ctx, amqp10Jobs) }

func (w *AMQP10Work) Checkers(scale float64) []check.Checker {
	queues := func(history.Key) []string { return []string{amqp10Jobs} }
	return []check.Checker{check.AMQP{Workload: w.Name(), Queues: queues, Floors: amqpFloors(scale)}}
}
