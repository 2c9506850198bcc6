package declare_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/accepted"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// This file has a verdict on each input of RabbitMQ 4.4, of its bundled plugins, and of the plugins for delayed
// messages and deduplication. For one that works, it checks that it arrives. Other tests check its rules.

const manual = "../../../../docs/reference/amqp.md"

// probe is a channel with a name that no other check uses.
type probe struct {
	policyClient
	node *amqptest.Node
	name string
}

type check = func(p probe, input string)

func probes(t *testing.T) func(*testing.T) probe {
	t.Parallel()
	n, count := amqptest.Start(t), 0
	conn := n.Dial()
	return func(t *testing.T) probe {
		ch := amqptest.Channel(t, conn)
		require.NoError(t, ch.Confirm(false))
		count++
		return probe{policyClient{ch, t}, n, fmt.Sprintf("q%d", count)}
	}
}

func (p probe) run(steps ...step) { run(p.t, p.Channel, steps...) }

func (p probe) refuses(input string, s step) { amqptest.RequireError(p.t, s(p.Channel), 406, input) }

// behaviour is all that a declaration or policy decides about a queue.
type behaviour struct {
	settings.Queue
	timeout     time.Duration
	atLeastOnce bool
}

func (p probe) behaviourOf(name string) behaviour {
	q := infoOf(p.t, p.node, name)
	labels, err := p.node.Conn.QueueLabels(p.t.Context(), name)
	require.NoError(p.t, err)
	return behaviour{*settings.Of(&q), declaration.TimeoutOf(labels), strings.Contains(q.AMQPDeclaration, `strategy":"at-least-once"`)}
}

// queueArgument checks whether an argument changes a queue that has some others.
func queueArgument(changes bool, value any, others ...any) check {
	return func(p probe, input string) {
		p.run(queue(p.name, durable, append([]any{input, value}, others...)...), queue(p.name+".plain", durable, others...))
		assert.Equal(p.t, changes, !assert.ObjectsAreEqual(p.behaviourOf(p.name+".plain"), p.behaviourOf(p.name)))
	}
}

func TestEachArgumentHasAVerdict(t *testing.T) {
	next := probes(t)
	refused := func(value any) check {
		return func(p probe, input string) { p.refuses(input, queue(p.name, durable, input, value)) }
	}
	accepted.Run(t, manual, "queue argument", next,
		accepted.Works("x-message-ttl x-expires x-max-length x-max-length-bytes x-delivery-limit x-consumer-timeout", queueArgument(true, 600_000)),
		accepted.Works("x-max-priority", queueArgument(true, 5)),
		accepted.Works("x-queue-type", queueArgument(true, "quorum")),
		accepted.Works("x-overflow", queueArgument(true, "reject-publish")),
		accepted.Works("x-single-active-consumer x-message-deduplication", queueArgument(true, true)),
		accepted.Works("x-dead-letter-exchange", queueArgument(true, "x")),
		accepted.Works("x-dead-letter-routing-key", queueArgument(true, "k", dlx, "x")),
		accepted.Works("x-dead-letter-strategy", queueArgument(true, "at-least-once", dlx, "x")),
		accepted.Works("x-delayed-retry-type", queueArgument(true, "all", queueType, "quorum", "x-delayed-retry-min", 5)),
		accepted.Works("x-delayed-retry-min", queueArgument(true, 5, queueType, "quorum", "x-delayed-retry-type", "all")),
		accepted.Works("x-delayed-retry-max", queueArgument(true, 9, queueType, "quorum", "x-delayed-retry-type", "all", "x-delayed-retry-min", 5)),

		accepted.Refused("x-queue-type", refused("stream")),
		accepted.Refused("x-overflow", refused("reject-publish-dlx")),
		accepted.Refused("x-max-age", refused("7D")),
		accepted.Refused("x-stream-max-segment-size-bytes x-stream-filter-size-bytes x-stream-initial-offset", refused(100)),

		accepted.Harmless("x-queue-mode", "it tunes storage", queueArgument(false, "lazy")),
		accepted.Harmless("x-queue-version x-max-in-memory-length x-max-in-memory-bytes", "they tune storage", queueArgument(false, 2)),
		accepted.Harmless("x-queue-leader-locator x-queue-master-locator x-member-placement-tag", "they place replicas", queueArgument(false, "balanced")),
		accepted.Harmless("x-quorum-initial-group-size x-quorum-target-group-size x-initial-cluster-size", "the shard decides on replicas",
			queueArgument(false, 3, queueType, "quorum")),
		accepted.Harmless("x-consumer-disconnected-timeout", "the messages of a lost consumer return all the same", queueArgument(false, 5, queueType, "quorum")),
		accepted.Harmless("x-acquired-limit", "the message stays in its queue", queueArgument(false, 5, queueType, "quorum")),
		accepted.Harmless("x-name-prefix", "the program learns the name from the answer", func(p probe, input string) {
			q, err := declareQueue(p.Channel, "", exclusive, input, "mine")
			require.NoError(p.t, err)
			assert.Regexp(p.t, `^amq\.gen-`, q.Name)
		}))

	exchangeArgument := func(kind string, value any, want client.Exchange) check {
		return func(p probe, input string) {
			p.run(exchange(p.name, kind, durable, input, value))
			e, err := p.node.Conn.Exchange(p.t.Context(), p.name)
			require.NoError(p.t, err)
			e.Labels, e.Exchange.Durability = nil, nil
			assert.Equal(p.t, want, e.Exchange)
		}
	}
	const hash = "x-consistent-hash"
	accepted.Run(t, manual, "exchange argument", next,
		accepted.Works("alternate-exchange", exchangeArgument("direct", "x", client.Exchange{Alternate: "x"})),
		accepted.Works("x-delayed-type", exchangeArgument("x-delayed-message", "topic", client.Exchange{Type: client.ExchangeTopic, Delayed: true})),
		accepted.Works("hash-header", exchangeArgument(hash, "h", client.Exchange{Type: client.ExchangeConsistentHash, HashHeader: "h"})),
		accepted.Works("hash-property", exchangeArgument(hash, "timestamp", client.Exchange{Type: client.ExchangeConsistentHash, HashProperty: "timestamp"})),
		accepted.Refused("x-random x-local-random x-modulus-hash x-recent-history x-jms-topic x-federation-upstream x-message-deduplication",
			func(p probe, kind string) { p.refuses(kind, exchange(p.name, kind, durable)) }),
		accepted.Harmless("x-cache-size x-cache-ttl x-cache-persistence x-recent-history-length", "only a refused type of exchange reads them",
			exchangeArgument("direct", 5, client.Exchange{})))

	// routes checks whether a message with the header a, and without x-b, passes a binding.
	routes := func(want int, source string, arguments ...any) check {
		return func(p probe, input string) {
			p.run(queue(p.name, durable), bind(source, p.name, "", append([]any{input}, arguments...)...))
			p.sendWith(source, "", "a", 1)
			p.run(has(p.name, want, 0))
		}
	}
	accepted.Run(t, manual, "binding argument", next,
		accepted.Works("x-match", routes(1, "amq.match", "any", "a", 1, "b", 1)),
		accepted.Works("x-match", routes(0, "amq.match", "all-with-x", "a", 1, "x-b", 1)),
		accepted.Refused("x-match", func(p probe, input string) {
			p.run(queue(p.name, durable))
			p.refuses(input, bind("amq.match", p.name, "", input, "some"))
		}),
		accepted.Harmless("x-stream-partition-order x-binding-key", "only streams and MQTT read them", routes(1, "amq.direct", "0")))

	consumeWith := func(p probe, pairs ...any) (<-chan amqp.Delivery, error) {
		p.run(queue(p.name, durable))
		p.send("", p.name, "job")
		return p.Consume(p.name, "", false, false, pairs[0] == "no-local", false, args(pairs...))
	}
	delivers := func(value any) check {
		return func(p probe, input string) {
			deliveries, err := consumeWith(p, input, value)
			require.NoError(p.t, err)
			assert.Equal(p.t, "job", string(amqptest.Receive(p.t, deliveries).Body))
		}
	}
	accepted.Run(t, manual, "consumer argument", next,
		accepted.Works("x-priority", delivers(5)),
		accepted.Works("x-consumer-timeout", func(p probe, input string) {
			closed := p.NotifyClose(make(chan *amqp.Error, 1))
			delivers(1)(p, input)
			amqptest.RequireError(p.t, amqptest.Receive(p.t, closed), 406, "timed out")
		}),
		accepted.Refused("x-stream-offset x-stream-filter x-stream-match-unfiltered", func(p probe, input string) {
			_, err := consumeWith(p, input, "first")
			amqptest.RequireError(p.t, err, 406, input)
		}),
		accepted.Harmless("x-cancel-on-ha-failover", "a consumer outlasts a failover", delivers(true)),
		accepted.Harmless("no-local", "RabbitMQ ignores it too", delivers(true)))
}

func TestEachHeaderAndPropertyHasAVerdict(t *testing.T) {
	next := probes(t)
	header := func(ready, delayed uint64, value any) check {
		return func(p probe, input string) {
			p.run(queue(p.name, durable, queueType, "quorum", "x-message-deduplication", true), bind(p.name, p.name, ""))
			p.sendWith(p.name, "", input, value)
			p.sendWith(p.name, "", input, value)
			q := infoOf(p.t, p.node, p.name)
			assert.Equal(p.t, []uint64{ready, delayed}, []uint64{q.Ready, q.Scheduled})
		}
	}
	withExchange := func(t *testing.T) probe {
		p := next(t)
		p.run(exchange(p.name, "x-delayed-message", durable, "x-delayed-type", "direct"))
		return p
	}
	passedOn := func(p probe, input string) {
		header(2, 0, "7")(p, input)
		assert.Equal(p.t, args(input, "7"), p.expect(p.name, "job").Headers)
	}
	accepted.Run(t, manual, "message header", withExchange,
		accepted.Works("x-delay", header(0, 2, 600_000)),
		accepted.Works("x-opt-delivery-time", header(0, 2, time.Now().Add(time.Hour).UnixMilli())),
		accepted.Works("x-deduplication-header", header(1, 0, "id")),
		accepted.Works("CC BCC", func(p probe, input string) {
			p.run(queue(p.name, durable))
			p.sendWith("", "nowhere", input, []any{p.name})
			p.expect(p.name, "job")
		}),
		// A broker writes these for the consumer.
		accepted.Works("x-first-death-queue x-first-death-reason x-first-death-exchange x-last-death-queue x-last-death-reason x-last-death-exchange x-death",
			func(p probe, input string) {
				p.run(queue(p.name, durable, dlx, p.name), bind(p.name, p.name, p.name))
				p.sendAndReject(p.name)
				assert.Contains(p.t, p.expect(p.name, p.name).Headers, input)
			}),
		accepted.Works("x-delivery-count x-acquired-count", func(p probe, input string) {
			header(2, 0, 0)(p, "other")
			require.NoError(p.t, p.expect(p.name, "job").Reject(true))
			assert.EqualValues(p.t, 1, p.expect(p.name, "job").Headers[input])
		}),
		accepted.Harmless("x-cache-ttl x-recent-history-no-store x-stream-filter-value", "only a refused type of exchange or queue reads them", passedOn),
		accepted.Harmless("x-cc x-opt-deferral-token", "RabbitMQ reads them only from AMQP 1.0", passedOn))

	sent := amqp.Publishing{Body: []byte("job"), ContentType: "a", ContentEncoding: "b", CorrelationId: "c", MessageId: "d", Type: "e", AppId: "f",
		ReplyTo: "g", UserId: "guest", Timestamp: time.Unix(1, 0), Headers: args("h", "i"), DeliveryMode: amqp.Transient, Priority: 3, Expiration: "600000"}
	published := func(p probe) {
		p.run(queue(p.name, 0, "x-max-priority", 5))
		p.send("", p.name, "earlier")
		confirm, err := p.PublishWithDeferredConfirm("", p.name, false, false, sent)
		require.NoError(p.t, err)
		require.True(p.t, confirm.Wait())
	}
	accepted.Run(t, manual, "message property", next,
		accepted.Works("content-type,content-encoding,correlation-id,message-id,type,app-id,reply-to,user-id,timestamp,headers,priority", func(p probe, _ string) {
			published(p)
			d := p.expect(p.name, "job") // it has overtaken the earlier message
			assert.Equal(p.t, sent, amqp.Publishing{Body: d.Body, ContentType: d.ContentType, ContentEncoding: d.ContentEncoding, CorrelationId: d.CorrelationId,
				MessageId: d.MessageId, Type: d.Type, AppId: d.AppId, ReplyTo: d.ReplyTo, UserId: d.UserId, Timestamp: d.Timestamp, Headers: d.Headers,
				DeliveryMode: d.DeliveryMode, Priority: d.Priority, Expiration: d.Expiration})
		}),
		accepted.Works("expiration", func(p probe, _ string) {
			p.run(queue(p.name, durable, dlx, "", deadKey, p.name+".dead"), queue(p.name+".dead", durable))
			require.NoError(p.t, p.Publish("", p.name, false, false, amqp.Publishing{Body: []byte("job"), Expiration: "1"}))
			p.expect(p.name+".dead", "job")
		}),
		accepted.Refused("user_id", func(p probe, input string) {
			closed := p.NotifyClose(make(chan *amqp.Error, 1))
			require.NoError(p.t, p.Publish("", p.name, false, false, amqp.Publishing{UserId: "another"}))
			amqptest.RequireError(p.t, amqptest.Receive(p.t, closed), 406, input)
		}),
		accepted.Harmless("delivery-mode", "a transient message is stored too", func(p probe, _ string) {
			published(p)
			assert.Equal(p.t, client.DurabilityDisk, infoOf(p.t, p.node, p.name).Settings.Durability)
		}))
}

// policy returns a policy or operator policy for the probe's name. pairs are its keys and values.
func (p probe) policy(operator bool, pairs ...any) access.Policy {
	definition, err := json.Marshal(args(pairs...))
	require.NoError(p.t, err)
	return access.Policy{Vhost: "/", Name: "p", Pattern: "^" + p.name + "$", Operator: operator, Definition: definition}
}

func (p probe) set(x access.Policy) error {
	return declaration.SetPolicy(p.t.Context(), p.node.Conn, x)
}

func TestEachKeyOfAPolicyHasAVerdict(t *testing.T) {
	next := probes(t)
	// key checks whether a key, beside some others, changes a queue of a type. Each kind of policy gets a turn.
	key := func(changes bool, ofType string, value any, others ...any) check {
		return func(p probe, input string) {
			p.run(queue(p.name, durable, queueType, ofType))
			for _, operator := range []bool{true, false} {
				require.NoError(p.t, p.set(p.policy(operator, append([]any{"expires", 900_000}, others...)...)))
				before := p.behaviourOf(p.name)
				with := p.policy(operator, append(append([]any{"expires", 900_000}, others...), input, value)...)
				require.NoError(p.t, p.set(with))
				assert.Equal(p.t, changes, !assert.ObjectsAreEqual(before, p.behaviourOf(p.name)), "operator policy: %t", operator)
				require.NoError(p.t, declaration.DeletePolicy(p.t.Context(), p.node.Conn, with))
			}
		}
	}
	refused := func(p probe, input string) {
		for _, operator := range []bool{true, false} {
			assert.ErrorContains(p.t, p.set(p.policy(operator, input, 5)), input)
		}
	}
	accepted.Run(t, manual, "policy key", next,
		accepted.Works("message-ttl expires max-length max-length-bytes delivery-limit consumer-timeout", key(true, "quorum", 600_000)),
		accepted.Works("overflow", key(true, "quorum", "reject-publish")),
		accepted.Works("dead-letter-exchange", key(true, "quorum", "x")),
		accepted.Works("dead-letter-routing-key", key(true, "quorum", "k", "dead-letter-exchange", "x")),
		accepted.Works("dead-letter-strategy", key(true, "quorum", "at-least-once", "dead-letter-exchange", "x")),
		accepted.Works("delayed-retry-type", key(true, "quorum", "all", "delayed-retry-min", 5)),
		accepted.Works("delayed-retry-min delayed-retry-max", key(true, "quorum", 7, "delayed-retry-type", "all", "delayed-retry-min", 5, "delayed-retry-max", 9)),
		accepted.Works("alternate-exchange", func(p probe, input string) {
			p.run(exchange(p.name, "direct", durable), queue(p.name, durable), bind("amq.fanout", p.name, ""))
			require.NoError(p.t, p.set(p.policy(false, input, "amq.fanout")))
			p.send(p.name, "", "job")
			p.expect(p.name, "job")
		}),

		accepted.Refused("acquired-limit consumer-disconnected-timeout member-placement-tag max-priority", refused),
		accepted.Refused("federation-upstream federation-upstream-set federation-upstream-pattern shards-per-node routing-key", refused),

		accepted.Harmless("queue-mode queue-version", "they tune storage", key(false, "classic", 2)),
		accepted.Harmless("max-in-memory-length max-in-memory-bytes", "they tune storage", key(false, "quorum", 2)),
		accepted.Harmless("ha-mode ha-params ha-sync-mode ha-sync-batch-size ha-promote-on-shutdown ha-promote-on-failure queue-master-locator",
			"the shard decides on replicas", key(false, "classic", "all")),
		accepted.Harmless("queue-leader-locator target-group-size", "the shard decides on replicas", key(false, "quorum", 3)),
		accepted.Harmless("stream-filter-size-bytes", "only streams read it", key(false, "quorum", 16)),
		accepted.Harmless("max-age stream-max-segment-size-bytes initial-cluster-size", "as in RabbitMQ, such a policy fits only streams",
			func(p probe, input string) {
				p.run(queue(p.name, durable))
				require.NoError(p.t, p.set(p.policy(false, input, 5, "max-length", 5)))
				assert.Nil(p.t, p.behaviourOf(p.name).MaxReady)
			}))
}

func TestAPolicyThatCannotKeepItsPromiseIsRefusedUnlessItIsStored(t *testing.T) {
	p := probes(t)(t)
	x := policyFor("q", `{"max-priority":5}`)
	require.ErrorContains(t, p.set(x), "max-priority")
	notes := notesOf(t, p.node, fmt.Sprintf("policies: [{name: %s, pattern: '%s', definition: %s}]", x.Name, x.Pattern, x.Definition))
	assert.Contains(t, notes, "max-priority: a policy cannot give priorities")
	x.Priority++
	require.NoError(t, p.set(x))
}
