package declare

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/door/amqp/frame"
	"github.com/ferrymq/ferrymq/internal/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Names in a declaration.
const (
	fieldType       = "type"
	fieldDurable    = "durable"
	fieldAutoDelete = "auto_delete"
	fieldInternal   = "internal"

	argQueueType     = "x-queue-type"
	argExpires       = "x-expires"
	argTTL           = "x-message-ttl"
	argDeadExchange  = "x-dead-letter-exchange"
	argDeadKey       = "x-dead-letter-routing-key"
	argMaxLength     = "x-max-length"
	argMaxBytes      = "x-max-length-bytes"
	argOverflow      = "x-overflow"
	argMaxPriority   = "x-max-priority"
	argSingleActive  = "x-single-active-consumer"
	argDeliveryLimit = "x-delivery-limit"
	argAlternate     = "alternate-exchange"
	argDelayedType   = "x-delayed-type"
)

// Values of arguments.
const (
	typeClassic   = "classic"
	typeQuorum    = "quorum"
	rejectPublish = "reject-publish"
)

// fields are the parts of a declaration that come from the method itself, in the order of comparison.
var fields = []string{fieldType, fieldDurable, fieldAutoDelete, fieldInternal}

// argument is a known argument of a declaration. All others are ignored.
type argument struct {
	name string
	// read returns the value in one form for all its encodings, or why it is invalid.
	read func(table.Value) (_ table.Value, fault string)
}

var queueArguments = []argument{
	{argQueueType, oneOf(typeClassic, typeQuorum)},
	{argExpires, number(1, api.TenYearsMillis)},
	{argTTL, number(0, api.TenYearsMillis)},
	{argDeadExchange, shortText},
	{argDeadKey, shortText},
	{argMaxLength, number(0, math.MaxInt64)},
	{argMaxBytes, number(0, math.MaxInt64)},
	{argOverflow, oneOf("drop-head", rejectPublish)},
	{argMaxPriority, number(0, math.MaxUint8)},
	{argSingleActive, boolean},
	{argDeliveryLimit, number(math.MinInt64, math.MaxInt64)},

	// These have no effect. They are checked and compared, so that a program fails where it would with RabbitMQ.
	{"x-queue-mode", oneOf("default", "lazy")},
	{"x-queue-version", number(1, 2)},
	{"x-queue-master-locator", shortText},
	{"x-queue-leader-locator", shortText},
	{"x-dead-letter-strategy", oneOf("at-most-once", "at-least-once")},
	{"x-quorum-initial-group-size", number(1, math.MaxInt64)},
	{"x-max-in-memory-length", number(0, math.MaxInt64)},
	{"x-max-in-memory-bytes", number(0, math.MaxInt64)},
}

var (
	exchangeArguments = []argument{{argAlternate, shortText}}
	delayedArguments  = []argument{{argAlternate, shortText}, {argDelayedType, shortText}}
)

func number(least, most int64) func(table.Value) (table.Value, string) {
	return func(v table.Value) (table.Value, string) {
		switch n, ok := v.Int(); {
		case !ok:
			return v, "expected an integer"
		case n < least:
			return v, fmt.Sprintf("%d is below %d", n, least)
		case n > most:
			return v, fmt.Sprintf("%d is above %d", n, most)
		default:
			return table.Int(n), ""
		}
	}
}

func shortText(v table.Value) (table.Value, string) {
	text, ok := v.Text()
	if !ok || len(text) > math.MaxUint8 || !utf8.ValidString(text) {
		return v, "expected a text of at most 255 bytes in UTF-8"
	}
	return table.Text(text), ""
}

func oneOf(words ...string) func(table.Value) (table.Value, string) {
	return func(v table.Value) (table.Value, string) {
		text, _ := v.Text()
		if !slices.Contains(words, text) {
			return v, fmt.Sprintf("'%.32s' is not supported: use %s", v, strings.Join(words, " or "))
		}
		return table.Text(text), ""
	}
}

func boolean(v table.Value) (table.Value, string) {
	b, ok := v.Bool()
	if !ok {
		return v, "expected a boolean"
	}
	return table.Bool(b), ""
}

// declaration has the fields and the known arguments with which a queue or exchange is declared.
type declaration struct{ entries table.Table }

// declarationIn returns the declaration that labels keep. There is none if a native client has created
// the queue or exchange, or if an operator has removed or spoiled the label.
func declarationIn(labels map[string]string) (d declaration, ok bool) {
	entries, err := table.FromJSON([]byte(labels[vhost.DeclarationLabel]))
	return declaration{entries}, err == nil && len(entries) > 0
}

func (d declaration) label() string { return d.entries.String() }

func (d declaration) with(name string, v table.Value) declaration {
	return declaration{d.entries.With(name, v)}
}

// withArguments adds those of a method's arguments that are known, or returns why one is invalid.
func (d declaration) withArguments(r resource, known []argument, given table.Table) (declaration, error) {
	for _, a := range known {
		if v, ok := given.Get(a.name); ok {
			v, fault := a.read(v)
			if fault != "" {
				return d, r.errArgument(a.name, fault)
			}
			d = d.with(a.name, v)
		}
	}
	return d, nil
}

func (r resource) errArgument(name, fault string) error {
	return frame.Errorf(frame.PreconditionFailed, "invalid arg '%s' for %s: %s", name, r, fault)
}

func (d declaration) number(name string) (int64, bool) {
	v, _ := d.entries.Get(name)
	return v.Int()
}

func (d declaration) text(name string) (string, bool) {
	v, _ := d.entries.Get(name)
	return v.Text()
}

func (d declaration) is(name, word string) bool {
	text, _ := d.text(name)
	return text == word
}

func (d declaration) flag(name string) bool {
	v, _ := d.entries.Get(name)
	set, _ := v.Bool()
	return set
}

// compare returns RabbitMQ's error for the first difference from the current declaration, or nil.
func (d declaration) compare(r resource, known []argument, current declaration) error {
	names := slices.Clone(fields)
	for _, a := range known {
		names = append(names, a.name)
	}
	for _, name := range names {
		received, isReceived := d.entries.Get(name)
		kept, isKept := current.entries.Get(name)
		var difference string
		switch {
		case isReceived && !isKept:
			difference = fmt.Sprintf("received %s but current is none", describe(received))
		case !isReceived && isKept:
			difference = "received none but current is " + describe(kept)
		case isReceived && !table.Equal(received, kept):
			difference = fmt.Sprintf("received '%s' but current is '%s'", received, kept)
		default:
			continue
		}
		return frame.Errorf(frame.PreconditionFailed, "inequivalent arg '%s' for %s: %s", name, r, difference)
	}
	return nil
}

// describe returns a value with RabbitMQ's name of its type. A declaration keeps no width of a number.
func describe(v table.Value) string {
	kind := "longstr"
	if n, ok := v.Int(); ok && n == int64(int32(n)) {
		kind = "signedint"
	} else if ok {
		kind = "long"
	} else if _, ok := v.Bool(); ok {
		kind = "bool"
	}
	return fmt.Sprintf("the value '%s' of type '%s'", v, kind)
}
