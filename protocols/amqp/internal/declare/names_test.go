package declare_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func owner(name string, patterns ...string) *access.User {
	return &access.User{Name: name, Manage: patterns, Publish: patterns, Consume: patterns}
}

func TestVhostsHaveTheirOwnNames(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	token := n.AddUser(owner("ann", ">", "vhost.shop.>"))
	shop, root := n.DialAs("ann", token, "shop"), n.DialAs("ann", token, "/")
	run(t, amqptest.Channel(t, shop), queue("q", 0), queue("a@b", 0), exchange("a@b", "fanout", 0), bind("amq.direct", "q", "k"))
	run(t, amqptest.Channel(t, root), queue("q", durable), queue("vhost.shop.q", durable), publish("amq.direct", "k"), has("q", 0, 0))
	fails("", 404, "no queue 'vhost.shop.q' in vhost 'shop'", has("q", 0, 0), publish("amq.direct", "k"), has("q", 1, 0), has("vhost.shop.q", 0, 0)).run(t, shop)

	native := vhost.Name("shop").Map("a@b")
	labels, err := n.Conn.QueueLabels(t.Context(), native)
	require.NoError(t, err)
	x, err := n.Conn.Exchange(t.Context(), native)
	require.NoError(t, err)
	assert.Equal(t, []string{"a@b", "a@b"}, []string{vhost.Original(native, labels), vhost.Original(native, x.Labels)})
}

func TestAPatternGivesAUserItsServerNamedQueues(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	ch := amqptest.Channel(t, n.DialAs("ann", n.AddUser(owner("ann", "amq.gen-ann.*")), ""))
	first, err := declareQueue(ch, "", exclusive)
	require.NoError(t, err)
	second, err := declareQueue(ch, "", 0)
	require.NoError(t, err)
	assert.Regexp(t, `^amq\.gen-ann\.\w{20,}$`, first.Name)
	assert.NotEqual(t, first.Name, second.Name)
	run(t, ch, publish("", second.Name), has(first.Name, 0, 0), has(second.Name, 1, 0), deleteQueue("", 0, 1))
	amqptest.RequireError(t, queue(first.Name, exclusive)(ch), 403, "reserved prefix")
	fails("", 403, "access to queue 'amq.gen-bob.", queue("", 0)).run(t, n.DialAs("bob", n.AddUser(owner("bob", "amq.gen-ann.*")), ""))
}

// With rights on the reply queues of others, a requester could pause them or divert their replies.
func TestAPatternGivesAUserOnlyItsOwnReplyQueues(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	for _, v := range []vhost.Name{"/", "shop"} {
		ann := strings.Repeat("a", 64) // the longest name gets no hash
		own, requests := []string{v.Map(replyTo+"."+ann) + ".*"}, []string{v.Map("requests")}
		requester := amqptest.Channel(t, n.DialAs(ann, n.AddUser(&access.User{Name: ann, Manage: own, Consume: own, Publish: requests}), string(v)))
		replies, err := requester.Consume(replyTo, "", true, false, false, false, nil)
		require.NoError(t, err)

		token := n.AddUser(&access.User{Name: "server", Manage: requests, Consume: requests, Publish: []string{v.Map(replyTo) + ".>"}})
		responder := amqptest.Channel(t, n.DialAs("server", token, string(v)))
		run(t, responder, queue("requests", 0))
		asked, err := responder.Consume("requests", "", true, false, false, false, nil)
		require.NoError(t, err)
		require.NoError(t, requester.Publish("", "requests", false, false, amqp.Publishing{ReplyTo: replyTo}))
		require.NoError(t, responder.Publish("", amqptest.Receive(t, asked).ReplyTo, false, false, amqp.Publishing{Body: []byte("r")}))
		assert.Equal(t, "r", string(amqptest.Receive(t, replies).Body))

		other := amqptest.Channel(t, n.DialAs("bob", n.AddUser(owner("bob", own...)), string(v)))
		_, err = other.Consume(replyTo, "", true, false, false, false, nil)
		amqptest.RequireError(t, err, 403, "access to queue '"+replyTo+".bob.")
	}
}

func TestAnyRightDeclaresWhatExists(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	topology := []step{queue("q", 0, dlx, "x"), exchange("x", "direct", 0, alternate, "y")}
	run(t, amqptest.Channel(t, n.DialAs("ann", n.AddUser(owner("ann", ">")), "")), append(topology, exchange("secret", "direct", 0))...)
	conn := n.DialAs("bob", n.AddUser(&access.User{Name: "bob", Consume: []string{"q", "r", "x", "y"}}), "")
	denied := func(what string) string {
		return "ACCESS_REFUSED - access to " + what + " in vhost '/' refused for user 'bob'"
	}
	ok("", topology...).run(t, conn)
	for _, s := range []script{
		fails("create a queue", 403, denied("queue 'r'"), queue("r", 0)),
		fails("look at a queue", 403, denied("queue 'secret'"), queue("secret", passive)),
		fails("purge", 403, denied("queue 'q'"), purge("q", 0)),
		fails("delete a queue", 403, denied("queue 'q'"), deleteQueue("q", 0, 0)),
		fails("create an exchange", 403, denied("exchange 'y'"), exchange("y", "direct", 0)),
		fails("delete an exchange", 403, denied("exchange 'x'"), deleteExchange("x", 0)),
		fails("bind to a queue", 403, denied("queue 'q'"), bind("x", "q", "k")),
		fails("bind from an exchange", 403, denied("exchange 'secret'"), bind("secret", "q", "k")),
		fails("unbind", 403, denied("queue 'q'"), unbind("x", "q", "k")),
	} {
		t.Run(s.name, func(t *testing.T) { s.run(t, conn) })
	}
}

func TestANewUserTakesOverDeadLettersAndAlternates(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	for _, user := range []string{"old", "new"} {
		conn := n.DialAs(user, n.AddUser(owner(user, ">")), "")
		ok("", queue("q", 0, dlx, "x"), exchange("x", "direct", 0, alternate, "y")).run(t, conn)
		q, err := n.Conn.Queue(t.Context(), "q")
		require.NoError(t, err)
		x, err := n.Conn.Exchange(t.Context(), "x")
		require.NoError(t, err)
		assert.Equal(t, []string{user, user}, []string{q.DeadLetterOwner, x.Owner})
		n.AddUser(&access.User{Name: user})
	}
}

func TestNothingSpansShards(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	conn := n.Dial() // before the shard, so that its routes are old
	_, err := n.Conn.CreateShard(t.Context(), "far", client.ShardSettings{Replicas: 1})
	require.NoError(t, err)
	far, q := exchange("far.x", "fanout", 0), queue("q", 0)
	runAll(t, conn,
		ok("inside a shard", far, queue("far.q", exclusive, dlx, "", dlk, "far.r"), bind("far.x", "far.q", ""), publish("far.x", ""), has("far.q", 1, 0)),
		fails("a binding", 406, "shard", far, q, bind("far.x", "q", "")),
		fails("an alternate", 406, "shard", exchange("x", "direct", 0, alternate, "far.x")),
		fails("a dead-letter exchange", 406, "shard", queue("q", 0, dlx, "far.x")),
		fails("a dead-letter key", 406, "shard", queue("q", 0, dlx, "", dlk, "far.q")),
	)
}
