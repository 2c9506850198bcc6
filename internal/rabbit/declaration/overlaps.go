package declaration

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Of the policies that match a queue, only one counts, and likewise one of the operator policies. Users often
// expect them to add up. This file warns of that before a policy is set.

// Overlaps describes the queues in which p would displace another policy, and those that it matches in vain,
// because another policy wins.
func Overlaps(ctx context.Context, conn *client.Conn, p access.Policy) (warnings []string, _ error) {
	before, err := conn.Extras(ctx)
	if err != nil {
		return nil, err
	}
	return OverlapsIn(ctx, conn, before, p)
}

// OverlapsIn is like Overlaps, among the policies of before, which it overwrites.
func OverlapsIn(ctx context.Context, conn *client.Conn, before access.Extras, p access.Policy) (warnings []string, _ error) {
	v := vhost.Name(p.Vhost)
	competes := func(o access.Policy) bool { return v.Is(o.Vhost) && o.Operator == p.Operator && o.Name != p.Name }
	if !slices.ContainsFunc(before.Policies, competes) {
		return nil, nil
	}
	f := newOverlapFinder(before, p)
	err := eachSelected(ctx, conn, v.Prefix(), v.Has, matchedBy(&f.alone), func(q *client.QueueInfo, labels map[string]string) error {
		return f.check(ctx, q.Name, labels)
	})
	if err != nil {
		return nil, err
	}
	// The pattern names one queue, which does not exist yet. Assume that a program will declare it.
	if name := onlyName(p.Pattern); name != "" && !f.matched {
		labels := map[string]string{vhost.DeclarationLabel: `{"durable":true}`, vhost.NameLabel: name}
		if err := f.check(ctx, v.Map(name), labels); err != nil {
			return nil, err
		}
	}
	return f.found.Warnings(), nil
}

// overlapFinder compares which policy a queue has before and after a new one is set.
type overlapFinder struct {
	policy        access.Policy // the new policy
	before, after access.Extras // the policies of its kind: ordinary ones, or operator policies
	alone         access.Extras // only the new policy, which therefore wins wherever it matches

	matched bool // the new policy matches a queue that was checked
	found   Tally
}

func newOverlapFinder(before access.Extras, p access.Policy) *overlapFinder {
	before.Policies = slices.DeleteFunc(before.Policies, func(o access.Policy) bool { return o.Operator != p.Operator })
	after := before.Clone()
	after.SetPolicy(p)
	alone := access.Extras{Vhosts: before.Vhosts, Policies: []access.Policy{p}}
	return &overlapFinder{policy: p, before: before, after: after, alone: alone}
}

// check counts a queue if the new policy displaces another one there, or loses against another one.
func (f *overlapFinder) check(ctx context.Context, native string, labels map[string]string) error {
	winner := func(among *access.Extras) (string, error) {
		c, err := policy.ForLabels(among, native, labels, false)
		return cmp.Or(c.Policy, c.Operator), cmp.Or(err, ctx.Err())
	}
	before, errBefore := winner(&f.before)
	after, errAfter := winner(&f.after)
	alone, errAlone := winner(&f.alone)
	if err := cmp.Or(errBefore, errAfter, errAlone); err != nil {
		return err
	}
	matches, wins := alone != "", after == f.policy.Name
	f.matched = f.matched || matches

	kind, advice := "policy", "add the keys to that one, or use an operator policy"
	if f.policy.Operator {
		kind, advice = "operator policy", "add the keys to that one"
	}
	var text string
	switch {
	case wins && before != "" && before != after:
		text = fmt.Sprintf("will lose the %s %q", kind, before)
	case matches && !wins:
		text = fmt.Sprintf("will have the %s %q instead", kind, after)
	default:
		return nil
	}
	f.found.add(vhost.Original(native, labels), text+", because only one counts for a queue: to have both, "+advice)
	return nil
}

// onlyName returns the name in a pattern such as ^orders$, or "" if the pattern has another form.
func onlyName(pattern string) string {
	inner, anchored := strings.CutPrefix(pattern, "^")
	inner, ends := strings.CutSuffix(inner, "$")
	if re, err := regexp.Compile(inner); anchored && ends && err == nil {
		if name, whole := re.LiteralPrefix(); whole {
			return name
		}
	}
	return ""
}
