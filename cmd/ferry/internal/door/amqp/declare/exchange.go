package declare

import (
	"context"
	"errors"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/door/amqp/frame"
	"github.com/ferrymq/ferrymq/internal/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// typeDelayed is the type of an exchange that applies x-delay, and routes as its argument x-delayed-type says.
const typeDelayed = "x-delayed-message"

var errDefaultExchange = frame.Errorf(frame.AccessRefused, "operation not permitted on the default exchange")

func (c *Channel) declareExchange(ctx context.Context, m *frame.ExchangeDeclare) (err error) {
	x := c.resource(kindExchange, m.Exchange)
	switch {
	case x.name == "":
		return errDefaultExchange
	case m.Passive:
		_, err = c.link.Client.Exchange(ctx, x.native)
	default:
		err = c.ensureExchange(ctx, x, m)
	}
	return c.errorAbout(x, err)
}

// ensureExchange creates an exchange, or compares it with the method, as ensureQueue does.
func (c *Channel) ensureExchange(ctx context.Context, x resource, m *frame.ExchangeDeclare) error {
	known := exchangeArguments
	if m.Type == typeDelayed {
		known = delayedArguments
	}
	d, err := exchangeFields(m).withArguments(x, known, m.Arguments)
	if err != nil {
		return err
	}
	e, err := d.exchange(x)
	if err != nil {
		return err
	}
	for range maxRounds {
		switch existing, err := c.link.Client.Exchange(ctx, x.native); {
		case err == nil:
			if err := d.compare(x, known, declarationOfExchange(existing)); err != nil || !existing.Stopped {
				return err
			}
			// The owner of the alternate has lost a right. This user takes it over, if it has the rights.
			if _, err := c.link.Client.CreateExchange(ctx, x.native, e); !errors.Is(err, client.ErrDenied) {
				return err
			}
			return nil
		case !errors.Is(err, client.ErrNotFound):
			return err
		case strings.HasPrefix(x.name, reservedPrefix):
			return x.errReserved()
		}
		if creation, err := c.link.Client.CreateExchange(ctx, x.native, e); err != nil || creation == client.Created {
			return err
		}
	}
	return x.errContended()
}

// exchangeFields returns a declaration without arguments.
func exchangeFields(m *frame.ExchangeDeclare) declaration {
	return declaration{}.with(fieldType, table.Text(m.Type)).with(fieldDurable, table.Bool(m.Durable)).
		with(fieldAutoDelete, table.Bool(m.AutoDelete)).with(fieldInternal, table.Bool(m.Internal))
}

// exchange returns the properties of a new exchange.
func (d declaration) exchange(x resource) (e client.Exchange, err error) {
	alternate, _ := d.text(argAlternate)
	e = client.Exchange{AutoDelete: d.flag(fieldAutoDelete), Internal: d.flag(fieldInternal), Delayed: d.is(fieldType, typeDelayed),
		Alternate: x.vhost.Map(alternate)}
	field := fieldType
	if e.Delayed {
		field = argDelayedType
	}
	name, _ := d.text(field)
	if e.Type, err = api.ParseExchangeType(name); err != nil {
		return e, x.errArgument(field, err.Error())
	}
	e.Labels, err = x.labels(d)
	return e, err
}

// declarationOfExchange returns how an exchange was declared. A standard or native one counts as durable.
func declarationOfExchange(e client.ExchangeInfo) declaration {
	if d, ok := declarationIn(e.Labels); ok {
		return d
	}
	m := frame.ExchangeDeclare{Type: e.Type.String(), Durable: true, AutoDelete: e.AutoDelete, Internal: e.Internal}
	if e.Delayed {
		m.Type = typeDelayed
	}
	d := exchangeFields(&m).with(argDelayedType, table.Text(e.Type.String())) // compared only for typeDelayed
	if e.Alternate != "" {
		d = d.with(argAlternate, table.Text(vhost.Original(e.Alternate, nil)))
	}
	return d
}

func (c *Channel) deleteExchange(ctx context.Context, m *frame.ExchangeDelete) error {
	x := c.resource(kindExchange, m.Exchange)
	if x.name == "" {
		return errDefaultExchange
	}
	if strings.HasPrefix(x.name, reservedPrefix) {
		return frame.Errorf(frame.AccessRefused, "deletion of system %s not allowed", x)
	}
	var opts []client.DeleteOption
	if m.IfUnused {
		opts = append(opts, client.IfUnused())
	}
	switch err := c.link.Client.DeleteExchange(ctx, x.native, opts...); {
	case errors.Is(err, client.ErrNotFound):
		return nil
	case errors.Is(err, client.ErrInUse):
		return x.errInUse()
	default:
		return c.errorAbout(x, err)
	}
}
