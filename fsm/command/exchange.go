package command

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// This file has the commands for exchanges and bindings, as AMQP has them (see package exchange).
// Snapshots use the same encoding of an exchange and a binding, through the exported functions at the
// end.

// KeepsExchanges reports whether the state can have exchanges and bindings.
func (v Version) KeepsExchanges() bool { return v >= VersionTakes }

// VersionHash is the first version with consistent-hash exchanges.
const VersionHash Version = 5

// VersionSNS is the first version with ExchangeRelabel, api.CauseIDReused and the query for the keys of an exchange.
const VersionSNS Version = 10

// VersionLargeTopics is the first version in which SNS's topics and subscriptions have the limits of package snstopic.
const VersionLargeTopics Version = 11

// VersionMarks is the first version with routed.Mark, in which a topic of SNS takes no other messages.
const VersionMarks Version = 11

// VersionDeliveryTime is the first version in which AMQP's header x-opt-delivery-time delays a routed message.
const VersionDeliveryTime Version = 11

// VersionSubscriptions is the first version in which Bind and Unbind can have a condition.
const VersionSubscriptions Version = 11

// KeepsSubscriptions reports whether a subscription of SNS can precede and outlive its queue.
func (v Version) KeepsSubscriptions() bool { return v >= VersionSubscriptions }

// ExchangeCreate makes an exchange unless it exists.
type ExchangeCreate struct {
	OpHeader
	Name     string
	Exchange api.Exchange
	// PolicyOwner is set by the node if the alternate exchange comes from a policy. The alternate then
	// depends on the rights of this user. With it, an existing exchange that differs in nothing else gets the
	// alternate too, or loses its alternate if the command names the exchange as its own alternate.
	PolicyOwner string
}

func (*ExchangeCreate) Kind() Kind { return KindExchangeCreate }
func (x *ExchangeCreate) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Name)
	f.exchange(&x.Exchange)
	// The command ends with no optional field, with PolicyOwner, or with PolicyOwner and both hash fields. This
	// code both writes and reads (f.reads), and a reader tells the three forms apart by the bytes that are left.
	// So PolicyOwner is written even if it is empty when the hash fields follow.
	if e := &x.Exchange; e.HashHeader != "" || e.HashProperty != "" || (f.reads && f.in.Left() > 0) {
		f.text(&x.PolicyOwner)
		if !f.reads || f.in.Left() > 0 { // before VersionHash, the command ends here
			f.text(&e.HashHeader)
			f.text(&e.HashProperty)
		}
		return
	}
	f.lastText(&x.PolicyOwner) // without hash fields, it is written only if it is set
}

// ExchangeDelete deletes an exchange and the bindings from and to it.
type ExchangeDelete struct {
	OpHeader
	Name     string
	IfUnused bool // only if it is the source of no binding
}

func (*ExchangeDelete) Kind() Kind { return KindExchangeDelete }
func (x *ExchangeDelete) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Name)
	f.bool(&x.IfUnused)
}

// ExchangeRelabel removes labels of an exchange, and then sets others.
type ExchangeRelabel struct {
	OpHeader
	Name   string
	Set    []api.Label
	Remove []string
}

func (*ExchangeRelabel) Kind() Kind { return KindExchangeRelabel }
func (x *ExchangeRelabel) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Name)
	f.exchangeLabels(&x.Set)
	for i := range resize(f, &x.Remove, 1) {
		f.text(&x.Remove[i])
	}
}

// Bind adds a binding unless it exists.
type Bind struct {
	OpHeader
	Binding api.Binding
	If      string // see transport.Bind
}

func (*Bind) Kind() Kind { return KindBind }
func (x *Bind) fields(f *codec) {
	f.header(&x.OpHeader)
	f.binding(&x.Binding)
	f.lastText(&x.If)
}

// Unbind removes a binding if it exists.
type Unbind struct {
	OpHeader
	Binding api.Binding
	If      string // see transport.Bind
}

func (*Unbind) Kind() Kind { return KindUnbind }
func (x *Unbind) fields(f *codec) {
	f.header(&x.OpHeader)
	f.binding(&x.Binding)
	f.lastText(&x.If)
}

// exchange lists the fields that every exchange has. Commands and snapshots add the hash fields in different ways.
func (f *codec) exchange(e *api.Exchange) {
	small(f, &e.Type)
	f.bool(&e.AutoDelete)
	f.bool(&e.Internal)
	f.bool(&e.Delayed)
	f.text(&e.Alternate)
	f.exchangeLabels(&e.Labels)
}

func (f *codec) exchangeLabels(labels *[]api.Label) {
	for i := range resize(f, labels, 2) { // a label takes at least 2 bytes
		f.text(&(*labels)[i].Name)
		f.text(&(*labels)[i].Value)
	}
}

// storedExchange lists the fields of an exchange in a snapshot. There the type says whether the hash
// fields follow, because other data comes behind them.
func (f *codec) storedExchange(e *api.Exchange) {
	f.exchange(e)
	if e.Type == api.ExchangeConsistentHash {
		f.text(&e.HashHeader)
		f.text(&e.HashProperty)
	}
}

func (f *codec) binding(b *api.Binding) {
	f.text(&b.Source)
	f.text(&b.Destination)
	f.bool(&b.ToExchange)
	f.text(&b.Key)
	f.binary(&b.Arguments)
}

// AppendExchange appends the properties of an exchange, as snapshots have them.
func AppendExchange(dst []byte, e api.Exchange) []byte {
	f := codec{out: dst}
	f.storedExchange(&e)
	return f.out
}

// ReadExchange reads the properties that AppendExchange wrote.
func ReadExchange(c *wire.Cursor) (e api.Exchange) {
	f := codec{reads: true, in: *c}
	f.storedExchange(&e)
	*c = f.in
	return e
}

// AppendBinding appends a binding, as snapshots have it too.
func AppendBinding(dst []byte, b api.Binding) []byte {
	f := codec{out: dst}
	f.binding(&b)
	return f.out
}

// ReadBinding reads the binding that AppendBinding wrote. The arguments alias the input.
func ReadBinding(c *wire.Cursor) (b api.Binding) {
	f := codec{reads: true, in: *c}
	f.binding(&b)
	*c = f.in
	return b
}
