// Package queuerule lists the fields of api.QueueRules that came after the first queue options, each with its machine
// version. The client, the broker, the state machine and the restore of backups read this one table.
package queuerule

import (
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Rule is a field of api.QueueRules.
type Rule struct {
	Bit     api.RuleSet
	Version int    // the first machine version that has it
	Name    string // in results, so it never changes

	Operation string // in the client's errors; "": that of the call
	inRestore string // in the notes of a restore; "": "option" and Name
}

// Later has the rules in the order of their versions. The order decides which rule a result names.
var Later = []Rule{
	{Bit: api.RuleMinAge, Version: 4, Name: "a minimum age", inRestore: "minimum age"},
	{Bit: api.RuleWaitForRetry, Version: 6, Name: "waiting for retries", inRestore: "option wait-for-retry"},
	{Bit: api.RuleKeepRejected, Version: 7, Name: "keep-rejected", Operation: "set keep-rejected of"},
	{Bit: api.RuleTenantMaxLeased, Version: 7, Name: "tenant-max-leased", Operation: "set tenant-max-leased of"},
	{Bit: api.RuleDispatchQuota, Version: 8, Name: "a dispatch rate per minute or hour",
		Operation: "set a dispatch rate per minute or hour for", inRestore: "dispatch rate QUOTA"},
}

// Only returns the rules without all other fields.
func (r Rule) Only(rules api.QueueRules) api.QueueRules {
	rules.Owned = false // it has no bit
	return rules.With(api.QueueRules{}, ^r.Bit)
}

// IsSet reports whether the field is not zero.
func (r Rule) IsSet(rules api.QueueRules) bool { return r.Only(rules) != api.QueueRules{} }

// IsIn reports whether a change sets or removes the rule.
func (r Rule) IsIn(c *api.OptionsChange) bool {
	return c.RemoveRules&r.Bit != 0 || r.IsSet(c.Set.Rules)
}

// RestoreText names the rule in the note of a restore that leaves it out.
func (r Rule) RestoreText(rules api.QueueRules) string {
	if r.inRestore == "" {
		return "option " + r.Name
	}
	return strings.Replace(r.inRestore, "QUOTA", rules.DispatchQuota.String(), 1)
}

// Newest returns the first rule with the highest version in a change, if the change has any of Later.
func Newest(c *api.OptionsChange) (newest Rule, ok bool) {
	for _, r := range Later {
		if r.Version > newest.Version && r.IsIn(c) {
			newest, ok = r, true
		}
	}
	return newest, ok
}

// Version returns the machine version of one rule of Later.
func Version(bit api.RuleSet) int {
	r, _ := Newest(&api.OptionsChange{RemoveRules: bit})
	return r.Version
}
