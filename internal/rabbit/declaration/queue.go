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
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/table"
)

// RabbitMQVersion is the version of RabbitMQ whose behaviour the doors follow. They report it, because
// libraries choose features by it.
const RabbitMQVersion = "4.0.0"

// streamProbe is a stream that NServiceBus declares at each start, and never uses. It becomes an ordinary queue.
const streamProbe = "nsb.v2.verify-stream-flag-enabled"

// QuorumDeliveryLimit is the x-delivery-limit of a quorum queue that names none, as in RabbitMQ 4.
const QuorumDeliveryLimit = 20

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
	given := m.Arguments
	if q.Name == streamProbe {
		m.Arguments = m.Arguments.Without(argQueueType)
	}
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
		d.entries = d.entries.Without(argQueueType) // classic is the default
		return d.withIgnored(queueArguments, given).withValid(laterClassicArguments, given), nil
	}
	if property := notOfQuorumQueues(m); property != "" {
		return d, &Error{q, fmt.Sprintf("invalid property '%s'", property), errors.New("it is of queue type quorum")}
	}
	return d.withIgnored(queueArguments, m.Arguments).withValid(laterArguments, m.Arguments), nil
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

// WithDefaults returns the declaration of a queue in a virtual host that follows a release of RabbitMQ. If
// its type is the default there, programs can leave that out when they declare the queue again.
func (d Declaration) WithDefaults(typeByDefault bool, v policy.Version) Declaration {
	if d.is(argQueueType, typeQuorum) && typeByDefault {
		d = d.with(fieldTypeByDefault, table.Bool(true))
	}
	if d.is(argQueueType, typeQuorum) && v < policy.Version4 {
		d = d.with(fieldUnlimited, table.Bool(true))
	}
	return d
}

// CompareQueue returns RabbitMQ's error for the first difference from an existing queue, or nil. A queue
// without a stored declaration counts as durable, and only the arguments that d has are compared with its settings.
func (d Declaration) CompareQueue(q Resource, existing *client.QueueInfo, labels map[string]string) error {
	current, ok := inLabels(labels)
	if !ok {
		current = d.withValuesOf(q, existing)
	}
	if _, typed := d.text(argQueueType); !typed && current.flag(fieldTypeByDefault) {
		current.entries = current.entries.Without(argQueueType)
	}
	return d.compare(q, queueArguments, current)
}

// withValuesOf returns those arguments of d for which a queue has a setting, with the values of the queue. An
// argument keeps its own value if that means the same, as a TTL of 0 and of 1 ms do.
func (d Declaration) withValuesOf(q Resource, existing *client.QueueInfo) Declaration {
	s, r, route := &existing.Settings, &existing.Rules, &existing.Rules.DeadLetterRoute
	options := d.optionsIn(q.Vhost)
	settings, rules := d.Settings(), options.Rules()
	overflow := dropHead
	if r.RefuseWhenFull {
		overflow = rejectPublish
	}
	current := queueFields(!r.Owned, r.AutoDelete)
	for _, a := range []struct {
		name      string
		same, set bool
		value     table.Value
	}{
		{argExpires, rules.ExpiresAfterMs == r.ExpiresAfterMs, r.ExpiresAfterMs > 0, table.Int(int64(r.ExpiresAfterMs))},
		{argTTL, settings.TTL == s.TTL, s.TTL > 0, table.Int(s.TTL.Milliseconds())},
		{argDeadExchange, route.Set && rules.DeadLetterRoute.Exchange == route.Exchange, route.Set, table.Text(vhost.Original(route.Exchange, nil))},
		{argDeadKey, route.HasKey && rules.DeadLetterRoute.Key == route.Key, route.HasKey, table.Text(route.Key)},
		{argMaxLength, rules.MaxReady == r.MaxReady, r.MaxReady.Set, table.Int(int64(r.MaxReady.Max))},
		{argMaxBytes, rules.MaxReadyBytes == r.MaxReadyBytes, r.MaxReadyBytes.Set, table.Int(int64(r.MaxReadyBytes.Max))},
		{argOverflow, rules.RefuseWhenFull == r.RefuseWhenFull, true, table.Text(overflow)},
		{argMaxPriority, rules.MaxPriority == r.MaxPriority, r.MaxPriority.Set, table.Int(int64(r.MaxPriority.Max))},
		{argSingleActive, settings.Exclusive == s.Exclusive, true, table.Bool(s.Exclusive)},
		{argDeliveryLimit, settings.FailureLimit == s.FailureLimit, s.FailureLimit > 0, table.Int(int64(s.FailureLimit) - 1)},
	} {
		switch received, given := d.entries.Get(a.name); {
		case given && a.same:
			current = current.with(a.name, received)
		case given && a.set && !table.Equal(received, a.value): // an equal name is that of another virtual host
			current = current.with(a.name, a.value)
		}
	}
	return current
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
		if _, declared := d.entries.Get(a.name); declared && (!HasEffect(KindQueue, a.name) || (a.name == argDeadStrategy && !routes)) {
			names = append(names, a.name)
		}
	}
	unknown, _ := d.argument(fieldUnknown)
	for name := range unknown.Items() {
		if !slices.Contains(d.LaterArguments(), name.String()) {
			names = append(names, name.String())
		}
	}
	return names
}

// IsTemporary reports whether a program has declared a queue for the time that it runs: with a name that
// the broker chose, or as not durable and to be deleted by the broker.
func IsTemporary(native string, o client.QueueOptions) bool {
	if vhost.IsGenerated(native) {
		return true
	}
	d, declared := inLabels(o.Labels)
	return declared && !d.flag(fieldDurable) && (o.AutoDelete || o.ExpiresAfter > 0)
}

// Settings returns the settings of a new queue.
func (d Declaration) Settings() client.QueueSettings {
	s := client.QueueSettings{
		Retry:           d.retry(),
		FailureLimit:    client.FailureLimitUnlimited,
		StarvationGuard: client.StarvationGuardOff,
		Exclusive:       d.flag(argSingleActive),
	}
	_, s.ExpiredDead = d.text(argDeadExchange)
	if ms, ok := d.number(argTTL); ok {
		s.TTL = time.Duration(max(ms, 1)) * time.Millisecond // natively, 0 means none
	}
	limit, limited := d.number(argDeliveryLimit)
	if !limited && d.is(argQueueType, typeQuorum) && !d.flag(fieldUnlimited) {
		limit, limited = QuorumDeliveryLimit, true
	}
	if limited && limit >= 0 && limit < math.MaxInt32 {
		s.FailureLimit = int(limit) + 1 // the limit counts only the deliveries after the first
	}
	return d.withSettings(settings.Queue{QueueSettings: s}).QueueSettings
}

// queueIn returns the settings and options, without labels.
func (d Declaration) queueIn(v vhost.Name) settings.Queue {
	return settings.Queue{QueueSettings: d.Settings(), QueueOptions: d.optionsIn(v)}
}

// Options returns the options of a new queue, except for Owned.
func (d Declaration) Options(q Resource) (o client.QueueOptions, err error) {
	o = d.optionsIn(q.Vhost)
	o.Labels, err = q.labels(d)
	return o, err
}

// optionsIn returns the options without labels.
func (d Declaration) optionsIn(v vhost.Name) client.QueueOptions {
	expires, _ := d.number(argExpires)
	priority, hasPriority := d.number(argMaxPriority)
	o := client.QueueOptions{
		AutoDelete:      d.flag(fieldAutoDelete),
		ExpiresAfter:    time.Duration(expires) * time.Millisecond,
		RefuseWhenFull:  d.is(argOverflow, rejectPublish),
		MaxPriority:     new(uint8(priority)),
		DropDeadLetters: true,
		WaitForRetry:    d.flag(fieldWaits),
	}
	if !hasPriority && d.is(argQueueType, typeQuorum) && !d.flag(fieldUnlimited) { // those of RabbitMQ 3 ignore priorities
		o.MaxPriority = nil // the native priorities are those of RabbitMQ 4.3
	}
	if n, ok := d.number(argMaxLength); ok {
		o.MaxReady = new(uint64(n))
	}
	if n, ok := d.number(argMaxBytes); ok {
		o.MaxReadyBytes = new(uint64(n))
	}
	if exchange, ok := d.text(argDeadExchange); ok {
		o.DeadLetterRoute = &client.DeadLetterRoute{Exchange: v.Map(exchange)}
		if key, ok := d.text(argDeadKey); ok {
			o.DeadLetterRoute.Key = &key
		}
	}
	o = d.withSettings(settings.Queue{QueueOptions: o}).QueueOptions
	o.Unique = o.Unique || o.UniqueReplace || d.flag(policy.UniqueArgument)
	return o
}
