package main

import (
	"context"
	"fmt"

	amqp "github.com/Azure/go-amqp"
	rmq "github.com/rabbitmq/rabbitmq-amqp-go-client/pkg/rabbitmqamqp"
)

// amqp10Broker publishes and consumes with RabbitMQ's client for AMQP 1.0. Its queue is that of amqpBroker.
type amqp10Broker struct{ queues *amqpBroker }

func newAMQP10(c *Cluster) amqp10Broker { return amqp10Broker{&amqpBroker{c: c, quorum: true}} }

func (b amqp10Broker) Version() string                 { return b.queues.Version() }
func (b amqp10Broker) Reset(queue string) (int, error) { return b.queues.Reset(queue) }
func (b amqp10Broker) rows() []string                  { return rowsOf([]string{"work"}, smallSize, largeSize) }

func (b amqp10Broker) using(use string) Broker {
	if use != "work" {
		return nil
	}
	return b
}

func (b amqp10Broker) connect(node int) (conn *rmq.AmqpConnection, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
	defer cancel()
	err = enterZone(b.queues.c.Nodes[node].Addr, func() error { // the client takes no dialer
		conn, err = rmq.Dial(ctx, b.queues.url(node), &rmq.AmqpConnOptions{RecoveryConfiguration: &rmq.RecoveryConfiguration{}})
		return err
	})
	return conn, err
}

func closeAMQP10(conn *rmq.AmqpConnection) {
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
	defer cancel()
	_ = conn.Close(ctx) // the row is over
}

type amqp10Producer struct {
	conn      *rmq.AmqpConnection
	publisher *rmq.Publisher
}

func (b amqp10Broker) Producer(queue string, node int) (Producer, error) {
	conn, err := b.connect(node)
	if err != nil {
		return nil, err
	}
	publisher, err := conn.NewPublisher(context.Background(), &rmq.QueueAddress{Queue: queue}, nil)
	return amqp10Producer{conn, publisher}, err
}

func (p amqp10Producer) Close() { closeAMQP10(p.conn) }

// Publish needs a goroutine for each message in flight, because the client's own call waits for the outcome.
func (p amqp10Producer) Publish(body []byte) (Confirm, error) {
	done := make(chan error, 1)
	go func() {
		result, err := p.publisher.Publish(context.Background(), amqp.NewMessage(body))
		if err == nil {
			if _, accepted := result.Outcome.(*rmq.StateAccepted); !accepted {
				err = fmt.Errorf("the outcome is %v", result.Outcome)
			}
		}
		done <- err
	}()
	return confirmBy(done), nil
}

func (b amqp10Broker) Consumer(queue string, node, prefetch int, handle func([]byte)) (func(), error) {
	conn, err := b.connect(node)
	if err != nil {
		return nil, err
	}
	ctx := context.Background()
	consumer, err := conn.NewConsumer(ctx, queue, &rmq.ConsumerOptions{InitialCredits: int32(prefetch)})
	if err != nil {
		return nil, err
	}
	go func() {
		for {
			d, err := consumer.Receive(ctx)
			if err != nil {
				return
			}
			handle(d.Message().GetData())
			_ = d.Accept(ctx) // the link is closed, which ends the loop
		}
	}()
	return func() { closeAMQP10(conn) }, nil
}
