package management_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/internal/testkit/accepted"
)

// probe has its own vhost with the queue q, the exchange x, a binding between them with the key k, and a message.
type probe struct {
	tool
	vhost string
}

// do sends a request in which $V stands for the vhost, and $F for the field.
func (p probe) do(field, request string) answer {
	return p.send(strings.NewReplacer("$V", p.vhost, "$F", field).Replace(request))
}

// shows returns the check that a request succeeds, and that the answer to the next one has some values.
func shows(request, next, places string) func(probe, string) {
	return func(p probe, field string) {
		a := p.do(field, request)
		assert.Less(p, a.StatusCode, 300, a.text)
		if next != "" {
			a = p.do(field, next)
		}
		a.has(strings.ReplaceAll(places, "$F", field))
	}
}

func refuses(request string) func(probe, string) {
	return func(p probe, field string) {
		a := p.do(field, request)
		assert.Equal(p, 400, a.StatusCode)
		assert.Contains(p, a.text, field)
		q, err := p.node.Conn.Queue(p.Context(), "vhost."+p.vhost+".q")
		assert.NoError(p, err)
		assert.EqualValues(p, 1, q.Ready)
	}
}

// The fields are those of the requests of RabbitMQ 4.4 that change something and that FerryMQ serves.
func TestEachFieldHasAVerdict(t *testing.T) {
	c, _ := start(t)
	const (
		publish = `POST exchanges/$V/x/publish {"routing_key": "k", "payload": "aGk=", `
		get     = `POST queues/$V/q/get {"ackmode": "ack_requeue_true", "count": 2`
	)
	count := 0
	next := func(t *testing.T) probe {
		count++
		p := probe{tool{t, c.node, c.user, c.password}, fmt.Sprintf("v%d", count)}
		for _, request := range []string{"PUT vhosts/$V", "PUT queues/$V/q", "PUT exchanges/$V/x", `POST bindings/$V/e/x/q/q {"routing_key": "k"}`,
			publish + `"properties": {}}`} {
			a := p.do("", request)
			assert.Less(t, a.StatusCode, 300, a.text)
		}
		return p
	}
	stays := func(request string) func(probe, string) {
		return func(p probe, field string) {
			assert.Equal(p, 400, p.do(field, "DELETE "+request+"?$F=true").StatusCode)
			assert.Equal(p, 200, p.do(field, "GET "+request).StatusCode)
		}
	}
	accepted.Run(t, "../../docs/reference/amqp.md", "management API", next,
		// Vhosts.
		accepted.Works("description,tags", shows(`PUT vhosts/$V {"description": "a", "tags": "b"}`, "GET vhosts/$V", `{"description": "a", "tags": ["b"]}`)),
		accepted.Works("default_queue_type defaultqueuetype", shows(`PUT vhosts/$V {"$F": "quorum"}`, "GET vhosts/$V", `{"default_queue_type": "quorum"}`)),
		accepted.Refused("tracing protected_from_deletion", refuses(`PUT vhosts/$V-new {"$F": true}`)),
		accepted.Refused("protection", refuses("POST vhosts/$V/deletion/$F")),
		accepted.Harmless("protected_from_deletion", "a script may repeat it for a vhost that exists, and RabbitMQ protects only by its own route",
			shows(`PUT vhosts/$V {"$F": true, "description": "a"}`, "GET vhosts/$V", `{"description": "a"}`)),

		// Queues, exchanges and bindings.
		accepted.Works("durable,auto_delete,arguments", shows(`PUT queues/$V/r {"durable": false, "auto_delete": true, "arguments": {"x-max-length": 5}}`,
			"GET queues/$V/r", `{"durable": false, "auto_delete": true, "arguments.x-max-length": 5}`)),
		accepted.Works("type,internal", shows(`PUT exchanges/$V/y {"type": "topic", "internal": true}`, "GET exchanges/$V/y", `{"type": "topic", "internal": true}`)),
		accepted.Works("routing_key,arguments", shows(`POST bindings/$V/e/x/e/amq.topic {"routing_key": "a", "arguments": {"b": 1}}`,
			"GET bindings/$V/e/x/e/amq.topic", `{"0.routing_key": "a", "0.arguments.b": 1}`)),
		accepted.Works("if-empty", stays("queues/$V/q")),
		accepted.Works("if-unused", stays("exchanges/$V/x")),
		accepted.Harmless("node", "it places the leader of a queue", shows(`PUT queues/$V/r {"$F": "rabbit@a"}`, "GET queues/$V/r", `{"name": "r"}`)),

		// Messages.
		accepted.Works("payload,payload_encoding,properties", shows(publish+`"payload_encoding": "base64", "properties": {"cluster_id": "a"}}`,
			get+"}", `{"1.payload": "hi", "1.properties.cluster_id": "a"}`)),
		accepted.Works("ackmode,count,encoding,truncate", shows(get+`, "encoding": "base64", "truncate": 1}`, "", `{"#": 1, "0.payload": "YQ=="}`)),
		accepted.Works("protocol", shows(publish+`"$F": "amqp091"}`, get+`, "$F": "amqp091"}`, `{"#": 2}`)),
		accepted.Refused("protocol", refuses(publish+`"$F": "amqp", "header": {"priority": 9}, "message_annotations": {"x-cc": ["a"]}}`)),
		accepted.Refused("protocol", refuses(`POST queues/$V/q/get {"ackmode": "ack_requeue_false", "$F": "amqp"}`)),
		accepted.Refused("ackmode", refuses(`POST queues/$V/q/get {"$F": "modify"}`)),

		// Policies and access. The tests of users check passwords, tags, limits and permissions.
		accepted.Works("pattern,definition,apply-to,priority",
			shows(`PUT policies/$V/p {"pattern": "^q", "definition": {"max-length": 5}, "apply-to": "queues", "priority": 2}`,
				"GET policies/$V/p", `{"pattern": "^q", "definition.max-length": 5, "apply-to": "queues", "priority": 2}`)),
		accepted.Refused("topic-permissions user-limits vhost-limits parameters global-parameters", refuses(`PUT $F/$V/a {}`)))
}
