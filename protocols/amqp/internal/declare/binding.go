package declare

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/table"
)

// request is a binding as the four methods that bind and unbind name it.
type request struct {
	source      string
	kind        declaration.Kind // of the destination
	destination string
	key         string
	arguments   table.Table
}

func (c *Channel) bind(ctx context.Context, r request) error {
	if c.lastIsOwn && r.kind == declaration.KindQueue && (r.destination == "" || r.destination == c.lastQueue) {
		return c.changeBinding(ctx, r, c.link.Client.Bind)
	}
	return c.changeBinding(ctx, r, c.link.Client.Internal().Rebind)
}

func (c *Channel) unbind(ctx context.Context, r request) error {
	return c.changeBinding(ctx, r, c.link.Client.Unbind)
}

func (c *Channel) changeBinding(ctx context.Context, r request, change func(context.Context, client.Binding) error) (err error) {
	from, to := c.resource(declaration.KindExchange, r.source), c.resource(r.kind, r.destination)
	if r.kind == declaration.KindQueue && r.destination == "" {
		if to, err = c.queue(""); err != nil {
			return err
		}
		if r.key == "" {
			r.key = to.Name
		}
	}
	if from.Name == "" || (to.Kind == declaration.KindExchange && to.Name == "") {
		return errDefaultExchange
	}
	b := client.Binding{Source: from.Native, Destination: to.Native, ToExchange: to.Kind == declaration.KindExchange, Key: r.key, Arguments: r.arguments}
	err = channel.WhileDetached(ctx, func() error { return change(ctx, b) })
	if refusal := c.serverNamedRefusal(err, to, access.Bind, from.Native); refusal != nil {
		return refusal
	}
	if errors.Is(err, client.ErrNotFound) || errors.Is(err, client.ErrDenied) {
		// The error does not say which end it means. The source is at fault if it cannot even be read.
		switch _, sourceErr := c.link.Client.Exchange(ctx, from.Native); {
		case errors.Is(sourceErr, client.ErrDenied) && errors.Is(err, client.ErrDenied):
			return c.errorAbout(from, err) // only err names the right
		case sourceErr != nil:
			return c.errorAbout(from, sourceErr)
		}
	}
	return c.errorAbout(to, err)
}
