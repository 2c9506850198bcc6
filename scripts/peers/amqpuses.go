package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"
)

// An amqpUse is how a row of scenario t differs from a work queue. All its queues are quorum queues.
type amqpUse struct {
	arguments amqp.Table // of the queue
	exchange  string     // that the queue is bound to
	binding   amqp.Table
	prepare   func(m *amqp.Publishing, n int) // changes the nth message of a producer
	transacts bool                            // each publish is a transaction
	gets      bool                            // workers poll
	retries   bool                            // workers put each message back once
	rejects   bool                            // workers reject each message, and get it from a dead-letter queue
}

const deadLetters = "bench-dead"

var amqpFeatures = map[string]amqpUse{
	"call":        {},
	"get":         {gets: true},
	"transaction": {transacts: true},
	"topic":       {exchange: "amq.topic"},
	"headers": {exchange: "amq.headers", binding: amqp.Table{"x-match": "all", "kind": "order"},
		prepare: func(m *amqp.Publishing, n int) { m.Headers = amqp.Table{"kind": "order", "shop": int32(n % 100)} }},
	"priority":    {prepare: func(m *amqp.Publishing, n int) { m.Priority = uint8(n % 10) }},
	"ttl":         {arguments: amqp.Table{"x-message-ttl": int32(60_000)}},
	"retry":       {retries: true},
	"dead-letter": {rejects: true, arguments: amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": deadLetters}},
}

func (b *amqpBroker) rows() []string {
	return slices.Concat(
		[]string{"broadcast/100/500", "broadcast/16384/100", "broadcast/262144/50", "broadcast/1048576/10"},
		rowsOf([]string{"work"}, smallSize, 32<<10, largeSize, largestSize),
		rowsOf(slices.Sorted(maps.Keys(amqpFeatures)), smallSize, largeSize),
		rowsOf([]string{"drain"}, smallSize, largeSize, largestSize))
}

func (b *amqpBroker) using(name string) Broker {
	use, ok := amqpFeatures[name]
	if !ok && name != "work" && name != "drain" && name != "broadcast" {
		return nil
	}
	return &amqpBroker{c: b.c, vhost: b.vhost, quorum: true, use: use}
}

// furnish binds the queue of the use, or declares its dead-letter queue.
func (b *amqpBroker) furnish(ch *amqp.Channel, queue string) error {
	if b.use.exchange != "" {
		return ch.QueueBind(queue, queue+".#", b.use.exchange, false, b.use.binding)
	}
	if !b.use.rejects {
		return nil
	}
	if _, err := ch.QueueDelete(deadLetters, false, false, false); err != nil {
		return err
	}
	return (&amqpBroker{c: b.c, quorum: true}).declare(ch, deadLetters)
}

// consume starts the worker of the use.
func (u *amqpUse) consume(ch *amqp.Channel, queue string, handle func([]byte)) error {
	switch {
	case u.retries:
		return consumeWith(ch, queue, func(d amqp.Delivery) error {
			if !d.Redelivered {
				return d.Nack(false, true)
			}
			handle(d.Body)
			return d.Ack(false)
		})
	case u.rejects:
		return errors.Join(consumeWith(ch, queue, func(d amqp.Delivery) error { return d.Reject(false) }), consumeAndAck(ch, deadLetters, handle))
	}
	return consumeAndAck(ch, queue, handle)
}

// commit publishes a message in a transaction.
func (p *amqpProducer) commit(m amqp.Publishing) (Confirm, error) {
	err := p.ch.Publish(p.use.exchange, p.key(), false, false, m)
	if err == nil {
		err = p.ch.TxCommit()
	}
	if err != nil {
		return nil, fmt.Errorf("transaction: %w", err)
	}
	return func(context.Context) error { return nil }, nil
}
