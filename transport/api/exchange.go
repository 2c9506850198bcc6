package api

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/transport/table"
)

// Limits of exchanges and bindings. They belong to the machine version.
const (
	MaxExchanges             = 65536     // of a shard
	MaxBindings              = 262144    // of a shard
	MaxBindingKeyBytes       = 255       // of one binding
	MaxBindingWeight         = 1_000_000 // of a binding of a consistent-hash exchange
	MaxBindingArgumentBytes  = 4 << 10   // of one binding, unless it is a subscription of SNS
	MaxExchangeLabelBytes    = 4 << 10   // names and values of one exchange, unless it is a topic of SNS
	MaxShardExchangeBytes    = 64 << 20  // arguments of all bindings of a shard, and labels of its exchanges
	MaxExchangeListPageItems = 128       // exchanges or bindings in a reply
)

// ExchangeType says how an exchange chooses the bindings for a message.
type ExchangeType uint8

const (
	ExchangeDirect         ExchangeType = iota // those whose key is the routing key
	ExchangeFanout                             // all
	ExchangeTopic                              // those whose key is a pattern that matches the routing key
	ExchangeHeaders                            // those whose arguments match the headers
	ExchangeConsistentHash                     // one, by a hash of the routing key; the key of a binding is its weight
)

// The values of Exchange.HashProperty.
const (
	HashCorrelationID = "correlation_id"
	HashMessageID     = "message_id"
	HashTimestamp     = "timestamp"
)

func (t ExchangeType) String() string {
	return NameOf(t, "direct", "fanout", "topic", "headers", "x-consistent-hash")
}

// ParseExchangeType returns the type with a name.
func ParseExchangeType(name string) (ExchangeType, error) {
	for t := range ExchangeConsistentHash + 1 {
		if t.String() == name {
			return t, nil
		}
	}
	return 0, fmt.Errorf("the exchange type %.32q is unknown: use direct, fanout, topic, headers or x-consistent-hash", name)
}

// ChangingLabels begins the names of those labels of an exchange that can change, from machine version 10 on.
const ChangingLabels = "sqs."

// Exchange has the properties of an exchange. Only a policy's alternate and the ChangingLabels change.
type Exchange struct {
	Type       ExchangeType
	AutoDelete bool    // it is deleted when its last binding is removed
	Internal   bool    // only other exchanges can route to it
	Delayed    bool    // it applies the delay of a routed message
	Alternate  string  // the exchange that gets the messages which match no binding; "": none
	Labels     []Label `body:"required"`

	// ExchangeConsistentHash hashes one of these in place of the routing key, if it is set.
	HashHeader   string
	HashProperty string
}

// Fault returns CodeInvalid or CodeTooLarge with a text if no shard could have the exchange, or else
// CodeOK. The texts are in results, so they change only with the machine version.
func (e *Exchange) Fault() (Code, string) { return e.FaultWithin(MaxExchangeLabelBytes) }

// FaultWithin is like Fault, with another limit for the labels.
func (e *Exchange) FaultWithin(labelBytes int) (Code, string) {
	switch n := LabelBytes(e.Labels); {
	case e.Type > ExchangeConsistentHash:
		return CodeInvalid, "the exchange type is unknown: use direct, fanout, topic, headers or x-consistent-hash"
	case e.Type != ExchangeConsistentHash && (e.HashHeader != "" || e.HashProperty != ""):
		return CodeInvalid, "hash-header and hash-property need the exchange type x-consistent-hash"
	case e.HashHeader != "" && e.HashProperty != "":
		return CodeInvalid, "an exchange can have hash-header or hash-property, but not both"
	case len(e.HashHeader) > table.MaxName || !utf8.ValidString(e.HashHeader):
		return CodeInvalid, fmt.Sprintf("hash-header must have at most %d bytes of UTF-8", table.MaxName)
	case !slices.Contains([]string{"", HashCorrelationID, HashMessageID, HashTimestamp}, e.HashProperty):
		return CodeInvalid, "hash-property must be correlation_id, message_id or timestamp"
	case len(e.Alternate) > MaxNameBytes:
		return CodeInvalid, fmt.Sprintf("the name of the alternate exchange is longer than %d bytes", MaxNameBytes)
	case len(e.Labels) > MaxLabels:
		return CodeTooLarge, fmt.Sprintf("an exchange can have at most %d labels", MaxLabels)
	case n > labelBytes:
		return CodeTooLarge, fmt.Sprintf("the labels have %d bytes, and an exchange can have at most %d", n, labelBytes)
	}
	return LabelsFault(e.Labels)
}

// ExchangeInfo describes an exchange.
type ExchangeInfo struct {
	Name     string
	Exchange Exchange // the labels are ordered by name
	Bindings uint32   // that have it as their source
	Owner    string   // the user who named the alternate; "": there is none, or it never stops
	Stopped  bool     `body:"required"` // the alternate gets nothing, because the owner lacks a right

	Shard      string // "" in a cluster without further shards
	Durability Durability

	// From machine version 6 on:

	PublishedIn  uint64 // messages and dead letters whose address named it
	PublishedOut uint64 // the copies of these that queues have stored
}

// Binding passes messages from an exchange to a queue or another exchange. Two bindings are the same if
// all their fields are, whatever the order of the arguments.
type Binding struct {
	Source      string
	Destination string
	ToExchange  bool // the destination is an exchange, not a queue
	Key         string
	Arguments   []byte `body:"required"` // a table of package table
}

// Fault is like Exchange.Fault. It does not look into the arguments.
func (b *Binding) Fault() (Code, string) { return b.FaultWithin(MaxBindingArgumentBytes) }

// FaultWithin is like Fault, with another limit for the arguments.
func (b *Binding) FaultWithin(argumentBytes int) (Code, string) {
	switch {
	case len(b.Source) > MaxNameBytes || len(b.Destination) > MaxNameBytes:
		return CodeInvalid, fmt.Sprintf("the name of the source or destination is longer than %d bytes", MaxNameBytes)
	case len(b.Key) > MaxBindingKeyBytes:
		return CodeInvalid, fmt.Sprintf("the key of the binding is longer than %d bytes", MaxBindingKeyBytes)
	case len(b.Arguments) > argumentBytes:
		return CodeTooLarge, fmt.Sprintf("the arguments have %d bytes, and a binding can have at most %d", len(b.Arguments), argumentBytes)
	}
	return CodeOK, ""
}

// ValidMatch reports whether a headers exchange understands the argument x-match of a binding.
func ValidMatch(arguments table.Table) bool {
	value, given := arguments.Get("x-match")
	mode, _ := value.Text()
	return !given || slices.Contains([]string{"all", "any", "all-with-x", "any-with-x"}, mode)
}

// BindingWeight returns the weight that a key gives a binding of a consistent-hash exchange, or 0 if the
// key is no integer from 1 to MaxBindingWeight.
func BindingWeight(key string) int {
	if n, err := strconv.Atoi(key); err == nil && n > 0 && n <= MaxBindingWeight {
		return n
	}
	return 0
}

// BindingInfo describes a binding.
type BindingInfo struct {
	Binding Binding // the arguments are ordered by name
	Owner   string  // the user who made it; "": it never stops
	Stopped bool    `body:"required"` // it passes nothing, because the owner lacks a right

	// Only for a subscription of SNS, from machine version 11 on:

	NoQueue  bool // its queue does not exist
	Outlived bool // its queue was deleted since it was stored, and may have been created again
}

// StandardExchanges returns the names of the exchanges that exist without being created, in order.
func StandardExchanges() []string {
	return []string{"amq.direct", "amq.fanout", "amq.headers", "amq.match", "amq.topic"}
}

// StandardExchange reports whether a name is one of StandardExchanges, alone or behind the prefix of a
// virtual host ("vhost.NAME."), and returns the type of that exchange.
func StandardExchange(name string) (ExchangeType, bool) {
	if rest, ok := strings.CutPrefix(name, "vhost."); ok {
		var host string
		if host, name, _ = strings.Cut(rest, "."); !isVhost(host) {
			return 0, false
		}
	}
	switch name {
	case "amq.direct":
		return ExchangeDirect, true
	case "amq.fanout":
		return ExchangeFanout, true
	case "amq.topic":
		return ExchangeTopic, true
	case "amq.headers", "amq.match":
		return ExchangeHeaders, true
	}
	return 0, false
}

// isVhost reports whether a word without dots can be the name of a virtual host.
func isVhost(word string) bool {
	const maxBytes = 64
	for i := range len(word) {
		if !NameByte(word[i]) {
			return false
		}
	}
	return word != "" && len(word) <= maxBytes
}
