package view

import (
	"encoding/json"
	"iter"
	"reflect"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

// Exchange is the JSON of an exchange.
type Exchange struct {
	Name       string `json:"name"`
	AMQPName   string `json:"amqp_name,omitempty"` // the name in its virtual host, if that is another one
	Type       string `json:"type"`
	AutoDelete bool   `json:"auto_delete"`
	Internal   bool   `json:"internal"`
	Delayed    bool   `json:"delayed"`
	Standard   bool   `json:"standard"`
	Bindings   int    `json:"bindings"` // that have it as their source
	Alternate  string `json:"alternate,omitempty"`
	Owner      string `json:"alternate_owner,omitempty"`
	Stopped    bool   `json:"alternate_stopped,omitempty"`
	Unapplied  uint64 `json:"unapplied_entries,omitempty"` // with --stale: log entries that are missing here

	// Only after the first message:
	PublishedIn  uint64 `json:"published_in,omitempty"`
	PublishedOut uint64 `json:"published_out,omitempty"`

	// Only for the type x-consistent-hash:
	HashHeader   string `json:"hash_header,omitempty"`
	HashProperty string `json:"hash_property,omitempty"`

	// Only in a cluster with shards:
	Shard      string `json:"shard,omitempty"`
	Durability string `json:"durability,omitempty"`
}

// ExchangeOf converts an exchange.
func ExchangeOf(e client.ExchangeInfo) Exchange {
	v := Exchange{Name: e.Name, Type: e.Type.String(), AutoDelete: e.AutoDelete, Internal: e.Internal, Delayed: e.Delayed,
		Standard: e.Standard, Bindings: e.Bindings, Alternate: e.Alternate, Owner: e.Owner, Stopped: e.Stopped,
		PublishedIn: e.PublishedIn, PublishedOut: e.PublishedOut,
		HashHeader: e.HashHeader, HashProperty: e.HashProperty, Shard: e.Shard, Durability: durabilityOf(e.Shard, e.Durability)}
	if original := vhost.Original(e.Name, e.Labels); original != e.Name {
		v.AMQPName = original
	}
	return v
}

// Binding is the JSON of a binding.
type Binding struct {
	Source      string    `json:"source"`
	Destination string    `json:"destination"`
	ToExchange  bool      `json:"to_exchange"` // the destination is an exchange, not a queue
	Key         string    `json:"key"`
	Arguments   Arguments `json:"arguments,omitempty"`
	Owner       string    `json:"owner,omitempty"`
	Stopped     bool      `json:"stopped,omitempty"`
	NoQueue     bool      `json:"no_queue,omitempty"` // it is a subscription of SNS whose queue does not exist
}

// Arguments are those of a binding, as the text of a JSON object. They are in JSON as that object.
type Arguments string

// MarshalJSON returns the object. It quotes a text that is no JSON.
func (a Arguments) MarshalJSON() ([]byte, error) {
	if !json.Valid([]byte(a)) {
		return json.Marshal(string(a))
	}
	return []byte(a), nil
}

// UnmarshalJSON keeps the text of the object.
func (a *Arguments) UnmarshalJSON(data []byte) error {
	*a = Arguments(data)
	return nil
}

// BindingOf converts a binding.
func BindingOf(b client.BindingInfo) Binding {
	v := Binding{Source: b.Source, Destination: b.Destination, ToExchange: b.ToExchange, Key: b.Key, Owner: b.Owner, Stopped: b.Stopped, NoQueue: b.NoQueue}
	if len(b.Arguments) > 0 {
		v.Arguments = Arguments(b.Arguments.String())
	}
	return v
}

// AsStored returns the binding that looks like b in JSON, or else b. A user can so remove a binding of an
// AMQP program, whose arguments have types that JSON lacks, such as integers of 32 bits. list is
// Conn.Bindings; without the right to list, b stays as it is.
func AsStored(b client.Binding, list func(client.BindingFilter) iter.Seq2[client.BindingInfo, error]) client.Binding {
	if len(b.Arguments) == 0 {
		return b
	}
	decoded := func(b client.Binding) (arguments any) {
		_ = json.Unmarshal([]byte(b.Arguments.String()), &arguments) // a table is always valid JSON
		return arguments
	}
	wanted := decoded(b)
	for stored, err := range list(client.BindingFilter{Source: b.Source, Destination: b.Destination, ToExchange: b.ToExchange}) {
		if err == nil && stored.Key == b.Key && reflect.DeepEqual(decoded(stored.Binding), wanted) {
			return stored.Binding
		}
	}
	return b
}

// Routed is the JSON of a message that an exchange has passed to queues.
type Routed struct {
	ID       string `json:"id,omitempty"` // missing if it reached no queue
	Exchange string `json:"exchange"`
	Queues   int    `json:"queues"` // that got it
}

// RoutedOf converts the receipt of an exchange.
func RoutedOf(exchange string, r client.Receipt) Routed {
	return Routed{ID: r.ID.String(), Exchange: exchange, Queues: max(r.Queues, 0)}
}
