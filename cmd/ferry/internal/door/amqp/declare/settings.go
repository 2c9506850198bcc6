package declare

import (
	"bytes"
	"math"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/door/amqp/frame"
	"github.com/ferrymq/ferrymq/transport/table"
)

// quorumDeliveryLimit is the x-delivery-limit of a quorum queue that names none, as in RabbitMQ 4.
const quorumDeliveryLimit = 20

// queueFields returns a declaration without arguments.
func queueFields(durable, autoDelete bool) declaration {
	return declaration{}.with(fieldDurable, table.Bool(durable)).with(fieldAutoDelete, table.Bool(autoDelete))
}

// queueDeclaration returns the declaration of a method, or why no queue can be declared so.
func queueDeclaration(q resource, m *frame.QueueDeclare) (declaration, error) {
	// An exclusive queue ends with its connection, so RabbitMQ does not count it as durable.
	d, err := queueFields(m.Durable && !m.Exclusive, m.AutoDelete).withArguments(q, queueArguments, m.Arguments)
	if err != nil {
		return d, err
	}
	for name := range m.Arguments.All() {
		if bytes.HasPrefix(name, []byte("x-stream-")) || string(name) == "x-max-age" {
			return d, q.errArgument(string(name), "streams are not supported")
		}
	}
	_, hasKey := d.text(argDeadKey)
	if _, hasExchange := d.text(argDeadExchange); hasKey && !hasExchange {
		return d, q.errArgument(argDeadKey, "routing_key_but_no_dlx_defined")
	}
	if !d.is(argQueueType, typeQuorum) {
		return declaration{d.entries.Without(argQueueType)}, nil // classic is the default
	}
	if property := notOfQuorumQueues(m); property != "" {
		return d, frame.Errorf(frame.PreconditionFailed, "invalid property '%s' for %s of queue type quorum", property, q)
	}
	return d, nil
}

// notOfQuorumQueues returns the property for which RabbitMQ refuses to make a quorum queue, or "".
func notOfQuorumQueues(m *frame.QueueDeclare) string {
	switch {
	case m.AutoDelete:
		return "auto-delete"
	case m.Exclusive:
		return "exclusive-owner"
	case !m.Durable:
		return "non-durable"
	case m.Queue == "":
		return "server-named"
	}
	return ""
}

// settings returns the settings of a new queue.
func (d declaration) settings() client.QueueSettings {
	s := client.QueueSettings{
		Retry:           client.RetryPolicy{Kind: client.RetryImmediate},
		FailureLimit:    client.FailureLimitUnlimited,
		StarvationGuard: client.StarvationGuardOff,
		Exclusive:       d.flag(argSingleActive),
	}
	_, s.ExpiredDead = d.text(argDeadExchange)
	if ms, ok := d.number(argTTL); ok {
		s.TTL = time.Duration(max(ms, 1)) * time.Millisecond // natively, 0 means none
	}
	limit, limited := d.number(argDeliveryLimit)
	if !limited && d.is(argQueueType, typeQuorum) {
		limit, limited = quorumDeliveryLimit, true
	}
	if limited && limit >= 0 && limit < math.MaxInt32 {
		s.FailureLimit = int(limit) + 1 // the limit counts only the deliveries after the first
	}
	return s
}

// options returns the options of a new queue, except for its owner and labels.
func (d declaration) options(q resource) client.QueueOptions {
	expires, _ := d.number(argExpires)
	priority, _ := d.number(argMaxPriority)
	o := client.QueueOptions{
		AutoDelete:      d.flag(fieldAutoDelete),
		ExpiresAfter:    time.Duration(expires) * time.Millisecond,
		RefuseWhenFull:  d.is(argOverflow, rejectPublish),
		MaxPriority:     new(uint8(priority)),
		DropDeadLetters: true,
	}
	if n, ok := d.number(argMaxLength); ok {
		o.MaxReady = new(uint64(n))
	}
	if n, ok := d.number(argMaxBytes); ok {
		o.MaxReadyBytes = new(uint64(n))
	}
	if exchange, ok := d.text(argDeadExchange); ok {
		o.DeadLetterRoute = &client.DeadLetterRoute{Exchange: q.vhost.Map(exchange)}
		if key, ok := d.text(argDeadKey); ok {
			o.DeadLetterRoute.Key = &key
		}
	}
	return o
}
