package amqp_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
)

// right is a row of the table of rights. Before do, the queue "q" has a message, and the exchange "from" is
// bound to it and to the exchange "to". The name "new" is free.
type right struct {
	methods string
	// needs has the grants, each a verb and a name. Any one of the lists that " or " separates is enough.
	needs string
	do    func(*amqp.Channel) error
}

const nothing = ""

func anyVerb(name string) string {
	return fmt.Sprintf("look %[1]s or publish %[1]s or consume %[1]s or manage %[1]s", name)
}

func second[T any](_ T, err error) error { return err }

// synced returns the error that a method without an answer has caused.
func synced(ch *amqp.Channel, err error) error {
	if err != nil {
		return err
	}
	return ch.Qos(0, 0, false)
}

func publishTo(exchange string, headers amqp.Table) func(*amqp.Channel) error {
	return func(ch *amqp.Channel) error {
		return synced(ch, ch.Publish(exchange, "q", false, false, amqp.Publishing{Headers: headers}))
	}
}

func declareQueue(name string, args amqp.Table) func(*amqp.Channel) error {
	return func(ch *amqp.Channel) error { return second(ch.QueueDeclare(name, true, false, false, false, args)) }
}

func declareExchange(name string, args amqp.Table) func(*amqp.Channel) error {
	return func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(name, "direct", true, false, false, false, args)
	}
}

func afterGet(settle func(amqp.Delivery) error) func(*amqp.Channel) error {
	return func(ch *amqp.Channel) error {
		d, _, err := ch.Get("q", false)
		if err != nil {
			return err
		}
		return synced(ch, settle(d))
	}
}

var rights = []right{
	{"queue.declare", "manage new", declareQueue("new", nil)},
	{"queue.declare", "manage amq.gen-USER.*", declareQueue("", nil)},
	{"queue.declare", "manage new, consume new, publish to", declareQueue("new", amqp.Table{"x-dead-letter-exchange": "to"})},
	{"queue.declare", anyVerb("q"), declareQueue("q", nil)},
	{"queue.declare", anyVerb("q"), func(ch *amqp.Channel) error {
		return second(ch.QueueDeclarePassive("q", true, false, false, false, nil))
	}},
	{"queue.purge", "manage q", func(ch *amqp.Channel) error { return second(ch.QueuePurge("q", false)) }},
	{"queue.delete", "manage q", func(ch *amqp.Channel) error { return second(ch.QueueDelete("q", false, false, false)) }},
	{"queue.bind", "consume from, manage q, publish q", func(ch *amqp.Channel) error { return ch.QueueBind("q", "other", "from", false, nil) }},
	{"queue.unbind", "manage from or manage q", func(ch *amqp.Channel) error { return ch.QueueUnbind("q", "q", "from", nil) }},

	{"exchange.declare", "manage new", declareExchange("new", nil)},
	{"exchange.declare", "manage new, consume new, publish to", declareExchange("new", amqp.Table{"alternate-exchange": "to"})},
	{"exchange.declare", anyVerb("from"), declareExchange("from", nil)},
	{"exchange.delete", "manage from", func(ch *amqp.Channel) error { return ch.ExchangeDelete("from", false, false) }},
	{"exchange.bind", "consume from, manage to, publish to", func(ch *amqp.Channel) error { return ch.ExchangeBind("to", "other", "from", false, nil) }},
	{"exchange.unbind", "manage from or manage to", func(ch *amqp.Channel) error { return ch.ExchangeUnbind("to", "q", "from", false, nil) }},

	{"basic.publish", "publish from", publishTo("from", nil)},
	{"basic.publish", "publish q", publishTo("", nil)},
	{"basic.publish", "publish q, publish new", publishTo("", amqp.Table{"CC": []any{"new"}})},
	{"basic.publish", "publish q, publish new", publishTo("", amqp.Table{"BCC": []any{"new"}})},
	{"tx.commit", "publish from", func(ch *amqp.Channel) error {
		_, _ = ch.Tx(), publishTo("from", nil)(ch) // an error closes the channel
		return ch.TxCommit()
	}},
	{"basic.consume basic.cancel", "consume q", func(ch *amqp.Channel) error {
		_, _ = ch.Consume("q", "tag", false, false, false, false, nil)
		return ch.Cancel("tag", false)
	}},
	{"basic.consume", "manage amq.rabbitmq.reply-to.USER.*, consume amq.rabbitmq.reply-to.USER.*", func(ch *amqp.Channel) error {
		return second(ch.Consume("amq.rabbitmq.reply-to", "", true, false, false, false, nil))
	}},
	{"basic.get basic.ack", "consume q", afterGet(func(d amqp.Delivery) error { return d.Ack(false) })},
	{"basic.nack", "consume q", afterGet(func(d amqp.Delivery) error { return d.Nack(false, true) })},
	{"basic.reject", "consume q", afterGet(func(d amqp.Delivery) error { return d.Reject(false) })},

	// These only change their own channel or connection. The test's connection sends those without a call.
	{"basic.qos", nothing, func(ch *amqp.Channel) error { return ch.Qos(1, 0, false) }},
	{"basic.recover basic.recover-async", nothing, func(ch *amqp.Channel) error { return ch.Recover(true) }}, //lint:ignore SA1019 programs use it
	{"confirm.select", nothing, func(ch *amqp.Channel) error { return ch.Confirm(false) }},
	{"tx.select tx.rollback", nothing, func(ch *amqp.Channel) error { _ = ch.Tx(); return ch.TxRollback() }},
	{"channel.flow access.request", nothing, func(ch *amqp.Channel) error { return ch.Flow(true) }},
	{"channel.open channel.close", nothing, (*amqp.Channel).Close},
	{"connection.open connection.close connection.update-secret connection.blocked connection.unblocked", nothing, (*amqp.Channel).Close},
}

func TestEveryMethodHasARowOfRights(t *testing.T) {
	var inRows, ofClients []string
	for _, row := range rights {
		inRows = append(inRows, strings.Fields(row.methods)...)
	}
	for _, m := range frame.Methods() {
		if m.ID().IsRequest() {
			ofClients = append(ofClients, m.ID().String())
		}
	}
	slices.Sort(inRows)
	require.ElementsMatch(t, ofClients, slices.Compact(inRows))
}

// trial is a user who does what a row says.
type trial struct {
	row     right
	grants  []string
	allowed bool
}

// trialsOf returns a user for each list of grants that is enough. For each grant of such a list it returns one
// who lacks it, but has the rest of the list and all that the row does not name.
func trialsOf(row right) (trials []trial) {
	if row.needs == nothing {
		return []trial{{row, nil, true}}
	}
	named := strings.Split(strings.ReplaceAll(row.needs, " or ", ", "), ", ")
	var others []string
	for _, verb := range []string{"look", "publish", "consume", "manage"} {
		for _, name := range []string{"q", "from", "to", "new", "amq.gen-USER.*", "amq.rabbitmq.reply-to.USER.*"} {
			if grant := verb + " " + name; !slices.Contains(named, grant) {
				others = append(others, grant)
			}
		}
	}
	for list := range strings.SplitSeq(row.needs, " or ") {
		grants := strings.Split(list, ", ")
		trials = append(trials, trial{row, grants, true})
		for i := range grants {
			trials = append(trials, trial{row, slices.Concat(grants[:i], grants[i+1:], others), false})
		}
	}
	return trials
}

func userWith(name string, grants []string) *access.User {
	u := &access.User{Name: name}
	lists := map[string]*[]string{"look": &u.Look, "publish": &u.Publish, "consume": &u.Consume, "manage": &u.Manage}
	for _, grant := range grants {
		verb, pattern, _ := strings.Cut(strings.ReplaceAll(grant, "USER", name), " ")
		*lists[verb] = append(*lists[verb], pattern)
	}
	return u
}

func TestEachMethodNeedsExactlyItsRights(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	admin := amqptest.Channel(t, n.DialAs("root", n.AddUser(&access.User{Name: "root", Admin: true}), ""))
	for _, row := range rights {
		for _, trial := range trialsOf(row) {
			for _, err := range []error{
				second(admin.QueueDelete("new", false, false, false)), admin.ExchangeDelete("new", false, false),
				declareQueue("q", nil)(admin), declareExchange("from", nil)(admin), declareExchange("to", nil)(admin),
				admin.QueueBind("q", "q", "from", false, nil), admin.ExchangeBind("to", "q", "from", false, nil), publishTo("", nil)(admin),
			} {
				require.NoError(t, err)
			}
			conn := n.DialAs("app", n.AddUser(userWith("app", trial.grants)), "")
			ch := amqptest.Channel(t, conn)
			closed := ch.NotifyClose(make(chan *amqp.Error, 1))
			err := row.do(ch)
			if trial.allowed {
				assert.NoError(t, err, "%s with %v", row.methods, trial.grants)
			} else if assert.Error(t, err, "%s needs %s, and has %v", row.methods, row.needs, trial.grants) {
				amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.AccessRefused, "ACCESS_REFUSED - ")
			}
			require.NoError(t, conn.Close(), "a missing right closes only the channel")
		}
	}
}

// Celery gives every task a reply-to, and a worker that only passes tasks on has no right on that queue.
func TestPassingOnARequestNeedsNoRightOnItsReplyQueue(t *testing.T) {
	t.Parallel()
	n, ctx := amqptest.StartSecure(t), t.Context()
	ch := amqptest.Channel(t, n.DialAs("root", n.AddUser(&access.User{Name: "root", Admin: true}), ""))
	require.NoError(t, declareQueue("q", nil)(ch))
	require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{ReplyTo: "answers"}))

	token := n.AddUser(&access.User{Name: "worker", Consume: []string{"q"}, Publish: []string{"q"}})
	worker, got := n.Connect(client.WithCredentials(n.Credentials(token))), make(chan client.Message, 3)
	_, err := worker.Consume(ctx, "q", func(_ context.Context, d *client.Delivery) error { got <- d.Message; return nil })
	require.NoError(t, err)
	request := amqptest.Receive(t, got)
	require.Equal(t, "answers", request.ReplyQueue)

	require.NoError(t, second(worker.Publish(ctx, "q", request)))
	require.NoError(t, second(worker.Route(ctx, client.Route{Keys: []string{"q"}, Message: request})))
	require.Empty(t, amqptest.Receive(t, got).ReplyQueue+amqptest.Receive(t, got).ReplyQueue)
	require.ErrorIs(t, second(worker.Route(ctx, client.Route{Keys: []string{"q"}, ReplyQueue: "answers"})), client.ErrDenied)
}

func TestFirstRefusalForAServerNamedQueueNamesAllMissingRights(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	listen := func(grants ...string) error {
		conn := n.DialAs("app", n.AddUser(userWith("app", grants)), "")
		defer conn.Close()
		ch := amqptest.Channel(t, conn)
		q, err := ch.QueueDeclare("", false, true, true, false, nil)
		if err == nil {
			err = ch.QueueBind(q.Name, "", "amq.fanout", false, nil)
		}
		if err == nil {
			_, err = ch.Consume(q.Name, "", true, false, false, false, nil)
		}
		return err
	}
	const own, source = " amq.gen-USER.*", "consume amq.fanout"
	for want, grants := range map[string][]string{
		`lacks the rights manage, publish and consume on "amq.gen-app.*"`:                   {source},
		`lacks the rights manage and consume on "amq.gen-app.*"`:                            {source, "publish" + own},
		`lacks the rights publish and consume on "amq.gen-app.*"`:                           {source, "manage" + own},
		`lacks the right consume on "amq.gen-app.*", and the right consume on "amq.fanout"`: {"manage" + own, "publish" + own},
		`user app lacks the right consume on "amq.fanout"`:                                  {"manage" + own, "publish" + own, "consume" + own},
	} {
		err, _ := errors.AsType[*amqp.Error](listen(grants...))
		amqptest.RequireError(t, err, amqp.AccessRefused, "ACCESS_REFUSED - access to ")
		assert.Contains(t, err.Reason, want)
	}
	require.NoError(t, listen(source, "manage"+own, "publish"+own, "consume"+own))
}
