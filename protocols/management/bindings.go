package management

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/table"
)

// ends returns the source and the destination that the path names.
func (c *call) ends() client.BindingFilter {
	return client.BindingFilter{Source: c.vhost.Map(c.path["source"]), Destination: c.vhost.Map(c.destination()), ToExchange: c.path["exchange"] != ""}
}

func (c *call) destination() string { return cmp.Or(c.path["queue"], c.path["exchange"]) }

// propertiesKey returns the text that tells a binding from the others between the same ends.
func propertiesKey(b *client.Binding) string {
	key := strings.ReplaceAll(url.QueryEscape(b.Key), "~", "%7E")
	if len(b.Arguments) > 0 {
		return fmt.Sprintf("%s~%.8x", key, sha256.Sum256(b.Arguments.Sorted()))
	}
	return cmp.Or(key, "~")
}

func (c *call) describeBinding(b *client.Binding, source, destination string) object {
	kind := declaration.KindQueue
	if b.ToExchange {
		kind = declaration.KindExchange
	}
	return object{"vhost": c.vhostOf(b.Destination), "source": source, "destination": destination, "destination_type": kind,
		"routing_key": b.Key, "arguments": b.Arguments, "properties_key": propertiesKey(b)}
}

// bindingList adds bindings to a list.
type bindingList struct {
	*list
	originals map[string]string // of the native names with a hash
}

// addBindings adds the bindings with the ends that the path names, first those of the default exchange.
func addBindings(to *list) error {
	l, f := bindingList{to, map[string]string{}}, to.ends()
	byDefault := l.path["source"] == defaultExchange
	var err error
	switch {
	case l.path["exchange"] == defaultExchange:
		return nil
	case f.ToExchange, f.Source != "" && !byDefault:
	case f.Destination == "":
		err = l.eachQueue(l.addImplicit)
	default:
		var q client.QueueInfo
		if q, err = l.conn.Queue(l.Context(), f.Destination); err == nil {
			err = l.addImplicit(&q)
		}
	}
	switch {
	case err != nil, byDefault:
		return err
	case f != client.BindingFilter{}:
		return l.addBetween(f)
	}
	return l.eachExchange(func(e *client.ExchangeInfo) error {
		if _, err := l.remember(e.Name, e.Labels); err != nil || e.Bindings == 0 {
			return err
		}
		return unlessGone(l.addBetween(client.BindingFilter{Source: e.Name}))
	})
}

// unlessGone ignores the error for something that was deleted meanwhile.
func unlessGone(err error) error {
	if errors.Is(err, client.ErrNotFound) {
		return nil
	}
	return err
}

// addImplicit adds the binding of a queue to the default exchange.
func (l bindingList) addImplicit(q *client.QueueInfo) error {
	labels, err := declaration.LabelsOf(l.Context(), l.conn, q)
	if err != nil {
		return err
	}
	name, err := l.remember(q.Name, labels)
	return cmp.Or(err, l.add("", func() any { return l.describeBinding(&client.Binding{Destination: q.Name, Key: name}, "", name) }))
}

func (l bindingList) addBetween(f client.BindingFilter) error {
	for b, err := range l.conn.Bindings(l.Context(), f) {
		if err != nil {
			return err
		}
		source, sourceErr := l.original(b.Source, true)
		destination, err := l.original(b.Destination, b.ToExchange)
		if err = cmp.Or(sourceErr, err); err == nil {
			err = l.add("", func() any { return l.describeBinding(&b.Binding, source, destination) })
		}
		if unlessGone(err) != nil {
			return err
		}
	}
	return nil
}

// original returns the name by which programs know an end of a binding.
func (l bindingList) original(native string, isExchange bool) (_ string, err error) {
	var e client.ExchangeInfo
	switch name, known := l.originals[native]; {
	case known:
		return name, nil
	case !vhost.IsHashed(native):
	case isExchange:
		e, err = l.conn.Exchange(l.Context(), native)
	default:
		e.Labels, err = l.conn.QueueLabels(l.Context(), native)
	}
	if err != nil {
		return "", err
	}
	return l.remember(native, e.Labels)
}

// remember returns an original name, and keeps it if finding it again would need a query.
func (l bindingList) remember(native string, labels map[string]string) (string, error) {
	name := vhost.Original(native, labels)
	if !vhost.IsHashed(native) {
		return name, nil
	}
	l.originals[native] = name
	return name, l.keep(itemBytes + len(native) + len(name))
}

func bind(c *call) error {
	var body struct {
		Key       string      `json:"routing_key"`
		Arguments table.Table `json:"arguments"`
	}
	if err := c.readBody(&body); err != nil {
		return err
	}
	if c.path["source"] == defaultExchange || c.path["exchange"] == defaultExchange {
		return door.Invalid("operation not permitted on the default exchange")
	}
	f := c.ends()
	b := client.Binding{Source: f.Source, Destination: f.Destination, ToExchange: f.ToExchange, Key: body.Key, Arguments: body.Arguments}
	if err := c.conn.Bind(c.Context(), b); err != nil {
		return err
	}
	c.w.Header().Set("Location", url.PathEscape(c.destination())+"/"+url.QueryEscape(propertiesKey(&b)))
	return c.done(true, nil)
}

// binding returns the binding that the path names. People also write its routing key without escapes.
func (c *call) binding() (client.Binding, error) {
	key := c.path["key"]
	if plain, err := url.QueryUnescape(key); err == nil && !strings.Contains(key, "~") {
		key = propertiesKey(&client.Binding{Key: plain})
	}
	for b, err := range c.conn.Bindings(c.Context(), c.ends()) {
		if err != nil || propertiesKey(&b.Binding) == key {
			return b.Binding, err
		}
	}
	return client.Binding{}, errNotFound
}

func showBinding(c *call) error {
	b, err := c.binding()
	return c.answer(c.describeBinding(&b, c.path["source"], c.destination()), err)
}

func unbind(c *call) error {
	b, err := c.binding()
	if err != nil {
		return err
	}
	return c.done(false, c.conn.Unbind(c.Context(), b))
}
