package management

import (
	"cmp"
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
	Internal bool          `json:"internal"`
	Stats    exchangeStats `json:"message_stats"`
}

func (c *call) describeExchange(v vhost.Name, name string, e *client.ExchangeInfo) exchange {
	d, m := declaration.DeclaredExchange(e.Name, e.Exchange), meter{rates: c.rates}
	return exchange{declared{name, v, d.Type, d.Durable, d.AutoDelete, d.Arguments}, d.Internal, m.exchangeStats(e)}
}

// builtInExchanges are those of every virtual host.
var builtInExchanges = append([]string{""}, api.StandardExchanges()...)

// eachExchange visits the exchanges of the request's virtual host. A standard one is among them only while
// it has a binding or an alternate.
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

// builtInTraffic has the counters in and out of the built-in exchanges that have had a message, by native name.
type builtInTraffic map[string][2]uint64

func (c *call) readBuiltInTraffic() (builtInTraffic, error) {
	all := builtInTraffic{}
	for e, err := range c.conn.Internal().BuiltInExchanges(c.Context(), c.prefix()) {
		if err != nil {
			return nil, err
		}
		if c.covers(e.Name) {
			all[e.Name] = [2]uint64{e.PublishedIn, e.PublishedOut}
		}
	}
	return all, nil
}

// exchange returns one of builtInExchanges.
func (t builtInTraffic) exchange(v vhost.Name, name string) *client.ExchangeInfo {
	kind, _ := api.StandardExchange(name)
	native := v.Prefix() + cmp.Or(name, defaultExchange)
	return &client.ExchangeInfo{Name: native, Exchange: client.Exchange{Type: kind}, PublishedIn: t[native][0], PublishedOut: t[native][1]}
}

func addExchanges(l *list) error {
	add := func(v vhost.Name, name string, e *client.ExchangeInfo) error {
		return l.add(name, func() any { return l.describeExchange(v, name, e) })
	}
	traffic, err := l.readBuiltInTraffic()
	if err != nil {
		return err
	}
	hosts := []*host{{Name: l.vhost}}
	if l.vhost == "" {
		if hosts, err = l.hostsWithoutSums(); err != nil {
			return err
		}
	}
	for _, h := range hosts {
		for _, name := range builtInExchanges {
			if err := add(h.Name, name, traffic.exchange(h.Name, name)); err != nil {
				return err
			}
		}
	}
	return l.eachExchange(func(e *client.ExchangeInfo) error {
		if e.Standard {
			return nil
		}
		return add(l.vhostOf(e.Name), vhost.Original(e.Name, e.Labels), e)
	})
}

func (c *call) exchange() declaration.Resource {
	return declaration.NewResource(declaration.KindExchange, c.vhost, c.path["exchange"])
}

func showExchange(c *call) error {
	x := c.exchange()
	if x.Name == defaultExchange {
		traffic, err := c.readBuiltInTraffic()
		if err != nil {
			return err
		}
		return c.answer(c.describeExchange(c.vhost, "", traffic.exchange(c.vhost, "")), nil)
	}
	e, err := c.conn.Exchange(c.Context(), x.Native)
	if err != nil {
		return err
	}
	return c.answer(c.describeExchange(c.vhost, x.Name, &e), nil)
}

func putExchange(c *call) error {
	b, d, err := c.readDeclaration()
	if err != nil {
		return err
	}
	return c.done(d.Exchange(c.Context(), c.exchange(), declaration.Exchange{Type: b.Type, Durable: bool(b.Durable),
		AutoDelete: bool(b.AutoDelete), Internal: bool(b.Internal), Arguments: b.Arguments.Table}))
}

func deleteExchange(c *call) error {
	x := c.exchange()
	if strings.HasPrefix(x.Name, declaration.ReservedPrefix) {
		return door.Invalid("deletion of system %s not allowed", x)
	}
	return c.done(false, c.conn.DeleteExchange(c.Context(), x.Native, c.ifUnused()...))
}
