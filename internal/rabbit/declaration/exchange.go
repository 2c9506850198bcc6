package declaration

import (
	"errors"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// typeDelayed is the type of an exchange that applies x-delay, and routes as its argument x-delayed-type says.
const typeDelayed = "x-delayed-message"

// The arguments of a consistent-hash exchange.
const (
	argHashHeader   = "hash-header"
	argHashProperty = "hash-property"
)

var hashArguments = []argument{{argHashHeader, shortText}, {argHashProperty, oneOf(api.HashCorrelationID, api.HashMessageID, api.HashTimestamp)}}

// Exchange is how a program declares an exchange.
type Exchange struct {
	Type                          string
	Durable, AutoDelete, Internal bool
	Arguments                     table.Table
}

// OfExchange returns the declaration of an exchange, or why an argument is invalid.
func OfExchange(x Resource, m Exchange) (Declaration, error) {
	d := exchangeFields(m)
	d, err := d.withArguments(x, d.exchangeArguments(), m.Arguments)
	if err == nil && d.is(argDelayedType, client.ExchangeConsistentHash.String()) {
		d, err = d.withArguments(x, hashArguments, m.Arguments)
	}
	return d.withIgnored(d.exchangeArguments(), m.Arguments), err
}

// exchangeArguments returns the arguments that the type of the exchange knows.
func (d Declaration) exchangeArguments() []argument {
	known, routesBy := exchangeArguments, fieldType
	if d.is(fieldType, typeDelayed) {
		known, routesBy = delayedArguments, argDelayedType
	}
	if d.is(routesBy, client.ExchangeConsistentHash.String()) {
		return slices.Concat(known, hashArguments)
	}
	return known
}

// exchangeFields returns a declaration without arguments.
func exchangeFields(m Exchange) Declaration {
	return Declaration{}.with(fieldType, table.Text(m.Type)).with(fieldDurable, table.Bool(m.Durable)).
		with(fieldAutoDelete, table.Bool(m.AutoDelete)).with(fieldInternal, table.Bool(m.Internal))
}

// Exchange returns the properties of a new exchange.
func (d Declaration) Exchange(x Resource) (e client.Exchange, err error) {
	alternate, _ := d.text(argAlternate)
	e = client.Exchange{AutoDelete: d.flag(fieldAutoDelete), Internal: d.flag(fieldInternal), Delayed: d.is(fieldType, typeDelayed),
		Alternate: x.Vhost.Map(alternate)}
	field := fieldType
	if e.Delayed {
		field = argDelayedType
	}
	name, _ := d.text(field)
	if e.Type, err = api.ParseExchangeType(name); err != nil {
		return e, x.errArgument(field, unsupported(err.Error()))
	}
	e.HashHeader, _ = d.text(argHashHeader)
	e.HashProperty, _ = d.text(argHashProperty)
	if e.HashHeader != "" && e.HashProperty != "" {
		return e, x.errArgument(argHashProperty, errors.New("it cannot be combined with hash-header"))
	}
	e.Labels, err = x.labels(d)
	return e, err
}

// CompareExchange returns RabbitMQ's error for the first difference from an existing exchange, or nil.
func (d Declaration) CompareExchange(x Resource, existing client.Exchange) error {
	// RabbitMQ does not compare the hash arguments, so a program may omit them. Other values are refused,
	// because the program would not get the order that it asks for.
	compared := slices.DeleteFunc(slices.Clone(d.exchangeArguments()), func(a argument) bool {
		_, given := d.entries.Get(a.name)
		return !given && find(hashArguments, a.name) != nil
	})
	return d.compare(x, compared, ofExisting(x.Native, existing))
}

// ofExisting returns how an exchange was declared. A standard or native one counts as durable.
func ofExisting(native string, e client.Exchange) Declaration {
	if d, ok := inLabels(e.Labels); ok {
		return d
	}
	m := Exchange{Type: e.Type.String(), Durable: true, AutoDelete: e.AutoDelete, Internal: e.Internal}
	if e.Delayed {
		m.Type = typeDelayed
	}
	d := exchangeFields(m).with(argDelayedType, table.Text(e.Type.String())) // compared only for typeDelayed
	if e.HashHeader != "" {
		d = d.with(argHashHeader, table.Text(e.HashHeader))
	}
	if e.HashProperty != "" {
		d = d.with(argHashProperty, table.Text(e.HashProperty))
	}
	if _, standard := api.StandardExchange(native); e.Alternate != "" && !standard { // a standard one has it from a policy
		d = d.with(argAlternate, table.Text(vhost.Original(e.Alternate, nil)))
	}
	return d
}
