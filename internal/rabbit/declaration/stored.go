package declaration

import (
	"bytes"
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// LabelsOf returns at least the labels with the name and the declaration of a listed queue. It
// needs a query only for a very long label.
func LabelsOf(ctx context.Context, c *client.Conn, q *client.QueueInfo) (map[string]string, error) {
	if ListsLabels(q) {
		return map[string]string{vhost.NameLabel: q.AMQPName, vhost.DeclarationLabel: q.AMQPDeclaration}, nil
	}
	labels, err := c.QueueLabels(ctx, q.Name)
	if errors.Is(err, client.ErrNotFound) {
		return nil, nil // it was deleted meanwhile
	}
	return labels, err
}

// ListsLabels reports whether LabelsOf needs no query for a queue.
func ListsLabels(q *client.QueueInfo) bool {
	return len(q.AMQPDeclaration) < api.MaxListedLabelBytes
}

// DeclaredQueue returns how a queue was declared, and whether it is a quorum queue. A native one counts as durable.
func DeclaredQueue(q *client.QueueInfo, labels map[string]string) (_ Queue, quorum bool) {
	d, ok := inLabels(labels)
	if !ok {
		d = queueFields(!q.Rules.Owned, q.Rules.AutoDelete)
	}
	quorum = d.is(argQueueType, typeQuorum)
	return Queue{Durable: d.flag(fieldDurable), Exclusive: q.Rules.Owned, AutoDelete: d.flag(fieldAutoDelete), Arguments: d.declared(queueArguments)}, quorum
}

// DeclaredExchange is like DeclaredQueue.
func DeclaredExchange(native string, e client.Exchange) Exchange {
	d := ofExisting(native, e)
	kind, _ := d.text(fieldType)
	return Exchange{Type: kind, Durable: d.flag(fieldDurable), AutoDelete: e.AutoDelete, Internal: e.Internal, Arguments: d.declared(d.exchangeArguments())}
}

// maxIgnoredBytes is the JSON of ignored arguments that fits into the label of an exchange when it is escaped.
const maxIgnoredBytes = 1024

// withIgnored keeps the given arguments that d lacks, only to show them: Terraform replaces a queue whose
// arguments it cannot read back. They are one text, so that none can pass for vhost.AtLeastOnce.
func (d Declaration) withIgnored(known []argument, given table.Table) Declaration {
	for name := range d.declared(known).All() {
		given = given.Without(string(name))
	}
	if len(given) == 0 || len(given) > maxIgnoredBytes || len(given.String()) > maxIgnoredBytes {
		return d
	}
	return d.with(fieldIgnored, table.Text(given.Sorted().String()))
}

// ShownAs returns the declaration of a queue that reads back with the given arguments, which may name its
// type differently or not at all.
func (d Declaration) ShownAs(given table.Table) Declaration {
	d.entries = d.entries.Without(fieldIgnored)
	if v, _ := given.Get(argQueueType); d.is(argQueueType, typeQuorum) && !table.Equal(v, table.Text(typeQuorum)) {
		d = d.with(fieldTypeImplied, table.Bool(true))
	}
	return d.withIgnored(queueArguments, given)
}

// ShowsType reports whether the queue with these labels reads back with the argument x-queue-type.
func ShowsType(labels map[string]string) bool {
	d, _ := inLabels(labels)
	_, shown := d.declared(queueArguments).Get(argQueueType)
	return shown
}

// Equivalent reports whether both labels have a declaration, and these differ at most in what is only shown.
func Equivalent(a, b map[string]string) bool {
	x, inA := inLabels(a)
	y, inB := inLabels(b)
	return inA && inB && bytes.Equal(x.entries.Without(fieldIgnored, fieldTypeImplied), y.entries.Without(fieldIgnored, fieldTypeImplied))
}

// declared returns the known arguments of d, and the ignored ones.
func (d Declaration) declared(known []argument) (arguments table.Table) {
	if text, ok := d.text(fieldIgnored); ok {
		arguments, _ = table.FromJSON([]byte(text)) // none if an operator has spoiled the label
	}
	for name, v := range d.entries.All() {
		if a := find(known, string(name)); a != nil && (a.name != argQueueType || !d.flag(fieldTypeImplied)) {
			arguments = arguments.With(a.name, v)
		}
	}
	return arguments
}
