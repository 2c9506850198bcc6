package management_test

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/access"
)

// userBody returns a user with the password "secret". RabbitMQ's hash is quicker than ours.
func userBody(tags string) string {
	sum := sha256.Sum256([]byte("saltsecret"))
	return fmt.Sprintf(` {"tags": %q, "password_hash": %q}`, tags, base64.StdEncoding.EncodeToString(append([]byte("salt"), sum[:]...)))
}

func permits(configure, write, read string) string {
	return fmt.Sprintf(` {"configure": %q, "write": %q, "read": %q}`, configure, write, read)
}

var permitsAll = permits(".*", ".*", ".*")

func TestUsersAndPermissionsReadBackAsTheyWereWritten(t *testing.T) {
	c, n := start(t)
	c.want(201, "PUT vhosts/shop")
	c.want(204, "PUT permissions/shop/guest"+permitsAll)
	c.get("permissions/shop/guest").has(permitsAll)
	tool{t, c.node, "anyone", "x"}.want(400, "PUT users/app"+userBody(""))

	c.want(201, "PUT users/app"+userBody("monitoring, own"))
	require.JSONEq(t, `{"name": "app", "tags": ["monitoring", "own"], "limits": {}, "password_hash": ""}`, c.get("users/app").text)
	c.want(404, "GET permissions/shop/app")
	narrow := permits("^$", `^(amq\.default|a-.*)$`, "^a_")
	c.want(201, "PUT permissions/shop/app"+narrow)
	for request, reason := range map[string]string{
		"permissions/shop/app" + permits("", "", ".*-tmp"): "cannot be translated",
		"permissions/shop/guest" + narrow:                  "is an administrator",
		"permissions/shop/nobody" + narrow:                 "does not exist",
		"users/guest" + userBody(""):                       "well-known",
		`users/new {"tags": ""}`:                           "needs a password",
		`users/app {"tags": "", "password_hash": ""}`:      "no password",
	} {
		require.Contains(t, c.want(400, "PUT "+request).text, reason)
	}
	c.get("permissions/shop/app").has(narrow)

	app := tool{t, c.node, "app", "secret"}
	app.get("queues/shop")
	c.want(204, `PUT users/app {"tags": []}`)
	app.want(401, "GET queues/shop")

	_, err := n.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		d.User("app").Consume = []string{"vhost.shop.b.*"}
		return nil
	})
	require.NoError(t, err)
	c.get("permissions/shop/app").has(`{"read": "^(b\\.[^.]+)$"}`)

	c.want(204, "DELETE vhosts/shop")
	c.want(201, "PUT vhosts/shop")
	require.JSONEq(t, "[]", c.get("users/app/permissions").text)
}

func TestAChangeOfUsersKeepsAnAdministrator(t *testing.T) {
	c, n := start(t)
	c.want(400, "DELETE users/guest")
	_, err := n.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		for _, name := range []string{access.DevUser, access.NodeUserPrefix + "a"} { // no tool has their tokens
			token, _ := access.NewToken(name, time.Now(), time.Time{})
			d.Users = append(d.Users, access.User{Name: name, Admin: true, Tokens: []access.Token{token}})
		}
		return nil
	})
	require.NoError(t, err)
	c.want(201, "PUT users/ops"+userBody("administrator"))
	ops := tool{t, c.node, "ops", "secret"}
	ops.want(403, "GET users")
	c.want(201, "PUT permissions/%2F/ops"+permitsAll)
	require.Contains(t, c.want(400, "DELETE permissions/%2F/ops").text, "remove the tag")
	require.Contains(t, ops.want(200, "DELETE permissions/%2F/ops").text, `"revoked":false,"warning":"an administrator keeps all rights`)
	ops.get("permissions/%2F/ops").has(permitsAll)
	ops.want(204, "DELETE users/guest")
	for _, request := range []string{"DELETE users/ops", `PUT users/ops {"tags": ""}`} {
		require.Contains(t, ops.want(400, request).text, "administ")
	}
}

func TestAnyRightAllowsToDeclareAQueueAgainButNotToChangeIt(t *testing.T) {
	c, n := start(t)
	c.want(201, "PUT queues/%2F/q")
	c.want(201, "PUT users/reader"+userBody(""))
	c.want(201, "PUT permissions/%2F/reader"+permits("", "", ".*"))
	conn, err := amqp.Dial(strings.Replace(n.URL, "guest:guest", "reader:secret", 1))
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare("q", true, false, false, false, nil)
	require.NoError(t, err, "0.4.0 has promised it")
	_, err = ch.QueueDeclare("q", true, false, false, false, amqp.Table{"x-max-length": 1})
	require.ErrorContains(t, err, "inequivalent")
}

func TestAProgramMayDoExactlyWhatItsPermissionsAllowInRabbitMQ(t *testing.T) {
	c, n := start(t)
	c.want(201, "PUT queues/%2F/a-q")
	c.want(201, "PUT exchanges/%2F/a-x")
	publish := func(exchange string) func(*amqp.Channel) bool {
		return func(ch *amqp.Channel) bool {
			require.NoError(t, ch.Confirm(false))
			confirm, err := ch.PublishWithDeferredConfirm(exchange, "a-q", false, false, amqp.Publishing{})
			return err == nil && confirm.Wait()
		}
	}
	works := func(_ any, err error) bool { return err == nil }
	steps := []struct {
		name string
		run  func(*amqp.Channel) bool
	}{
		{"declare", func(ch *amqp.Channel) bool {
			return works(ch.QueueDeclare("a-new", true, false, false, false, nil)) && works(ch.QueueDelete("a-new", false, false, false)) &&
				ch.ExchangeDeclare("a-new", "topic", true, false, false, false, nil) == nil && ch.ExchangeDelete("a-new", false, false) == nil
		}},
		{"default", publish("")},
		{"exchange", publish("a-x")},
		{"bind", func(ch *amqp.Channel) bool { return ch.QueueBind("a-q", "k", "a-x", false, nil) == nil }},
		{"unbind", func(ch *amqp.Channel) bool { return ch.QueueUnbind("a-q", "k", "a-x", nil) == nil }},
		{"purge", func(ch *amqp.Channel) bool { return works(ch.QueuePurge("a-q", false)) }},
	}
	for i, want := range []struct{ permits, steps string }{
		{permits("^a-.*", "^a-.*", "^a-.*"), " declare exchange bind unbind purge"},
		{permits("^b-.*", "^b-.*", "^b-.*"), ""},
		{permits("", `^amq\.default$`, ""), " default"},
		{permits(".*", ".*", "^$"), " declare default exchange"},
		{permits("^$", ".*", ".*"), " default exchange bind unbind purge"},
		{permits("", "", ".*"), " purge"},
		{permits(".*", "", ".*"), " declare purge"},
		{permits("^a-q$", "^a-q$", "^a-q$"), " purge"},
		{permits("^a-x$", "^a-x$", "^a-x$"), " exchange"},
	} {
		user, got := fmt.Sprint("u", i), ""
		c.want(201, "PUT users/"+user+userBody(""))
		c.want(201, "PUT permissions/%2F/"+user+want.permits)
		conn, err := amqp.Dial(strings.Replace(n.URL, "guest:guest", user+":secret", 1))
		require.NoError(t, err)
		for _, step := range steps {
			ch, err := conn.Channel()
			require.NoError(t, err)
			if step.run(ch) {
				got += " " + step.name
			}
		}
		require.NoError(t, conn.Close())
		require.Equal(t, want.steps, got, want.permits)
	}
}

func TestPutUserSetsTheLimitOfConnections(t *testing.T) {
	c, _ := start(t)
	c.want(201, "PUT users/app"+strings.Replace(userBody(""), "{", `{"limits": {"max-connections": 5}, `, 1))
	for _, step := range []struct {
		limits string
		status int
		want   string
	}{
		{`null`, 204, `{"max-connections": 5}`},
		{`[]`, 204, `{"max-connections": 5}`},
		{`{"max-connections": 0}`, 400, `{"max-connections": 5}`},
		{`{"max-channels": 9}`, 204, `{"max-connections": 5}`},
		{`{"max-connections": 2, "max-channels": 9}`, 204, `{"max-connections": 2}`},
		{`{"max-connections": -1}`, 204, `{}`},
	} {
		c.want(step.status, `PUT users/app {"tags": "", "limits": `+step.limits+`}`)
		require.JSONEq(t, `{"name": "app", "tags": [], "password_hash": "", "limits": `+step.want+`}`, c.get("users/app").text, step.limits)
	}
}
