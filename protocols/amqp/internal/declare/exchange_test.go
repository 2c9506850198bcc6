package declare_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

const (
	alternate   = "alternate-exchange"
	delayed     = "x-delayed-message"
	delayedType = "x-delayed-type"

	noExchange = "NOT_FOUND - no exchange 'x' in vhost '/'"
	onDefault  = "ACCESS_REFUSED - operation not permitted on the default exchange"
)

func TestExchangeMethodsAnswerAsInRabbitMQ(t *testing.T) {
	t.Parallel()
	x, q := exchange("x", "direct", 0), queue("q", 0)
	runAll(t, amqptest.Start(t).Dial(),
		fails("passive without exchange", 404, noExchange, exchange("x", "direct", passive)),
		ok("passive compares nothing", x, x, exchange("x", "other", passive|durable)),
		ok("no-wait has no answer", exchange("x", "direct", noWait), deleteExchange("x", noWait), exchange("x", "topic", 0)),
		ok("queues have other names", x, queue("x", 0), deleteQueue("x", 0, 0), exchange("x", "", passive)),
		ok("any text is a name", exchange("a:b.dlq", "fanout", 0), q, bind("a:b.dlq", "q", ""), publish("a:b.dlq", ""), has("q", 1, 0)),
		fails("declare the default", 403, onDefault, exchange("", "direct", durable)),
		fails("passive on the default", 403, onDefault, exchange("", "direct", passive)),
		fails("delete the default", 403, onDefault, deleteExchange("", 0)),
		ok("standard exchanges", exchange("amq.direct", "direct", durable), exchange("amq.match", "headers", durable), exchange("amq.topic", "", passive)),
		fails("a standard exchange is durable", 406, inequivalent("durable", "exchange 'amq.direct'"), exchange("amq.direct", "direct", 0)),
		fails("reserved prefix", 403, "ACCESS_REFUSED - exchange name 'amq.x' contains reserved prefix 'amq.*'", exchange("amq.x", "direct", 0)),
		fails("delete with the reserved prefix", 403, "ACCESS_REFUSED - deletion of system exchange 'amq.x' in vhost '/' not allowed", deleteExchange("amq.x", 0)),
		fails("an unknown type", 406, `"x-random" is unknown`, exchange("x", "x-random", 0)),

		ok("a hash chooses a binding", exchange("x", "x-consistent-hash", 0), q, bind("x", "q", "10"), publish("x", "k"), has("q", 1, 0)),
		fails("a weight is a number", 406, "is a weight", exchange("x", "x-consistent-hash", 0), q, bind("x", "q", "k")),
		fails("an unknown hash property", 406, "invalid arg 'hash-property'", exchange("x", "x-consistent-hash", 0, "hash-property", "type")),
		fails("two things to hash", 406, "cannot be combined", exchange("x", delayed, 0, delayedType, "x-consistent-hash", "hash-header", "a", "hash-property", "timestamp")),
		ok("a later declaration may omit the hash header", exchange("x", "x-consistent-hash", 0, "hash-header", "a"), exchange("x", "x-consistent-hash", 0)),
		fails("another hash header", 406, inequivalent("hash-header", "exchange"),
			exchange("x", "x-consistent-hash", 0, "hash-header", "a"), exchange("x", "x-consistent-hash", 0, "hash-header", "b")),
		ok("other types ignore the hash header", exchange("x", "direct", 0, "hash-header", 1), x),

		fails("another type", 406, inequivalent("type", "exchange 'x' in vhost '/': received 'topic' but current is 'direct'"), x, exchange("x", "topic", 0)),
		fails("other durability", 406, inequivalent("durable", "exchange"), x, exchange("x", "direct", durable)),
		fails("other auto-delete", 406, inequivalent("auto_delete", "exchange"), x, exchange("x", "direct", autoDelete)),
		fails("now internal", 406, inequivalent("internal", "exchange"), x, exchange("x", "direct", internal)),
		fails("a new alternate", 406, inequivalent(alternate, "exchange"), x, exchange("x", "direct", 0, alternate, "y")),
		fails("an alternate is a text", 406, "invalid arg 'alternate-exchange' for exchange 'x'", exchange("x", "direct", 0, alternate, 1)),
		ok("unknown arguments are ignored", x, exchange("x", "direct", 0, "colour", 1, delayedType, "topic")),
		ok("an alternate gets the rest", exchange("x", "direct", 0, alternate, "amq.fanout"), q, bind("amq.fanout", "q", ""), publish("x", "k"), has("q", 1, 0)),
		fails("delays need a type", 406, "invalid arg 'x-delayed-type'", exchange("x", delayed, 0)),
		fails("delays with another type", 406, inequivalent(delayedType, "exchange"),
			exchange("x", delayed, 0, delayedType, "topic"), exchange("x", delayed, 0, delayedType, "direct")),

		ok("delete without exchange", deleteExchange("x", ifUnused)),
		fails("in use", 406, "PRECONDITION_FAILED - exchange 'x' in vhost '/' in use", x, q, bind("x", "q", "k"), deleteExchange("x", ifUnused)),
		ok("a destination is not in use", x, bindExchange("amq.fanout", "x", ""), deleteExchange("x", ifUnused)),
		fails("auto-delete", 404, noExchange, exchange("x", "direct", autoDelete), q, bind("x", "q", "k"), unbind("x", "q", "k"), exchange("x", "", passive)),
	)
}

func TestBindingMethodsAnswerAsInRabbitMQ(t *testing.T) {
	t.Parallel()
	x, y, q := exchange("x", "direct", 0), exchange("y", "fanout", 0), queue("q", 0)
	runAll(t, amqptest.Start(t).Dial(),
		ok("bind twice, unbind once", x, q, bind("x", "q", "k"), bind("x", "q", "k"), publish("x", "k"), unbind("x", "q", "k"), publish("x", "k"), has("q", 1, 0)),
		ok("arguments tell bindings apart", x, q, bind("x", "q", "k", "a", 1), unbind("x", "q", "k"), publish("x", "k"),
			unbind("x", "q", "k", "a", 1), publish("x", "k"), has("q", 1, 0)),
		ok("without name and key", x, q, bind("x", "", ""), publish("x", "q"), publish("x", ""), unbind("x", "", ""), publish("x", "q"), has("q", 1, 0)),
		ok("without name", x, q, bind("x", "", "k"), publish("x", "k"), has("q", 1, 0)),
		ok("between exchanges", x, y, q, bind("y", "q", ""), bindExchange("x", "y", "k"), publish("x", "k"),
			unbindExchange("x", "y", "k"), publish("x", "k"), has("q", 1, 0)),
		ok("no-wait has no answer", x, y, q,
			func(ch *amqp.Channel) error { return ch.QueueBind("q", "", "y", true, nil) },
			func(ch *amqp.Channel) error { return ch.ExchangeBind("y", "k", "x", true, nil) }, publish("x", "k"),
			func(ch *amqp.Channel) error { return ch.ExchangeUnbind("y", "k", "x", true, nil) }, publish("x", "k"), has("q", 1, 0)),
		ok("unbind what is missing", unbind("x", "q", "k"), unbindExchange("x", "y", "k"), x, q, unbind("x", "q", "k")),

		fails("no queue", 404, noQueue, x, bind("x", "q", "k")),
		fails("no exchange", 404, noExchange, q, bind("x", "q", "k")),
		fails("neither", 404, noExchange, bind("x", "q", "k")),
		fails("no source", 404, noExchange, y, bindExchange("x", "y", "k")),
		fails("no destination", 404, noExchange, y, bindExchange("y", "x", "k")),
		fails("no last queue", 404, noLastQueue, x, bind("x", "", "k")),
		fails("bind to the default", 403, onDefault, q, bind("", "q", "k")),
		fails("unbind from the default", 403, onDefault, q, unbind("", "q", "q")),
		fails("the default as destination", 403, onDefault, q, x, bindExchange("x", "", "k")),
		fails("a wrong x-match", 406, "x-match", q, bind("amq.match", "q", "", "x-match", "most")),
		fails("too many arguments", 406, "at most 4096", q, bind("amq.match", "q", "", "a", strings.Repeat("a", 4096))),
	)
}

func TestExchangesAreSharedWithNativeClients(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	_, err := n.Conn.CreateExchange(t.Context(), "native", client.Exchange{Type: client.ExchangeTopic, Delayed: true, Alternate: "rest"})
	require.NoError(t, err)
	arguments := []any{delayedType, "topic", alternate, "rest"}
	run(t, n.Channel(), exchange("native", delayed, durable, arguments...), exchange("x", delayed, internal|autoDelete, arguments...))
	x, err := n.Conn.Exchange(t.Context(), "x")
	require.NoError(t, err)
	x.Labels = nil
	assert.Equal(t, client.Exchange{Type: client.ExchangeTopic, Delayed: true, Alternate: "rest", Internal: true, AutoDelete: true}, x.Exchange)
	fails("", 406, inequivalent("type", "exchange"), exchange("native", "topic", durable, arguments...)).run(t, n.Dial())
}
