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
		err = c.ensureExchange(ctx, x, m)
	}
	return c.errorAbout(x, err)
}

// ensureExchange creates an exchange, or compares it with the method, as ensureQueue does.
func (c *Channel) ensureExchange(ctx context.Context, x declaration.Resource, m *frame.ExchangeDeclare) error {
	d, err := declaration.OfExchange(x, declaration.Exchange{Type: m.Type, Durable: m.Durable, AutoDelete: m.AutoDelete,
		Internal: m.Internal, Arguments: m.Arguments})
	if err != nil {
		return err
	}
	e, err := d.Exchange(x)
	if err != nil {
		return err
	}
	for range maxRounds {
		switch existing, err := c.link.Client.Exchange(ctx, x.Native); {
		case err == nil:
			if err := d.CompareExchange(x, existing.Exchange); err != nil || !existing.Stopped {
				return err
			}
			// The owner of the alternate has lost a right. This user takes it over, if it has the rights.
			if _, err := c.link.Client.CreateExchange(ctx, x.Native, e); !errors.Is(err, client.ErrDenied) {
				return err
			}
			return nil
		case !errors.Is(err, client.ErrNotFound):
			return err
		case strings.HasPrefix(x.Name, declaration.ReservedPrefix):
			return errReserved(x)
		}
		if creation, err := c.link.Client.CreateExchange(ctx, x.Native, e); err != nil || creation == client.Created {
			return err
		}
	}
	return errContended(x)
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
