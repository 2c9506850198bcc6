package manage

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/table"
)

// binding is a binding as a request names it. One of queue and exchange is its destination.
type binding struct {
	source, queue, exchange, key string
	arguments                    table.Table
}

func (b *binding) check() error {
	if b.source == "" || (b.queue == "") == (b.exchange == "") {
		return invalid("a binding needs a source, and either a queue or an exchange as its destination")
	}
	return cmp.Or(checkLength(b.source), checkLength(b.queue), checkLength(b.exchange), checkLength(b.key))
}

// destination also returns the name of its parameter in a path.
func (b *binding) destination() (kind declaration.Kind, name, parameter string) {
	if b.queue != "" {
		return declaration.KindQueue, b.queue, "dstq"
	}
	return declaration.KindExchange, b.exchange, "dste"
}

func (s *Server) bind(ctx context.Context, body amqp10.Value) error {
	var b binding
	err := read(body, fields{"source": &b.source, "destination_queue": &b.queue, "destination_exchange": &b.exchange,
		"binding_key": &b.key, "arguments": &b.arguments})
	var m frame.Method = &frame.QueueBind{Exchange: b.source, Queue: b.queue, RoutingKey: b.key, Arguments: b.arguments}
	if b.queue == "" {
		m = &frame.ExchangeBind{Source: b.source, Destination: b.exchange, RoutingKey: b.key, Arguments: b.arguments}
	}
	return s.declare(ctx, m, cmp.Or(err, b.check()))
}

// find returns the bindings that a query names, and its digest of their arguments.
func (s *Server) find(ctx context.Context, query string) (all []binding, digest string, err error) {
	v, err := url.ParseQuery(query)
	if err != nil {
		return nil, "", invalid("cannot read %.100q: %v", query, err)
	}
	b := binding{source: v.Get("src"), queue: v.Get("dstq"), exchange: v.Get("dste"), key: v.Get("key")}
	if err := b.check(); err != nil {
		return nil, "", err
	}
	kind, name, _ := b.destination()
	found, err := s.Queues.BoundWith(ctx, b.source, kind, name, b.key)
	for _, b.arguments = range found {
		all = append(all, b)
	}
	return all, v.Get("args"), err
}

// digest distinguishes bindings that differ only in their arguments.
func (b *binding) digest() string {
	if len(b.arguments) == 0 {
		return ""
	}
	return fmt.Sprintf("%.8x", sha256.Sum256(b.arguments.Sorted()))
}

func (s *Server) listBindings(ctx context.Context, query string) (amqp10.Value, error) {
	all, _, err := s.find(ctx, strings.ReplaceAll(query, ";", "%3B")) // Java does not escape it
	var list []amqp10.Value
	for _, b := range all {
		kind, name, parameter := b.destination()
		location := fmt.Sprintf("/bindings/src=%s;%s=%s;key=%s;args=%s",
			sections.Escape(b.source), parameter, sections.Escape(name), sections.Escape(b.key), b.digest())
		list = append(list, object("source", b.source, "destination_"+string(kind), name, "binding_key", b.key,
			"arguments", sections.FromTable(b.arguments), "location", location))
	}
	return amqp10.List(list...), err
}

// unbind removes the binding at a location. RabbitMQ's Go client sends no digest, whatever the arguments. So without
// one, the only binding with these ends and this key is meant.
func (s *Server) unbind(ctx context.Context, location string) error {
	all, digest, err := s.find(ctx, strings.NewReplacer(";", "&", "+", "%2B", "&", "%26").Replace(location))
	for _, b := range all {
		if b.digest() != digest && (digest != "" || len(all) > 1) {
			continue
		}
		if b.queue == "" {
			return s.declare(ctx, &frame.ExchangeUnbind{Source: b.source, Destination: b.exchange, RoutingKey: b.key, Arguments: b.arguments}, nil)
		}
		return s.declare(ctx, &frame.QueueUnbind{Exchange: b.source, Queue: b.queue, RoutingKey: b.key, Arguments: b.arguments}, nil)
	}
	if digest == "" && len(all) > 1 {
		return invalid("%d bindings with different arguments have these ends and this key: name one by its location in GET /bindings", len(all))
	}
	return err
}
