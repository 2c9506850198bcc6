package declare

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// This file has the reads that AMQP 1.0 needs, and for which 0-9-1 has no method.

// Description is a queue as RabbitMQ shows it.
type Description struct {
	declaration.Queue
	Vhost     vhost.Name
	Quorum    bool
	Messages  uint64
	Consumers uint32
	Leader    string // "" if none is known
	Replicas  []string
}

// Describe reads a queue. Unlike a passive declaration, it also shows the exclusive queue of another connection.
func (c *Channel) Describe(ctx context.Context, name string) (Description, error) {
	q := c.resource(declaration.KindQueue, name)
	info, err := c.link.Client.Queue(ctx, q.Native)
	var labels map[string]string
	if err == nil {
		labels, err = declaration.LabelsOf(ctx, c.link.Client, &info)
	}
	if err != nil {
		return Description{}, c.errorAbout(q, err)
	}
	d := Description{Vhost: c.link.Vhost, Messages: info.Ready, Consumers: uint32(info.Consumers - info.ConsumersCancelled)}
	d.Queue, d.Quorum = declaration.DeclaredQueue(&info, labels)
	cluster, _ := c.link.Client.Cluster(ctx, client.Stale()) // the nodes are only shown
	for _, g := range cluster.Groups {
		if api.ShardName(g.Shard) == api.ShardName(info.Shard) {
			d.Leader = g.Leader
			for _, m := range g.Members {
				d.Replicas = append(d.Replicas, m.Node)
			}
		}
	}
	return d, nil
}

// CheckTarget returns why the user cannot publish to an exchange, or without one to the queue with the name of a key.
func (c *Channel) CheckTarget(ctx context.Context, exchange, key string) (err error) {
	r := c.resource(declaration.KindExchange, exchange)
	if exchange == "" {
		r = c.resource(declaration.KindQueue, key)
	}
	switch {
	case !c.link.Rules().May(c.user(), access.Publish, r.Native):
		err = &client.Error{Code: api.CodeDenied, Detail: "the user lacks the right publish on " + r.Native}
	case exchange == "":
		_, err = c.link.Client.Queue(ctx, r.Native)
	default:
		_, err = c.link.Client.Exchange(ctx, r.Native)
	}
	return c.errorAbout(r, err)
}

// BoundWith returns the arguments of each binding with these ends and this key.
func (c *Channel) BoundWith(ctx context.Context, source string, kind declaration.Kind, destination, key string) (all []table.Table, _ error) {
	from, to := c.resource(declaration.KindExchange, source), c.resource(kind, destination)
	filter := client.BindingFilter{Source: from.Native, Destination: to.Native, ToExchange: kind == declaration.KindExchange}
	for b, err := range c.link.Client.Bindings(ctx, filter) {
		if errors.Is(err, client.ErrNotFound) {
			return nil, nil
		} else if err != nil {
			return nil, c.errorAbout(from, err)
		}
		if b.Key == key {
			all = append(all, b.Arguments)
		}
	}
	return all, nil
}
