package settingtable

import (
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Row describes a setting.
type Row struct {
	Flag  string // without dashes; also its name in forms and definitions
	Field string // of JSON
	Go    string // the path of its field in client.QueueSettings or client.QueueOptions

	Kind     Kind
	Min, Max int64    // in milliseconds for a Duration; without Max there are no bounds. The default is always allowed
	None     string   // the word for no limit, which is -1 for a Number and otherwise nil
	Words    []string // all values of a Word
	Default  string   // as Format writes it; a row leaves it out if it is the zero value

	Help  string
	Group Group
	Line  Line // of `ferry queue show`; without one, the setting gets a line of its own

	Scope Scope
	Bit   api.SettingSet // names it in a change, if it is a field of QueueSettings
	Rule  api.RuleSet    // removes it, if it is a field of QueueOptions

	Since  int    // the first machine version that has it, if it came after the first options; see Later
	Policy Policy // zero if no policy has it under its flag

	name, inRestore string // of a Rule whose texts do not follow from the flag
}

// Policy says how policies set a setting.
type Policy struct {
	Place int  // among the settings in the label of a queue, from 1. Labels are stored, so a new key is the last
	Since int  // the machine version that gives the key its effect, if the last release lacks it
	Limit bool // it is a number, of which 0 is no limit. The lower value of a policy and an operator policy wins
}

// InPolicies reports whether a policy can have the flag of the setting as a key.
func (r Row) InPolicies() bool { return r.Policy.Place > 0 }

// IsOption reports whether the setting is a field of client.QueueOptions.
func (r Row) IsOption() bool { return r.Rule != 0 }

// WireField returns the name of its field in api.QueueSettings or api.QueueRules. It is only for the rows that have
// Since.
func (r Row) WireField() string {
	name := strings.ReplaceAll(strings.TrimSuffix(r.Go, ".Kind"), ".", "")
	if r.Kind == Duration {
		return name + "Ms"
	}
	return name
}

// Kind says how the values of a setting are written. The comments name their type. A setting whose field
// is behind a pointer also has the value nil.
type Kind uint8

const (
	Switch   Kind = iota // bool
	Word                 // string; its field has the index in Words
	Number               // int; or api.Rate, for the dispatch rate
	Count                // uint64
	Size                 // uint64
	Duration             // time.Duration
	Name                 // string: a queue or exchange, or ""
	Text                 // string
)

// The words that stand for no limit.
const (
	Unlimited = "unlimited"
	Off       = "off"
)

// Group is the purpose of some settings, as the title of their part in a help text or form.
type Group string

const (
	Common      Group = "Common settings"
	Limits      Group = "Limits"
	Retries     Group = "Retries"
	Expiry      Group = "Expiry"
	DeadLetters Group = "Dead letters"
	Order       Group = "Order and pace"
	Duplicates  Group = "Duplicates"
	Lifetime    Group = "Lifetime of the queue"
)

// Groups has the groups in the order in which they are shown.
var Groups = []Group{Common, Limits, Retries, Expiry, DeadLetters, Order, Duplicates, Lifetime}

// Scope says what has a setting besides a queue.
type Scope uint8

const (
	Queues Scope = 0 // they have all settings

	Topics Scope = 1 << iota
	NewSubscriptions
	Subscriptions // that exist

	anySubscription = NewSubscriptions | Subscriptions
)

// Line is the title of a line of `ferry queue show`, which describes some settings in words.
type Line string

const (
	LineTarget       Line = "Dead letters move to"
	LineRules        Line = "Options"
	LineLimits       Line = "Limits"
	LineLetterLimits Line = "Limits of the dead-letter queue"
	LineFailures     Line = "Failure limit"
	LineLease        Line = "Lease"
	LineTTL          Line = "Time to live"
	LineRetry        Line = "Retry"
	LinePriorities   Line = "Priorities"
	LineGroups       Line = "Message groups"
	LineConsumers    Line = "Consumers at a time"
	LineTenants      Line = "Tenants"
	LineDedup        Line = "Deduplication window"
	LineRate         Line = "Dispatch rate"

	// These are shown with the state of the queue, and not by settings.Describe.
	LineBreaker    Line = "Breaker"
	LineDurability Line = "Durability"
)
