package declaration

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// LabelsOf returns at least the labels with the name and the declaration of a listed queue. It
// needs a query only for a very long label, or for a name that an older node has left out.
func LabelsOf(ctx context.Context, c *client.Conn, q *client.QueueInfo) (map[string]string, error) {
	if len(q.AMQPDeclaration) < api.MaxListedLabelBytes && (q.AMQPName != "" || !vhost.IsHashed(q.Name)) {
		return map[string]string{vhost.NameLabel: q.AMQPName, vhost.DeclarationLabel: q.AMQPDeclaration}, nil
	}
	labels, err := c.QueueLabels(ctx, q.Name)
	if errors.Is(err, client.ErrNotFound) || errors.Is(err, client.ErrUnsupported) {
		return nil, nil // it was deleted meanwhile, or the cluster has no labels yet
	}
	return labels, err
}

// DeclaredQueue returns how a queue was declared, with the known arguments. A native one counts as durable.
func DeclaredQueue(q *client.QueueInfo, labels map[string]string) Queue {
	d, ok := inLabels(labels)
	if !ok {
		d = queueFields(!q.Rules.Owned, q.Rules.AutoDelete)
	}
	return Queue{Durable: d.flag(fieldDurable), Exclusive: q.Rules.Owned, AutoDelete: d.flag(fieldAutoDelete), Arguments: d.declared(queueArguments)}
}

// DeclaredExchange is like DeclaredQueue.
func DeclaredExchange(e client.Exchange) Exchange {
	d := ofExisting(e)
	kind, _ := d.text(fieldType)
	return Exchange{Type: kind, Durable: d.flag(fieldDurable), AutoDelete: e.AutoDelete, Internal: e.Internal, Arguments: d.declared(d.exchangeArguments())}
}

func (d Declaration) declared(known []argument) (arguments table.Table) {
	for name, v := range d.entries.All() {
		if a := find(known, string(name)); a != nil {
			arguments = arguments.With(a.name, v)
		}
	}
	return arguments
}
