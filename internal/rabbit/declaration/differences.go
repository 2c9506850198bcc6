package declaration

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file reports the queues and exchanges that differ from their policies.

// lacksPolicies reports whether the settings of a queue come from other policies than x gives it. Keys that need
// an empty queue do not count: see skippedIn.
func lacksPolicies(x *access.Extras, q *client.QueueInfo, labels map[string]string) bool {
	c, err := policy.ForLabels(x, q.Name, labels, false)
	if err != nil {
		return false
	}
	c, _ = skipKeys(q, labels, c)
	has := PolicyOf(labels)
	d, _ := inLabels(labels)
	return c.Policy != has.Policy || c.Operator != has.Operator || !c.SameKeys(has) || d.lacksPolicyKey(vhost.Of(q.Name), q.Options().DeadLetterRoute)
}

// syncAdvice says how the queues and exchanges of a virtual host get their policies.
func syncAdvice(v vhost.Name) string {
	return fmt.Sprintf("repeat the interrupted command, if there is one, or run `%v`, which can lower limits and so delete messages", remedy.Ferry("policy sync").Flag("--vhost", string(v)))
}

// Differences warns of the queues and exchanges that differ from their policies, in a virtual host or in all for "".
// It leaves out the shards that do not answer.
func Differences(ctx context.Context, conn *client.Conn, v vhost.Name) (warnings []string, _ error) {
	x, err := conn.Extras(ctx)
	if err != nil {
		return nil, err
	}
	former, _ := ReadFormer(ctx, conn, &x) // without it, only some exchanges are missed
	type group struct {
		vhost vhost.Name
		kind  string
	}
	found := map[group]tallied{}
	add := func(kind, native string, labels map[string]string) {
		g := group{vhost.Of(native), kind}
		found[g] = tallied{found[g].queues + 1, cmp.Or(found[g].example, vhost.Original(native, labels))}
	}
	prefix, partial := cmp.Or(v, vhost.Default).Prefix(), client.MissingShards(new([]string))
	wanted := func(native string) bool { return v == "" || v.Has(native) }
	err = eachSelected(ctx, conn, prefix, wanted, outdated(&x, &access.Extras{}, api.VersionServed), func(q *client.QueueInfo, labels map[string]string) error {
		if _, err := policy.ForLabels(&x, q.Name, labels, false); err != nil { // each further try would take seconds
			return err
		}
		if lacksPolicies(&x, q, labels) {
			add("queue", q.Name, labels)
		}
		return nil
	}, partial)
	if err != nil {
		return nil, err
	}
	standard, warnings, err := possibleAlternates(ctx, conn, &x, prefix, wanted)
	if err != nil {
		return nil, err
	}
	err = standard.eachExchange(ctx, conn, prefix, new([]string), func(e client.ExchangeInfo) error {
		if !wanted(e.Name) || e.Alternate == api.HiddenName {
			return nil
		}
		u, err := standard.update(former, &x, e)
		if u != nil && u.Exchange.Alternate != e.Alternate {
			add("exchange", e.Name, e.Labels)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for g, t := range found {
		warnings = append(warnings, fmt.Sprintf("the current policies have not reached %s, such as %q: %s", api.Count(t.queues, g.kind), t.example, syncAdvice(g.vhost)))
	}
	slices.Sort(warnings)
	return warnings, nil
}
