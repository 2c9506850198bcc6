package management_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

// addApp adds the user app with a permission in the vhost shop.
func (c tool) addApp(tags, permission string) tool {
	c.Helper()
	c.want(201, "PUT users/app"+userBody(tags))
	c.want(201, "PUT permissions/shop/app"+permission)
	return tool{c.T, c.node, "app", "secret"}
}

func (c tool) publishInShop(exchange, key string) {
	c.Helper()
	c.want(200, "POST exchanges/shop/"+exchange+`/publish {"properties": {}, "payload": "m", "payload_encoding": "string", "routing_key": "`+key+`"}`)
}

func (c tool) awaitReady(queue string, want uint64) {
	c.Helper()
	require.Eventually(c, func() bool {
		q, err := c.node.Conn.Queue(c.Context(), "vhost.shop."+queue)
		return err == nil && q.Ready == want
	}, time.Minute, 10*time.Millisecond, "%d messages in %s", want, queue)
}

func TestRoutesOutlastTheirUser(t *testing.T) {
	for name, change := range map[string]string{
		"user":                "DELETE users/app",
		"user in a shard":     "DELETE users/app",
		"permission":          "DELETE permissions/shop/app",
		"narrower permission": "PUT permissions/shop/app" + permits("", "", ".*"),
		"tag":                 `PUT users/app {"tags": ""}`,
	} {
		t.Run(name, func(t *testing.T) {
			c, n := start(t)
			if strings.HasSuffix(name, "shard") {
				_, err := n.Conn.CreateShard(t.Context(), "shop", client.ShardSettings{Replicas: 1, Names: []string{"vhost.shop.>"}})
				require.NoError(t, err)
			}
			c.want(201, "PUT vhosts/shop")
			app := c.addApp("management", permitsAll)
			if name == "tag" { // all its rights are those of the administrator
				_, err := n.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
					*d.User("app") = access.User{Name: "app", Admin: true}
					return nil
				})
				require.NoError(t, err)
			}
			c.want(201, `PUT policies/shop/p {"pattern": "^policy$", "definition": {"dead-letter-exchange": ""}}`)
			for _, request := range []string{
				"PUT queues/shop/out",
				`PUT exchanges/shop/all {"type": "fanout"}`,
				"POST bindings/shop/e/all/q/out",
				`PUT exchanges/shop/none {"type": "direct", "arguments": {"alternate-exchange": "all"}}`,
				`PUT queues/shop/named {"arguments": {"x-message-ttl": 1, "x-dead-letter-exchange": "all"}}`,
				`PUT queues/shop/keyed {"arguments": {"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "out"}}`,
				`PUT queues/shop/keyless {"arguments": {"x-message-ttl": 1, "x-dead-letter-exchange": ""}}`,
				`PUT queues/shop/policy {"arguments": {"x-message-ttl": 1}}`,
				`PUT exchanges/shop/in {"type": "fanout"}`,
				"POST bindings/shop/e/in/q/named", "POST bindings/shop/e/in/q/keyed",
				"POST bindings/shop/e/in/q/keyless", "POST bindings/shop/e/in/q/policy",
				"POST bindings/shop/e/in/e/none",
			} {
				app.want(201, request)
			}
			c.want(204, change)
			c.publishInShop("in", "out")
			c.awaitReady("out", 5)

			c.send("DELETE users/app")
			c.addApp("", permits("", "", ""))
			c.publishInShop("in", "out")
			c.awaitReady("out", 10)
		})
	}
}

func TestDeadLettersOfARemovedUserReachNoForeignQueue(t *testing.T) {
	c, n := start(t)
	c.want(201, "PUT vhosts/shop")
	c.want(201, "PUT vhosts/bank")
	c.want(201, "PUT queues/bank/secret")
	c.want(201, "PUT queues/shop/secret")
	c.want(201, "PUT queues/%2F/secret")
	const keyless = ` {"arguments": {"x-message-ttl": 1, "x-dead-letter-exchange": ""}}`
	// The narrow user comes last, because a later user of that name with all rights would own its route.
	for _, x := range [][2]string{{"whole", ".*"}, {"narrow", "^narrow$"}} {
		queue, write := x[0], x[1]
		app := c.addApp("management", permits(".*", write, ".*"))
		app.want(201, "PUT queues/shop/"+queue+keyless)
		c.want(204, "DELETE users/app")
		c.want(201, "PUT exchanges/shop/"+queue+` {"type": "fanout"}`)
		c.want(201, "POST bindings/shop/e/"+queue+"/q/"+queue)
	}
	c.publishInShop("narrow", "secret")
	c.awaitReady("narrow.dlq", 1)
	c.publishInShop("whole", "vhost.bank.secret")
	c.publishInShop("whole", "secret")
	c.awaitReady("secret", 1)
	c.awaitReady("whole.dlq", 0)
	c.awaitReady("narrow.dlq", 1)
	for _, name := range []string{"vhost.bank.secret", "secret"} {
		q, err := n.Conn.Queue(t.Context(), name)
		require.NoError(t, err)
		require.Zero(t, q.Ready, name)
	}
}

func TestAChangeOfUsersStopsNothingThatCannotBeKept(t *testing.T) {
	c, n := start(t)
	c.want(201, "PUT vhosts/shop")
	app := c.addApp("management", permitsAll)
	app.want(201, `PUT queues/shop/q {"arguments": {"x-dead-letter-exchange": ""}}`)
	_, err := n.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		d.User("app").Publish = []string{"vhost.shop.some"}
		return nil
	})
	require.NoError(t, err)
	require.Contains(t, c.want(400, "DELETE users/app").text, "1 dead-letter target would stop")
}
