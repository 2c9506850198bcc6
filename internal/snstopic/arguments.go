package snstopic

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/snstopic/filter"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The arguments of a subscription. Its attributes have their names of SNS.
const (
	FilterPolicy   = "FilterPolicy"
	FilterScope    = "FilterPolicyScope"
	Raw            = "RawMessageDelivery"
	DeliveryPolicy = "DeliveryPolicy"
	// Endpoint has the ARN of the queue as it was written, without the name. Libraries compare it.
	Endpoint = "endpoint"
	Revision = "revision"
	// LastReplay has the ReplayPolicy that SNS's actions have set. To store it starts no replay.
	LastReplay = "lastReplay"
	// ReplayAfter is there until that replay has started. It has the ID of the queue's previous replay, or 0.
	ReplayAfter = "replayAfter"
)

// The values of FilterScope.
const (
	ScopeAttributes = "MessageAttributes"
	ScopeBody       = "MessageBody"
)

// VersionFilters is the first machine version in which each node evaluates all that Check accepts, and no filter can
// be stored unchecked.
const VersionFilters = 11

var (
	// attributes are the arguments that only a subscription has. The state machine uses them, so a further one needs
	// a new machine version.
	attributes = []string{FilterPolicy, FilterScope, Raw, RedrivePolicy, DeliveryPolicy, Endpoint}
	// policies are the attributes that are JSON objects.
	policies = []string{FilterPolicy, RedrivePolicy, DeliveryPolicy}
	// words has the values of the attributes that have only a few.
	words = map[string][]string{FilterScope: {ScopeAttributes, ScopeBody}, Raw: {"true", "false"}}
)

// Attribute returns an attribute from the arguments of a subscription, or "". A policy that is a table means the same
// as its JSON text, and an empty one is absent.
func Attribute(arguments table.Table, name string) string {
	value, _ := arguments.Get(name)
	text, _ := value.Text()
	if !slices.Contains(policies, name) {
		return text
	}
	if value.Type == table.TypeTable {
		text = value.String()
	}
	if IsEmptyPolicy(text) {
		return ""
	}
	return text
}

// IsEmptyPolicy reports whether a text is a JSON object without keys, by which programs remove a policy.
func IsEmptyPolicy(text string) bool {
	const space = " \t\r\n"
	rest, opens := strings.CutPrefix(strings.Trim(text, space), "{")
	return opens && strings.TrimLeft(rest, space) == "}"
}

// HasAttributes reports whether a binding has arguments that take effect only in a subscription.
func HasAttributes(arguments table.Table) bool {
	return slices.ContainsFunc(attributes, func(name string) bool { _, has := arguments.Get(name); return has })
}

// ResemblesAttributes is like HasAttributes, but also accepts other spellings, and any name with "filter". The state
// machine uses it.
func ResemblesAttributes(arguments table.Table) bool {
	for name := range arguments.All() {
		plain := strings.ToLower(separators.Replace(string(name)))
		if strings.Contains(plain, "filter") || slices.ContainsFunc(attributes, func(a string) bool { return strings.EqualFold(a, plain) }) {
			return true
		}
	}
	return false
}

var separators = strings.NewReplacer("-", "", "_", "")

// CanFilter reports whether a topic with this type of exchange passes a message only to the keys that it has.
func CanFilter(t api.ExchangeType) bool { return t == api.ExchangeDirect || t == api.ExchangeTopic }

// WithTexts returns the arguments with a text in place of each policy that is a table, and of a boolean for Raw.
func WithTexts(arguments table.Table) (all table.Table) {
	for name, value := range arguments.All() {
		isPolicy := slices.Contains(policies, string(name))
		if (isPolicy && value.Type == table.TypeTable) || (string(name) == Raw && value.Type == table.TypeBool) {
			value = table.Text(value.String())
		}
		all = table.Append(all, string(name), value)
	}
	return all
}

// Check returns what is wrong with the arguments of a subscription that is about to be stored. newFeature names a
// part of them that needs VersionFilters, because older nodes would let all messages pass. It is "" if there is none.
func Check(arguments table.Table) (newFeature string, err error) {
	var seen []string
	for name, value := range arguments.All() {
		if slices.Contains(seen, string(name)) {
			return "", fmt.Errorf("the subscription has %s twice", name)
		}
		seen = append(seen, string(name))
		if err := checkArgument(string(name), value); err != nil {
			return "", err
		}
	}
	if err := checkRedrive(arguments); err != nil {
		return "", invalid(RedrivePolicy, err)
	}
	p, err := filter.Check(Attribute(arguments, FilterPolicy), Attribute(arguments, FilterScope) == ScopeBody)
	value, _ := arguments.Get(FilterPolicy)
	switch {
	case err != nil:
		return "", invalid(FilterPolicy, err)
	case p.NewOperator() != "":
		return "the operator " + p.NewOperator() + " of a " + FilterPolicy, nil
	case value.Type == table.TypeTable:
		return "a " + FilterPolicy + " that is no text", nil
	}
	return "", nil
}

func invalid(name string, err error) error { return fmt.Errorf("the %s is invalid: %w", name, err) }

func checkArgument(name string, value table.Value) error {
	text, isText := value.Text()
	_, isInt := value.Int()
	isPolicy := slices.Contains(policies, name)
	switch {
	case name == Revision && !isInt:
		return invalid(name, errors.New("it must be an integer"))
	case name == Revision, isPolicy && value.Type == table.TypeTable:
	case name == LastReplay && isText:
		return CheckObject(text)
	case name == ReplayAfter && isText:
	case !slices.Contains(attributes, name):
		return fmt.Errorf("the argument %.80q of a subscription is unknown: use %s", name, strings.Join(attributes, ", "))
	case !isText && isPolicy:
		return invalid(name, errors.New("it is not a JSON object"))
	case !isText:
		return invalid(name, errors.New("it must be a text"))
	case text == "":
	case isPolicy:
		if err := CheckObject(text); err != nil {
			return invalid(name, err)
		}
	case words[name] != nil && !slices.Contains(words[name], text):
		return invalid(name, fmt.Errorf("it must be %s, not %.40q", strings.Join(words[name], " or "), text))
	}
	return nil
}

// checkRedrive refuses a RedrivePolicy in which RedriveQueue finds no queue, or another one than a parser of JSON.
func checkRedrive(arguments table.Table) error {
	text := Attribute(arguments, RedrivePolicy)
	if text == "" {
		return nil
	}
	policy, err := filter.DecodeObject(text)
	arn, _ := policy[redriveField].(string)
	if queue := RedriveQueue(arguments); err != nil || !isQueueName(queue) || !strings.HasSuffix(arn, ":"+queue) {
		return errors.New(redriveField + " is an invalid arn: use the QueueArn of a queue")
	}
	return nil
}

func isQueueName(name string) bool {
	return name != "" && len(name) <= api.MaxNameBytes && !strings.HasSuffix(name, api.DeadLetterSuffix) &&
		!slices.ContainsFunc([]byte(name), func(b byte) bool { return !api.NameByte(b) })
}

// CheckObject returns why a text is no JSON object in UTF-8, or nil.
func CheckObject(text string) error {
	if !utf8.ValidString(text) {
		return errors.New("it is not UTF-8: convert it from its encoding, such as Windows-1252 or UTF-16")
	}
	_, err := filter.DecodeObject(text)
	return err
}

// Filter is the filter of a subscription.
type Filter struct {
	Policy *filter.Policy // nil: all messages pass
	OfBody bool
}

// ReadFilter returns the filter in stored arguments. Before VersionFilters, an invalid one could be stored. With the
// error for that, the result is the filter that such versions use in its place.
func ReadFilter(arguments table.Table) (f Filter, err error) {
	f.OfBody = Attribute(arguments, FilterScope) == ScopeBody
	if f.Policy, err = filter.Parse(Attribute(arguments, FilterPolicy), f.OfBody); err != nil {
		return f, invalid(FilterPolicy, err)
	}
	policy, _ := arguments.Get(FilterPolicy)
	scope, hasScope := arguments.Get(FilterScope)
	switch {
	case !slices.Contains([]byte{0, table.TypeVoid, table.TypeText, table.TypeBytes, table.TypeTable}, policy.Type): // 0: it is absent
		err = checkArgument(FilterPolicy, policy)
	case f.Policy != nil && hasScope && scope.Type != table.TypeVoid:
		err = checkArgument(FilterScope, scope)
	}
	return f, err
}

// MayWiden reports whether new arguments of a subscription may let messages pass that its filter has left out.
func MayWiden(old, next table.Table) bool {
	differs := func(name string) bool { return Attribute(old, name) != Attribute(next, name) }
	return Attribute(old, FilterPolicy) != "" && (differs(FilterPolicy) || differs(FilterScope))
}

// ErrStrayFilter is the fault of a binding for which HasStrayFilter is true.
var ErrStrayFilter = errors.New("the FilterPolicy has no effect, because its binding lacks the key of a subscription")

// HasStrayFilter reports whether a binding of a topic has a filter, but is no subscription. Before VersionFilters,
// such a binding could be stored. It gets all messages, or those of the subscription whose key it has.
func HasStrayFilter(b *api.Binding) bool {
	return !IsSubscription(b.Source, b.Destination, b.ToExchange, b.Key) && Attribute(b.Arguments, FilterPolicy) != ""
}

const (
	// WarningNoQueue is the kind of the notice of a node that has subscriptions without their queues. NoQueue begins its
	// problem, like InvalidFilters.
	WarningNoQueue = "sns_no_queue"
	NoQueue        = "an SNS subscription has no queue, so its messages are dropped or follow its RedrivePolicy"

	// WarningFilters is the kind of the warning of a node that has a filter for which ReadFilter fails, or a stray one.
	WarningFilters = "invalid_sns_filter"
	// InvalidFilters begins the problem of that warning. A user who may not see all names gets only this part.
	InvalidFilters = "an SNS topic has a filter that does not work, for which it refuses all publishes from machine version 11 on"

	// WarningBypass and Bypassed are the same for a binding or alternate that leads to a topic.
	WarningBypass = "sns_topic_bypassed"
	Bypassed      = "an exchange leads to an SNS topic, but its messages meet no filter, and reach subscribers only by their keys"
)
