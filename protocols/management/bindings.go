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
	"github.com/ferrymq/ferrymq/transport/api"
)

// ends returns the source and the destination that the path names.
func (c *call) ends() client.BindingFilter {
	return client.BindingFilter{Source: c.vhost.Map(c.path["source"]), Destination: c.vhost.Map(c.destination()), ToExchange: c.path["exchange"] != ""}
}

func (c *call) destination() string { return cmp.Or(c.path["queue"], c.path["exchange"]) }

// propertiesKey returns the text that tells a binding from the others between the same ends. imported is
// the result of isImported.
func propertiesKey(b *client.Binding, imported bool) string {
	key := strings.ReplaceAll(url.QueryEscape(b.Key), "~", "%7E")
	if len(b.Arguments) > 0 {
		if hash := rabbitHash(b.Arguments); imported && hash != "" {
			return key + "~" + hash
		}
		return fmt.Sprintf("%s~%.8x", key, sha256.Sum256(b.Arguments.Sorted()))
	}
	return cmp.Or(key, "~")
}

// isImported reports whether a binding has arguments, and its destination has vhost.BindingKeysLabel.
func (c *call) isImported(b *client.Binding) (bool, error) {
	if len(b.Arguments) == 0 || b.Destination == api.HiddenName {
		return false, nil
	}
	labels, err := c.labelsOf(b.Destination, b.ToExchange)
	return labels[vhost.BindingKeysLabel] != "", err
}

// end is a queue or exchange with its labels.
type end struct {
	native     string
	isExchange bool
	labels     map[string]string
}

// labelsOf returns the labels of an end of a binding. Consecutive bindings often have the same.
func (c *call) labelsOf(native string, isExchange bool) (_ map[string]string, err error) {
	var e client.ExchangeInfo
	switch {
	case c.lastEnd.native == native && c.lastEnd.isExchange == isExchange:
		return c.lastEnd.labels, nil
	case isExchange:
		e, err = c.conn.Exchange(c.Context(), native)
	default:
		e.Labels, err = c.conn.QueueLabels(c.Context(), native)
	}
	if err == nil {
		c.lastEnd = end{native, isExchange, e.Labels}
	}
	return e.Labels, err
}

func (c *call) describeBinding(b *client.Binding, imported bool, source, destination string) object {
	kind := declaration.KindQueue
	if b.ToExchange {
		kind = declaration.KindExchange
	}
	return object{"vhost": c.vhostOf(b.Destination), "source": source, "destination": destination, "destination_type": kind,
		"routing_key": b.Key, "arguments": b.Arguments, "properties_key": propertiesKey(b, imported)}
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
		err = l.eachSummary(l.addImplicit)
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
	return cmp.Or(err, l.add("", func() any { return l.describeBinding(&client.Binding{Destination: q.Name, Key: name}, false, "", name) }))
}

func (l bindingList) addBetween(f client.BindingFilter) error {
	for b, err := range l.conn.Bindings(l.Context(), f) {
		if err != nil {
			return err
		}
		source, sourceErr := l.original(b.Source, true)
		imported, keyErr := l.isImported(&b.Binding)
		destination, err := l.original(b.Destination, b.ToExchange)
		if err = cmp.Or(sourceErr, keyErr, err); err == nil {
			err = l.add("", func() any { return l.describeBinding(&b.Binding, imported, source, destination) })
		}
		if unlessGone(err) != nil {
			return err
		}
	}
	return nil
}

// original returns the name by which programs know an end of a binding.
func (l bindingList) original(native string, isExchange bool) (_ string, err error) {
	var labels map[string]string
	switch name, known := l.originals[native]; {
	case known:
		return name, nil
	case vhost.IsHashed(native):
		labels, err = l.labelsOf(native, isExchange)
	}
	if err != nil {
		return "", err
	}
	return l.remember(native, labels)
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
		Key       string    `json:"routing_key"`
		Arguments arguments `json:"arguments"`
	}
	if err := c.readBody(&body); err != nil {
		return err
	}
	if c.path["source"] == defaultExchange || c.path["exchange"] == defaultExchange {
		return door.Invalid("operation not permitted on the default exchange")
	}
	f := c.ends()
	b := client.Binding{Source: f.Source, Destination: f.Destination, ToExchange: f.ToExchange, Key: body.Key, Arguments: body.Arguments.Table}
	if err := c.conn.Bind(c.Context(), b); err != nil {
		return err
	}
	imported, err := c.isImported(&b)
	if err != nil {
		return err
	}
	c.w.Header().Set("Location", url.PathEscape(c.destination())+"/"+url.QueryEscape(propertiesKey(&b, imported)))
	return c.done(true, nil)
}

// binding returns the binding that the path names. People also write its routing key without escapes.
// Both hashes of its arguments find it.
func (c *call) binding() (client.Binding, error) {
	key := c.path["key"]
	if plain, err := url.QueryUnescape(key); err == nil && !strings.Contains(key, "~") {
		key = propertiesKey(&client.Binding{Key: plain}, false)
	}
	for b, err := range c.conn.Bindings(c.Context(), c.ends()) {
		if err != nil || propertiesKey(&b.Binding, false) == key || propertiesKey(&b.Binding, true) == key {
			return b.Binding, err
		}
	}
	return client.Binding{}, errNotFound
}

func showBinding(c *call) error {
	b, err := c.binding()
	if err != nil {
		return err
	}
	imported, err := c.isImported(&b)
	return c.answer(c.describeBinding(&b, imported, c.path["source"], c.destination()), err)
}

func unbind(c *call) error {
	b, err := c.binding()
	if err != nil {
		return err
	}
	return c.done(false, c.conn.Unbind(c.Context(), b))
}
