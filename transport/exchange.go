package transport

import (
	"encoding/hex"

	"github.com/ferrymq/ferrymq/transport/api"
)

// The operations and queries of exchanges and bindings.

// Values of Query.Kind, with the type of the QueryReply's body. For a BindingList, Query.After is the
// BindingCursor of the last binding.
const (
	QueryExchanges          = "exchanges"            // ExchangeList: exchanges whose names begin with Name
	QueryExchange           = "exchange"             // api.ExchangeInfo
	QueryBindings           = "bindings"             // BindingList: bindings whose source is the exchange Name
	QueryBindingsToQueue    = "bindings-to-queue"    // BindingList: bindings whose destination is the queue Name
	QueryBindingsToExchange = "bindings-to-exchange" // BindingList: bindings whose destination is the exchange Name

	// QueryBuiltInExchanges is like QueryExchanges, for the default and standard exchanges that have had a
	// message. They have only their names, types and counters. Name is the prefix of a virtual host, or "".
	QueryBuiltInExchanges = "built-in-exchanges"

	// QueryBound has a Binding as its Body, and the source as its Name. The BindingList has that binding only
	// if a Bind of this user would succeed and change nothing.
	QueryBound = "bound"

	// QueryKeys returns a KeyList of the exchange Name, from the key After on. It needs machine version 10.
	QueryKeys = "keys"
)

// ExchangeCreate creates an exchange. If it exists, the result is CodeDuplicate, with CauseSettings if
// it has other properties.
type ExchangeCreate struct {
	OpHeader
	Name     string
	Exchange api.Exchange `body:"required"`
}

// ExchangeDelete deletes an exchange and the bindings from and to it.
type ExchangeDelete struct {
	OpHeader
	Name     string
	IfUnused bool `body:"required"` // only if it is the source of no binding
}

// ExchangeRelabel removes labels of an exchange, and then sets others. Their names must begin with
// api.ChangingLabels. It needs machine version 10.
type ExchangeRelabel struct {
	OpHeader
	Name   string
	Set    []api.Label
	Remove []string `body:"required"`
}

// Bind adds a binding. If it exists, the result is CodeDuplicate.
type Bind struct {
	OpHeader
	Binding api.Binding `body:"required"`
	// If is a condition for a subscription of SNS (snstopic.Condition), or "". If it holds, the binding replaces all
	// revisions of the subscription. Otherwise the result is CodeConflict. It needs machine version 11.
	If string
}

// Unbind removes a binding. The value of its result is 1, or 0 if there was none.
type Unbind struct {
	OpHeader
	Binding api.Binding `body:"required"`
	If      string      // as in Bind; if it holds, all revisions are removed
}

// ExchangeList is a page of exchanges, ordered by name.
type ExchangeList struct {
	Exchanges []api.ExchangeInfo
	More      bool `body:"required"`
}

// BindingList is a page of bindings.
type BindingList struct {
	Bindings []api.BindingInfo
	More     bool `body:"required"`
}

// KeyList is a page of the keys of an exchange's bindings, with the labels of the exchange.
type KeyList struct {
	Labels []api.Label
	Keys   []KeyInfo
	Next   string `body:"required"` // the first key of the next page; "": there is none

	// Added later:

	Version uint16 // the machine version of the shard; 0 from release 0.10.0
	// Stamp changes with all that the pages have in Keys. If the query has it as its Body, Unchanged is set in place
	// of Keys and Next.
	Stamp     string
	Unchanged bool
	Kept      bool   // the exchange has a history
	Checksum  uint64 // for routed.Address, if it has one
}

// KeyInfo describes the bindings with one key, and names neither their destinations nor their owners.
type KeyInfo struct {
	Key        string
	Subscribes bool   // one of them is a subscription of SNS, which the other fields describe
	Arguments  []byte // of its highest revision
	Delay      string `body:"required"` // the DelaySeconds of its queue, or ""

	// Added later:

	StrayFilter bool // one of them has a filter of SNS, but is no subscription
	Standard    bool // its queue is no FIFO queue
	Stopped     bool // its owner lacks a right
}

func (e ExchangeRelabel) AppendTo(dst []byte) []byte   { return appendBody(dst, &e) }
func (e *ExchangeRelabel) Decode(payload []byte) error { return Unmarshal(payload, e) }
func (l KeyList) AppendTo(dst []byte) []byte           { return appendBody(dst, &l) }
func (l *KeyList) Decode(payload []byte) error         { return Unmarshal(payload, l) }

func (e ExchangeCreate) AppendTo(dst []byte) []byte   { return appendBody(dst, &e) }
func (e *ExchangeCreate) Decode(payload []byte) error { return Unmarshal(payload, e) }
func (e ExchangeDelete) AppendTo(dst []byte) []byte   { return appendBody(dst, &e) }
func (e *ExchangeDelete) Decode(payload []byte) error { return Unmarshal(payload, e) }
func (b Bind) AppendTo(dst []byte) []byte             { return appendBody(dst, &b) }
func (b *Bind) Decode(payload []byte) error           { return Unmarshal(payload, b) }
func (b Unbind) AppendTo(dst []byte) []byte           { return appendBody(dst, &b) }
func (b *Unbind) Decode(payload []byte) error         { return Unmarshal(payload, b) }
func (l ExchangeList) AppendTo(dst []byte) []byte     { return appendBody(dst, &l) }
func (l *ExchangeList) Decode(payload []byte) error   { return Unmarshal(payload, l) }
func (l BindingList) AppendTo(dst []byte) []byte      { return appendBody(dst, &l) }
func (l *BindingList) Decode(payload []byte) error    { return Unmarshal(payload, l) }

// BindingCursor returns the Query.After that continues a list behind a binding: its encoded struct in
// hexadecimal.
func BindingCursor(b *api.Binding) string { return hex.EncodeToString(Marshal(b)) }

// ParseBindingCursor returns the binding of a BindingCursor, or nil for "".
func ParseBindingCursor(after string) (*api.Binding, error) {
	if after == "" {
		return nil, nil
	}
	var b api.Binding
	if data, err := hex.DecodeString(after); err != nil || Unmarshal(data, &b) != nil {
		return nil, Errorf(api.CodeInvalid, "%.32q is no position in a list of bindings", after)
	}
	return &b, nil
}
