// Package manage answers the requests on RabbitMQ's management link of AMQP 1.0. They look like those of HTTP: a method,
// a path and a body. Package declare carries them out, so this one only translates.
package manage

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/declare"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Server serves one link. Its calls must not overlap.
type Server struct {
	Queues *declare.Channel
	Renew  func(token string) error // goes on with a new secret
	Holds  func()                   // is called before an exclusive queue is declared
}

// Serve returns the status and the body of the answer to a request with a checked body. RabbitMQ's Java client takes
// any other status than 201 for a collision of the name that it has made up.
func (s *Server) Serve(ctx context.Context, method, target string, body amqp10.Value) (status int, answer amqp10.Value, err error) {
	switch answer, err = s.serve(ctx, method, target, body); {
	case answer == nil:
		return http.StatusNoContent, nil, err
	case method == "PUT" && s.Queues.Created():
		return http.StatusCreated, answer, err
	}
	return http.StatusOK, answer, err
}

func (s *Server) serve(ctx context.Context, method, target string, body amqp10.Value) (amqp10.Value, error) {
	path, query, _ := strings.Cut(target, "?")
	segments := strings.Split(path, "/")
	var name string
	if len(segments) > 2 && segments[1] != "auth" {
		name, segments[2] = segments[2], "*"
	}
	route := method + " " + strings.Join(segments, "/")
	if route == "DELETE /bindings/*" {
		return nil, s.unbind(ctx, name)
	}
	name, err := Unescape(name)
	if err != nil || (name == "" && strings.Contains(route, "*")) {
		return nil, cmp.Or(err, invalid("the path %.100q lacks a name", path))
	}
	switch route {
	case "GET /queues/*":
		d, err := s.Queues.Describe(ctx, name)
		return describe(name, &d), err
	case "PUT /queues/*":
		return s.putQueue(ctx, name, body)
	case "DELETE /queues/*":
		return counted(s.Queues.Declare(ctx, &frame.QueueDelete{Queue: name}))
	case "DELETE /queues/*/messages":
		return counted(s.Queues.Declare(ctx, &frame.QueuePurge{Queue: name}))
	case "PUT /exchanges/*":
		m := frame.ExchangeDeclare{Exchange: name, Type: "direct", Durable: true}
		err = read(body, fields{"type": &m.Type, "durable": &m.Durable, "auto_delete": &m.AutoDelete, "internal": &m.Internal, "arguments": &m.Arguments})
		return nil, s.declare(ctx, &m, err)
	case "DELETE /exchanges/*":
		return nil, s.declare(ctx, &frame.ExchangeDelete{Exchange: name}, nil)
	case "POST /bindings":
		return nil, s.bind(ctx, body)
	case "GET /bindings":
		return s.listBindings(ctx, query)
	case "PUT /auth/tokens":
		if body.Type() != amqp10.TypeBinary {
			return nil, invalid("the token must be a binary value")
		}
		return nil, s.Renew(string(body.Data()))
	}
	return nil, frame.Errorf(frame.NotImplemented, "the request %.16s %.100s is not supported", method, path)
}

func invalid(format string, args ...any) error {
	return frame.Errorf(frame.CommandInvalid, format, args...)
}

// Unescape returns the name or routing key in a segment of an address.
func Unescape(segment string) (string, error) {
	name, err := url.PathUnescape(segment)
	if err != nil {
		return "", invalid("%.100q is not percent-encoded: write %%25 for a percent sign", segment)
	}
	return name, checkLength(name)
}

func checkLength(name string) error {
	if len(name) > table.MaxName {
		return invalid("%.40q... has %d bytes, and a name or key has at most %d", name, len(name), table.MaxName)
	}
	return nil
}

// declare carries out a method, unless reading it has failed.
func (s *Server) declare(ctx context.Context, m frame.Method, err error) error {
	if err == nil {
		_, err = s.Queues.Declare(ctx, m)
	}
	return err
}

// fields has the variable for each key of a body: a *bool, a *string or a *table.Table.
type fields map[string]any

func read(body amqp10.Value, into fields) error {
	if body.Type() != amqp10.TypeMap {
		return invalid("the body of the request must be a map")
	}
	for key, v := range body.Entries() {
		ok := false
		switch field := into[key.Text()].(type) {
		case *bool:
			*field, ok = v.Bool(), v.Type() == amqp10.TypeBoolean
		case *string:
			*field, ok = v.Text(), v.IsText() && checkLength(v.Text()) == nil
		case *table.Table:
			*field, ok = sections.ToTable(v)
		default:
			return invalid("the field %.64q is unknown", key.Text())
		}
		if !ok {
			return invalid("the field %q has a value of the wrong type, or one that is too long", key.Text())
		}
	}
	return nil
}

// object returns a map. Names and values alternate.
func object(entries ...any) amqp10.Value {
	values := make([]amqp10.Value, len(entries))
	for i, entry := range entries {
		switch x := entry.(type) {
		case string:
			values[i] = amqp10.String(x)
		case bool:
			values[i] = amqp10.Bool(x)
		case amqp10.Value:
			values[i] = x
		}
	}
	return amqp10.Map(values...)
}

func (s *Server) putQueue(ctx context.Context, name string, body amqp10.Value) (amqp10.Value, error) {
	m := frame.QueueDeclare{Queue: name, Durable: true}
	err := read(body, fields{"durable": &m.Durable, "exclusive": &m.Exclusive, "auto_delete": &m.AutoDelete, "arguments": &m.Arguments})
	if m.Exclusive {
		s.Holds()
	}
	if err := s.declare(ctx, &m, err); err != nil {
		return nil, err
	}
	d, err := s.Queues.Describe(ctx, name)
	d.Arguments = withTypesOf(m.Arguments, d.Arguments)
	return describe(name, &d), err
}

// withTypesOf returns the stored arguments, whose integers all have 64 bits, with the types that were given.
func withTypesOf(given, stored table.Table) (t table.Table) {
	for name, v := range stored.All() {
		if own, has := given.Get(string(name)); has && table.Equal(own, v) {
			v = own
		}
		t = table.Append(t, string(name), v)
	}
	return t
}

// describe has the types of RabbitMQ, because its Go client panics at others. Its clients declare every queue as
// durable, which an exclusive one does not store.
func describe(name string, d *declare.Description) amqp10.Value {
	kind := policy.Classic
	if d.Quorum {
		kind = policy.Quorum
	}
	var replicas []amqp10.Value
	for _, node := range d.Replicas {
		replicas = append(replicas, amqp10.String(node))
	}
	return object("name", name, "vhost", string(d.Vhost), "type", string(kind), "durable", d.Durable || d.Exclusive, "exclusive", d.Exclusive,
		"auto_delete", d.AutoDelete, "arguments", sections.FromTable(d.Arguments), "leader", d.Leader,
		"replicas", amqp10.Array(amqp10.TypeString, replicas...),
		"message_count", amqp10.Ulong(d.Messages), "consumer_count", amqp10.Uint(d.Consumers))
}

func counted(answer frame.Method, err error) (amqp10.Value, error) {
	var count uint32
	switch m := answer.(type) {
	case *frame.QueueDeleteOk:
		count = m.MessageCount
	case *frame.QueuePurgeOk:
		count = m.MessageCount
	}
	return object("message_count", amqp10.Ulong(uint64(count))), err
}
