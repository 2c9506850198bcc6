package declare

import (
	"context"
	"errors"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

var errDefaultExchange = frame.Errorf(frame.AccessRefused, "operation not permitted on the default exchange")

func (c *Channel) declareExchange(ctx context.Context, m *frame.ExchangeDeclare) (err error) {
	x := c.resource(declaration.KindExchange, m.Exchange)
	switch {
	case x.Name == "":
		return errDefaultExchange
	case m.Passive:
		_, err = c.link.Client.Exchange(ctx, x.Native)
	default:
		_, err = c.declarer().Exchange(ctx, x, declaration.Exchange{Type: m.Type, Durable: m.Durable, AutoDelete: m.AutoDelete,
			Internal: m.Internal, Arguments: m.Arguments})
	}
	return c.errorAbout(x, err)
}

func (c *Channel) deleteExchange(ctx context.Context, m *frame.ExchangeDelete) error {
	x := c.resource(declaration.KindExchange, m.Exchange)
	if x.Name == "" {
		return errDefaultExchange
	}
	if strings.HasPrefix(x.Name, declaration.ReservedPrefix) {
		return frame.Errorf(frame.AccessRefused, "deletion of system %s not allowed", x)
	}
	var opts []client.DeleteOption
	if m.IfUnused {
		opts = append(opts, client.IfUnused())
	}
	switch err := c.link.Client.DeleteExchange(ctx, x.Native, opts...); {
	case errors.Is(err, client.ErrNotFound):
		return nil
	case errors.Is(err, client.ErrInUse):
		return errInUse(x)
	default:
		return c.errorAbout(x, err)
	}
}
