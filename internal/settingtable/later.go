package settingtable

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Rule is a field of api.QueueRules that came after the first queue options.
type Rule struct {
	Bit     api.RuleSet
	Field   string
	Version int    // the first machine version that has it
	Name    string // in results, so it never changes

	inRestore string // in the notes of a restore
}

// quota has no row of its own, because users give it as the dispatch rate.
var quota = Rule{Bit: api.RuleDispatchQuota, Field: "DispatchQuota", Version: 8, Name: "a dispatch rate per minute or hour", inRestore: "dispatch rate QUOTA"}

// Later has the rules in the order of their bits, which is that of their versions. The order decides which rule a
// result names, and where the log has its field.
var Later = laterRules()

func laterRules() []Rule {
	all := []Rule{quota}
	for _, row := range Rows {
		if row.Since == 0 {
			continue
		}
		r := Rule{Bit: row.Rule, Field: row.WireField(), Version: row.Since, Name: row.name, inRestore: row.inRestore}
		if r.Name == "" {
			r.Name, r.inRestore = row.Flag, "option "+row.Flag
		}
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b Rule) int { return cmp.Compare(a.Bit, b.Bit) })
	return all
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
