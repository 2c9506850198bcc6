package declaration

import (
	"context"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Former has the policies from which queues and exchanges may still have settings. A queue has its own record of
// that in a label, but an exchange has none. The zero value has no policies.
type Former struct {
	stored     access.Extras // before the caller's change
	unfinished []change      // the oldest first

	own func(access.Policy) bool // see For; nil: all
}

// change is a decoded api.PolicyChange.
type change struct {
	policies      []access.Policy // in their former and their new forms
	ownAlternates []string
}

// ReadFormer returns the stored policies together with those of unfinished changes, which only an administrator sees.
func ReadFormer(ctx context.Context, conn *client.Conn, stored *access.Extras) (Former, error) {
	var changes []api.PolicyChange
	id, err := conn.Identity(ctx)
	if err == nil && (id.WithoutUsers || (id.Rights != nil && id.Rights.Admin)) {
		changes, err = conn.Internal().UnfinishedPolicies(ctx, client.Stale())
	}
	return newFormer(stored, changes), err
}

func newFormer(stored *access.Extras, changes []api.PolicyChange) Former {
	f := Former{stored: *stored}
	for _, c := range changes {
		former, _ := access.ParseExtras(c.Former) // both are parts of valid extras
		next, _ := access.ParseExtras(c.Next)
		f.unfinished = append(f.unfinished, change{append(former.Policies, next.Policies...), c.OwnAlternates})
	}
	return f
}

// GaveAlternate reports whether an exchange has its alternate from a policy.
func (f Former) GaveAlternate(native string, e client.Exchange) bool {
	give := func(policies ...access.Policy) bool {
		c, err := f.choose(policies, native, e.Labels, true)
		return err == nil && c.AlternateOf(native) == e.Alternate
	}
	if e.Alternate == "" {
		return false
	}
	if _, standard := api.StandardExchange(native); standard || give(f.stored.Policies...) {
		return true
	}
	for _, c := range slices.Backward(f.unfinished) {
		switch {
		case slices.Contains(c.ownAlternates, native):
			return false
		case !f.concerns(c, native, e.Labels, true):
		case slices.Contains(c.ownAlternates, api.AllExchanges):
			return false
		// A changed policy can also have displaced a stored one.
		case slices.ContainsFunc(slices.Concat(c.policies, f.stored.Policies), func(p access.Policy) bool { return give(p) }):
			return true
		}
	}
	return false
}

// For returns f for a command that is about some policies only. Its Updates leave out the queues and exchanges that
// only the unfinished changes of other policies concern, because those may have been stopped on purpose.
func (f Former) For(own func(access.Policy) bool) Former {
	f.own = own
	return f
}

// namedLike returns the argument of For for a command about one policy, or about all if p has no name.
func namedLike(p access.Policy) func(access.Policy) bool {
	return func(o access.Policy) bool {
		return p.Name == "" || (o.Vhost == p.Vhost && o.Name == p.Name && o.Operator == p.Operator)
	}
}

// ownChange returns all forms of the policies that For has chosen. x has the policies afterwards.
func (f Former) ownChange(x *access.Extras) change {
	own := change{policies: slices.Concat(f.stored.Policies, x.Policies)}
	for _, c := range f.unfinished {
		own.policies = append(own.policies, c.policies...)
	}
	own.policies = slices.DeleteFunc(own.policies, func(p access.Policy) bool { return f.own != nil && !f.own(p) })
	return own
}

// leftToOthers returns the test for the queues and exchanges that For leaves out.
func (f Former) leftToOthers(x *access.Extras) func(native string, labels map[string]string, isExchange bool) bool {
	own := f.ownChange(x)
	return func(native string, labels map[string]string, isExchange bool) bool {
		return f.isUnfinished(native, labels, isExchange) && !f.concerns(own, native, labels, isExchange)
	}
}

// isUnfinished reports whether an unfinished change concerns a queue or exchange.
func (f Former) isUnfinished(native string, labels map[string]string, isExchange bool) bool {
	return slices.ContainsFunc(f.unfinished, func(c change) bool { return f.concerns(c, native, labels, isExchange) })
}

func (f Former) concerns(c change, native string, labels map[string]string, isExchange bool) bool {
	chosen, err := f.choose(c.policies, native, labels, isExchange)
	return err != nil || chosen.Policy+chosen.Operator != "" // the change may have removed a slow pattern
}

func (f Former) choose(policies []access.Policy, native string, labels map[string]string, isExchange bool) (policy.Choice, error) {
	return policy.ForLabels(&access.Extras{Vhosts: f.stored.Vhosts, Policies: policies}, native, labels, isExchange)
}
