package management

import (
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
)

// defaultExchange stands for the exchange without a name in a path.
const defaultExchange = "amq.default"

type exchange struct {
	declared
	Internal bool `json:"internal"`
}

func describeExchange(v vhost.Name, name string, e client.Exchange) exchange {
	d := declaration.DeclaredExchange(e)
	return exchange{declared{name, v, d.Type, d.Durable, d.AutoDelete, d.Arguments}, d.Internal}
}

// builtInExchanges are those of every virtual host.
var builtInExchanges = append([]string{""}, api.StandardExchanges()...)

// eachExchange visits the exchanges of the request's virtual host. A standard one is among them only while
// it has a binding.
func (c *call) eachExchange(visit func(*client.ExchangeInfo) error) error {
	for e, err := range c.conn.Exchanges(c.Context(), c.prefix()) {
		if err == nil && c.covers(e.Name) {
			err = visit(&e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func addExchanges(l *list) error {
	add := func(v vhost.Name, name string, e client.Exchange) error {
		return l.add(name, func() any { return describeExchange(v, name, e) })
	}
	hosts := []*host{{Name: l.vhost}}
	if l.vhost == "" {
		var err error
		if hosts, err = l.survey(); err != nil {
			return err
		}
	}
	for _, h := range hosts {
		for _, name := range builtInExchanges {
			kind, _ := api.StandardExchange(name)
			if err := add(h.Name, name, client.Exchange{Type: kind}); err != nil {
				return err
			}
		}
	}
	return l.eachExchange(func(e *client.ExchangeInfo) error {
		if e.Standard {
			return nil
		}
		return add(l.vhostOf(e.Name), vhost.Original(e.Name, e.Labels), e.Exchange)
	})
}

func (c *call) exchange() declaration.Resource {
	return declaration.NewResource(declaration.KindExchange, c.vhost, c.path["exchange"])
}

func showExchange(c *call) error {
	x := c.exchange()
	if x.Name == defaultExchange {
		return c.answer(describeExchange(c.vhost, "", client.Exchange{}), nil)
	}
	e, err := c.conn.Exchange(c.Context(), x.Native)
	return c.answer(describeExchange(c.vhost, x.Name, e.Exchange), err)
}

func putExchange(c *call) error {
	b, d, err := c.readDeclaration()
	if err != nil {
		return err
	}
	return c.done(d.Exchange(c.Context(), c.exchange(), declaration.Exchange{Type: b.Type, Durable: bool(b.Durable),
		AutoDelete: bool(b.AutoDelete), Internal: bool(b.Internal), Arguments: b.Arguments}))
}

func deleteExchange(c *call) error {
	x := c.exchange()
	if strings.HasPrefix(x.Name, declaration.ReservedPrefix) {
		return door.Invalid("deletion of system %s not allowed", x)
	}
	return c.done(false, c.conn.DeleteExchange(c.Context(), x.Native, c.ifUnused()...))
}
