package management_test

import (
	"context"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

const directReplyTo = "amq.rabbitmq.reply-to"

// startCallers returns a node with the users ann and bob, who may only publish to queues of the vhost shop.
func startCallers(t *testing.T) (tool, *amqptest.Node) {
	c, n := start(t)
	c.want(201, "PUT vhosts/shop")
	c.want(201, "PUT queues/shop/calls")
	for _, user := range []string{"ann", "bob"} {
		c.want(201, "PUT users/"+user+userBody(""))
		c.want(201, "PUT permissions/shop/"+user+permits("^$", `^amq\.default$`, "^$"))
	}
	return c, n
}

func consumeReplies(ch *amqp.Channel) (<-chan amqp.Delivery, error) {
	return ch.Consume(directReplyTo, "", true, false, false, false, nil)
}

func TestDirectReplyToNeedsOnlyAPermissionInTheVhost(t *testing.T) {
	for name, prepare := range map[string]func(tool){
		"alone": func(tool) {},
		"under a policy": func(c tool) {
			c.want(201, `PUT policies/shop/all {"pattern": "^amq", "definition": {"dead-letter-exchange": "dead"}}`)
			c.want(201, `PUT operator-policies/shop/all {"pattern": "^amq", "definition": {"max-length": 9}}`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c, n := startCallers(t)
			prepare(c)
			_, err := n.Conn.Consume(t.Context(), "vhost.shop.calls", func(ctx context.Context, d *client.Delivery) error {
				return d.Respond(ctx, client.Message{Body: []byte("pong")})
			})
			require.NoError(t, err)
			ch := amqptest.Channel(t, n.DialAs("ann", "secret", "shop"))
			replies, err := consumeReplies(ch)
			require.NoError(t, err)
			require.NoError(t, ch.Publish("", "calls", false, false, amqp.Publishing{ReplyTo: directReplyTo}))
			require.Equal(t, "pong", string(amqptest.Receive(t, replies).Body))
			c.get("permissions/shop/ann").has(permits("^$", `^amq\.default$`, "^$"))
		})
	}
}

func TestDirectReplyToWorksInAShardOfItsOwn(t *testing.T) {
	c, n := startCallers(t)
	c.want(204, "PUT permissions/shop/ann"+permits("^$", "^$", "^calls$"))
	_, err := n.Conn.CreateShard(t.Context(), "replies", client.ShardSettings{Replicas: 1})
	require.NoError(t, err)
	_, err = n.Conn.AssignNames(t.Context(), "replies", "vhost.shop."+directReplyTo+".>")
	require.NoError(t, err)
	_, err = consumeReplies(amqptest.Channel(t, n.DialAs("ann", "secret", "shop")))
	require.NoError(t, err)
}

func TestDirectReplyToGivesNoOtherRight(t *testing.T) {
	c, n := startCallers(t)
	bob := amqptest.Channel(t, n.DialAs("bob", "secret", "shop"))
	_, err := consumeReplies(bob)
	require.NoError(t, err)
	ofBob := c.get("queues/shop").at("0.name").(string)
	require.Contains(t, ofBob, directReplyTo+".bob.")

	ann := n.DialAs("ann", "secret", "shop")
	for _, queue := range []string{ofBob, "calls", directReplyTo + ".anne.x", directReplyTo + ".ann.x.y", "x." + directReplyTo + ".ann.x"} {
		_, err = amqptest.Channel(t, ann).Consume(queue, "", true, false, false, false, nil)
		amqptest.RequireError(t, err, amqp.AccessRefused, "refused for user 'ann'")
		_, err = amqptest.Channel(t, ann).QueueDelete(queue, false, false, false)
		amqptest.RequireError(t, err, amqp.AccessRefused, "refused for user 'ann'")
	}
	_, err = amqptest.Channel(t, ann).QueueDeclare("", false, true, true, false, nil)
	amqptest.RequireError(t, err, amqp.AccessRefused, "refused for user 'ann'")
	err = amqptest.Channel(t, ann).ExchangeDeclare(directReplyTo+".ann.x", "fanout", true, false, false, false, nil)
	amqptest.RequireError(t, err, amqp.AccessRefused, "reserved prefix")
	_, err = amqptest.Channel(t, ann).QueueDeclare(directReplyTo+".ann.x", true, false, false, false, nil)
	amqptest.RequireError(t, err, amqp.NotFound, "no queue")
	_, err = consumeReplies(amqptest.Channel(t, n.DialAs("ann", "secret", "/")))
	amqptest.RequireError(t, err, amqp.AccessRefused, "refused for user 'ann'")

	// Other protocols could create a lasting queue with such a name.
	account := &access.Account{Permissions: []access.Permission{{Vhost: "shop"}}}
	token := n.AddUser(&access.User{Name: "eve", RabbitMQ: account})
	native := n.Connect(client.WithCredentials(n.Credentials(token)))
	_, err = native.Queue(t.Context(), vhost.Name("shop").Map(directReplyTo+".eve.x"))
	require.ErrorIs(t, err, client.ErrDenied)
}

func TestDirectReplyToEndsWithThePermission(t *testing.T) {
	c, n := startCallers(t)
	c.want(204, "PUT permissions/shop/ann"+permits("^$", "^$", "^$"))
	conn := n.DialAs("ann", "secret", "shop")
	closed := conn.NotifyClose(make(chan *amqp.Error, 1))
	_, err := consumeReplies(amqptest.Channel(t, conn))
	require.NoError(t, err)
	c.want(204, "DELETE permissions/shop/ann")
	require.Equal(t, amqp.ConnectionForced, amqptest.Receive(t, closed).Code)
}

func TestListsHideTheReplyQueuesOfOtherUsers(t *testing.T) {
	c, n := startCallers(t)
	for _, user := range []string{"ann", "bob"} {
		c.want(204, "PUT users/"+user+` {"tags": "management"}`)
		c.want(204, "PUT permissions/shop/"+user+permitsAll)
		_, err := consumeReplies(amqptest.Channel(t, n.DialAs(user, "secret", "shop")))
		require.NoError(t, err)
	}
	for _, route := range []string{"queues", "queues/shop", "queues/shop?page=1&name=reply", "bindings"} {
		text := tool{t, c.node, "ann", "secret"}.get(route).text
		require.Contains(t, text, directReplyTo+".ann.", route)
		require.NotContains(t, text, directReplyTo+".bob.", route)
		require.Contains(t, c.get(route).text, directReplyTo+".bob.", "an administrator sees all")
	}
	eve := n.Connect(client.WithCredentials(n.Credentials(n.AddUser(&access.User{Name: "eve", Look: []string{"vhost.shop.>"}}))))
	for q, err := range eve.Queues(t.Context(), "") {
		require.NoError(t, err)
		require.NotContains(t, q.Name, directReplyTo)
	}
	for consumer, err := range eve.Consumers(t.Context(), "") {
		t.Errorf("eve sees the consumer %v: %v", consumer, err)
	}
}
