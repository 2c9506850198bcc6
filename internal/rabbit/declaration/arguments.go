package declaration

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Names of arguments.
const (
	argQueueType     = "x-queue-type"
	argExpires       = "x-expires"
	argTTL           = "x-message-ttl"
	argDeadExchange  = "x-dead-letter-exchange"
	argDeadKey       = "x-dead-letter-routing-key"
	argDeadStrategy  = "x-dead-letter-strategy"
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
	typeClassic   = policy.Classic
	typeQuorum    = policy.Quorum
	dropHead      = "drop-head"
	rejectPublish = "reject-publish"
	atLeastOnce   = "at-least-once"
)

// argument is a known argument of a declaration. All others are ignored.
type argument struct {
	name string
	// read returns the value in one form for all its encodings, or why it is invalid.
	read func(table.Value) (table.Value, error)
}

var effectiveArguments = []argument{
	{argQueueType, oneOf(typeClassic, typeQuorum)},
	{argExpires, number(1, api.TenYearsMillis)},
	{argTTL, number(0, api.TenYearsMillis)},
	{argDeadExchange, shortText},
	{argDeadKey, shortText},
	{argMaxLength, number(0, math.MaxInt64)},
	{argMaxBytes, number(0, math.MaxInt64)},
	{argOverflow, oneOf(dropHead, rejectPublish)},
	{argMaxPriority, number(0, math.MaxUint8)},
	{argSingleActive, boolean},
	{argDeliveryLimit, number(math.MinInt64, math.MaxInt64)},
}

// labelArguments become no setting. They are checked and compared, so that a program fails where it would with
// RabbitMQ. Only the strategy has an effect: see vhost.AtLeastOnce.
var labelArguments = []argument{
	{"x-queue-mode", oneOf("default", "lazy")},
	{"x-queue-version", number(1, 2)},
	{"x-queue-master-locator", shortText},
	{"x-queue-leader-locator", shortText},
	{argDeadStrategy, oneOf("at-most-once", atLeastOnce)},
	{"x-quorum-initial-group-size", number(1, math.MaxInt64)},
	{"x-max-in-memory-length", number(0, math.MaxInt64)},
	{"x-max-in-memory-bytes", number(0, math.MaxInt64)},
}

var (
	queueArguments    = slices.Concat(effectiveArguments, labelArguments)
	exchangeArguments = []argument{{argAlternate, shortText}}
	delayedArguments  = []argument{{argAlternate, shortText}, {argDelayedType, shortText}}
)

// checkArgument returns why a known argument of a queue or exchange cannot have a value, or nil.
func checkArgument(name string, v table.Value) (err error) {
	if a := find(slices.Concat(queueArguments, retryArguments, delayedArguments), name); a != nil {
		_, err = a.read(v)
	}
	return err
}

// HasEffect reports whether an argument of a queue or exchange changes its behaviour.
func HasEffect(kind Kind, name string) bool {
	if kind == KindExchange {
		return find(delayedArguments, name) != nil || find(hashArguments, name) != nil
	}
	return find(effectiveArguments, name) != nil || name == argDeadStrategy
}

func find(all []argument, name string) *argument {
	if i := slices.IndexFunc(all, func(a argument) bool { return a.name == name }); i >= 0 {
		return &all[i]
	}
	return nil
}

func number(least, most int64) func(table.Value) (table.Value, error) {
	return func(v table.Value) (table.Value, error) {
		switch n, ok := v.Int(); {
		case !ok:
			return v, errors.New("expected an integer")
		case n < least:
			return v, fmt.Errorf("%d is below %d", n, least)
		case n > most:
			return v, fmt.Errorf("%d is above %d", n, most)
		default:
			return table.Int(n), nil
		}
	}
}

func shortText(v table.Value) (table.Value, error) {
	text, ok := v.Text()
	if !ok || len(text) > math.MaxUint8 || !utf8.ValidString(text) {
		return v, errors.New("expected a text of at most 255 bytes in UTF-8")
	}
	return table.Text(text), nil
}

func oneOf(words ...string) func(table.Value) (table.Value, error) {
	return func(v table.Value) (table.Value, error) {
		text, _ := v.Text()
		if !slices.Contains(words, text) {
			return v, unsupported(fmt.Sprintf("'%.32s' is not supported: use %s", v, strings.Join(words, " or ")))
		}
		return table.Text(text), nil
	}
}

func boolean(v table.Value) (table.Value, error) {
	b, ok := v.Bool()
	if !ok {
		return v, errors.New("expected a boolean")
	}
	return table.Bool(b), nil
}
