package declaration

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/table"
)

// QuorumDeliveryLimit is the x-delivery-limit of a quorum queue that names none, as in RabbitMQ 4.
const QuorumDeliveryLimit = 20

// GeneratedPrefix begins the names that the server chooses for queues.
const GeneratedPrefix = ReservedPrefix + "gen-"

// unknownMax is how many names of unknown arguments a declaration keeps. Any of them fit into the label.
const unknownMax = 12

// Queue is how a program declares a queue.
type Queue struct {
	Durable, Exclusive, AutoDelete bool
	ServerNamed                    bool // it has given no name
	Arguments                      table.Table
}

// queueFields returns a declaration without arguments.
func queueFields(durable, autoDelete bool) Declaration {
	return Declaration{}.with(fieldDurable, table.Bool(durable)).with(fieldAutoDelete, table.Bool(autoDelete))
}

// OfQueue returns the declaration of a queue, or why no queue can be declared so.
func OfQueue(q Resource, m Queue) (Declaration, error) {
	// An exclusive queue ends with its connection, so RabbitMQ does not count it as durable.
	d, err := queueFields(m.Durable && !m.Exclusive, m.AutoDelete).withArguments(q, queueArguments, m.Arguments)
	if err != nil {
		return d, err
	}
	var unknown []table.Value
	for name := range m.Arguments.All() {
		if bytes.HasPrefix(name, []byte("x-stream-")) || string(name) == "x-max-age" {
			return d, q.errArgument(string(name), unsupported("streams are not supported"))
		}
		if len(unknown) < unknownMax && utf8.Valid(name) && find(queueArguments, string(name)) == nil {
			unknown = append(unknown, table.Text(string(name)))
		}
	}
	if len(unknown) > 0 {
		slices.SortFunc(unknown, func(a, b table.Value) int { return strings.Compare(a.String(), b.String()) })
		d = d.with(fieldUnknown, table.Array(unknown...))
	}
	_, hasKey := d.text(argDeadKey)
	if _, hasExchange := d.text(argDeadExchange); hasKey && !hasExchange {
		return d, q.errArgument(argDeadKey, errors.New("routing_key_but_no_dlx_defined"))
	}
	if !d.is(argQueueType, typeQuorum) {
		return Declaration{entries: d.entries.Without(argQueueType)}, nil // classic is the default
	}
	if property := notOfQuorumQueues(m); property != "" {
		return d, &Error{q, fmt.Sprintf("invalid property '%s'", property), errors.New("it is of queue type quorum")}
	}
	return d, nil
}

// notOfQuorumQueues returns the property for which RabbitMQ refuses to make a quorum queue, or "".
func notOfQuorumQueues(m Queue) string {
	switch {
	case m.AutoDelete:
		return "auto-delete"
	case m.Exclusive:
		return "exclusive-owner"
	case !m.Durable:
		return "non-durable"
	case m.ServerNamed:
		return "server-named"
	}
	return ""
}

// WithTypeByDefault returns a declaration whose x-queue-type is the default of RabbitMQ's virtual host.
// Programs can leave that out when they declare the queue again.
func (d Declaration) WithTypeByDefault() Declaration {
	return d.with(fieldTypeByDefault, table.Bool(true))
}

// CompareQueue returns RabbitMQ's error for the first difference from an existing queue, or nil. A queue
// that a native client has created counts as durable and without arguments.
func (d Declaration) CompareQueue(q Resource, rules client.QueueRules, labels map[string]string) error {
	current, ok := inLabels(labels)
	if !ok {
		current = queueFields(!rules.Owned, rules.AutoDelete)
	}
	if _, typed := d.text(argQueueType); !typed && current.flag(fieldTypeByDefault) {
		current.entries = current.entries.Without(argQueueType)
	}
	return d.compare(q, queueArguments, current)
}

// IsQuorum reports whether the queue with these labels was declared as a quorum queue.
func IsQuorum(labels map[string]string) bool {
	d, _ := inLabels(labels)
	return d.is(argQueueType, typeQuorum)
}

// WithoutEffect returns the declared arguments of the queue with these labels that change nothing. routes says
// that it has a dead-letter exchange.
func WithoutEffect(labels map[string]string, routes bool) (names []string) {
	d, _ := inLabels(labels)
	for _, a := range queueArguments {
		if _, declared := d.Argument(a.name); declared && (!HasEffect(KindQueue, a.name) || a.name == argDeadStrategy && !routes) {
			names = append(names, a.name)
		}
	}
	unknown, _ := d.Argument(fieldUnknown)
	for name := range unknown.Items() {
		names = append(names, name.String())
	}
	return names
}

// IsTemporary reports whether a program has declared a queue for the time that it runs: with a name that
// the broker chose, or as not durable and to be deleted by the broker.
func IsTemporary(native string, o client.QueueOptions) bool {
	if strings.HasPrefix(vhost.Original(native, nil), GeneratedPrefix) {
		return true
	}
	d, declared := inLabels(o.Labels)
	return declared && !d.flag(fieldDurable) && (o.AutoDelete || o.ExpiresAfter > 0)
}

// Settings returns the settings of a new queue.
func (d Declaration) Settings() client.QueueSettings {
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
		limit, limited = QuorumDeliveryLimit, true
	}
	if limited && limit >= 0 && limit < math.MaxInt32 {
		s.FailureLimit = int(limit) + 1 // the limit counts only the deliveries after the first
	}
	return s
}

// Options returns the options of a new queue, except for Owned.
func (d Declaration) Options(q Resource) (o client.QueueOptions, err error) {
	expires, _ := d.number(argExpires)
	priority, _ := d.number(argMaxPriority)
	o = client.QueueOptions{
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
		o.DeadLetterRoute = &client.DeadLetterRoute{Exchange: q.Vhost.Map(exchange)}
		if key, ok := d.text(argDeadKey); ok {
			o.DeadLetterRoute.Key = &key
		}
	}
	if _, declared := d.entries.Get(argDeadStrategy); !declared && d.is(argDeadStrategy, atLeastOnce) {
		d = d.with(fieldStrategy, table.Text(atLeastOnce))
	}
	o.Labels, err = q.labels(d)
	return o, err
}
