package declaration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file is about queues and exchanges that differ from their policies. If an unfinished change concerns them,
// they are updated. Otherwise they are only reported, because an update can delete messages.

// Unfinished has the changes of a virtual host's policies whose clients may have been interrupted.
type Unfinished struct {
	Vhost         vhost.Name
	Changed       []access.Policy // in their former and their new forms
	OwnAlternates map[string]bool // the exchanges that keep the alternate of a former policy
	AllOwn        bool            // all exchanges do
	// Check returns an error once the policies have changed again, or another node is to finish the changes.
	Check func() error
}

// Finish makes the missing updates of the queues and exchanges that a changed policy matches. refused is the first
// refusal that a repetition would get again. After any other error, call it again.
func (f Unfinished) Finish(ctx context.Context, conn *client.Conn) (refused, _ error) {
	var first sync.Once
	var g errgroup.Group // a queue that fails holds up no other
	g.SetLimit(concurrency)
	err := f.updates(ctx, conn, func(u *Update) {
		g.Go(func() error {
			if err := f.Check(); err != nil {
				return err
			}
			err := u.Run(ctx, conn)
			if errors.Is(err, client.ErrOtherShard) || errors.Is(err, client.ErrInvalid) || errors.Is(err, client.ErrTooLarge) {
				first.Do(func() { refused = err })
				return nil
			}
			return err
		})
	})
	err = cmp.Or(g.Wait(), err)
	return refused, err
}

// updates is like Updates. It goes on without the shards that do not answer, and then returns an error.
func (f Unfinished) updates(ctx context.Context, conn *client.Conn, visit func(*Update)) error {
	x, err := conn.Extras(ctx)
	if err != nil {
		return err
	}
	version, err := MachineVersion(ctx, conn)
	if err != nil {
		return err
	}
	changed, none := &access.Extras{Vhosts: x.Vhosts, Policies: f.Changed}, &access.Extras{}
	concerns := func(native string, labels map[string]string, isExchange bool) bool {
		c, err := policy.ForLabels(changed, native, labels, isExchange)
		return err != nil || c.Policy+c.Operator != "" // the change may have removed a slow pattern
	}
	var withoutQueues, withoutExchanges []string
	err = eachSelected(ctx, conn, f.Vhost.Prefix(), f.Vhost.Has, outdated(&x, none, version), func(q *client.QueueInfo, labels map[string]string) error {
		if !concerns(q.Name, labels, false) {
			return nil
		}
		set := none // once the change has reached a queue, an administrator may have raised its limits
		if lacksPolicies(&x, q, labels) {
			set = &access.Extras{Policies: slices.DeleteFunc(slices.Clone(x.Policies), f.isUnchanged)}
		}
		u, err := queueUpdate(&x, set, q, labels, version)
		if u != nil {
			visit(u)
		}
		return err
	}, client.MissingShards(&withoutQueues))
	if err != nil {
		return err
	}
	for e, err := range conn.Exchanges(ctx, f.Vhost.Prefix(), client.MissingShards(&withoutExchanges)) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		if !f.Vhost.Has(e.Name) || !concerns(e.Name, e.Labels, true) {
			continue
		}
		if u, err := exchangeUpdate(f.sourceOfAlternate(&x, e), &x, e); err != nil {
			return err
		} else if u != nil {
			visit(u)
		}
	}
	if missing := slices.Concat(withoutQueues, withoutExchanges); len(missing) > 0 {
		slices.Sort(missing)
		return fmt.Errorf("no answer from shard %s", strings.Join(slices.Compact(missing), ", "))
	}
	return nil
}

func (f Unfinished) isUnchanged(p access.Policy) bool {
	return !slices.ContainsFunc(f.Changed, func(c access.Policy) bool { return c.Name == p.Name && c.Operator == p.Operator })
}

// sourceOfAlternate returns the policy that has given an exchange its alternate, if any. That can be one of x, which
// a changed policy has displaced.
func (f Unfinished) sourceOfAlternate(x *access.Extras, e client.ExchangeInfo) *access.Extras {
	if e.Alternate != "" && !f.AllOwn && !f.OwnAlternates[e.Name] {
		for _, p := range slices.Concat(f.Changed, x.Policies) {
			if alone := (&access.Extras{Vhosts: x.Vhosts, Policies: []access.Policy{p}}); GivesAlternate(alone, e.Name, e.Exchange) {
				return alone
			}
		}
	}
	return &access.Extras{}
}

// lacksPolicies reports whether the settings of a queue come from other policies than x gives it. Keys that need
// an empty queue do not count: see skippedIn.
func lacksPolicies(x *access.Extras, q *client.QueueInfo, labels map[string]string) bool {
	c, err := policy.ForLabels(x, q.Name, labels, false)
	if err != nil {
		return false
	}
	c, _ = skipKeys(q, labels, c)
	has := PolicyOf(labels)
	return c.Policy != has.Policy || c.Operator != has.Operator || !c.SameKeys(has)
}

// syncAdvice says how the queues and exchanges of a virtual host get their policies.
func syncAdvice(v vhost.Name) string {
	return fmt.Sprintf("run `%v`, which can lower limits and so delete messages", remedy.Ferry("policy sync").Flag("--vhost", string(v)))
}

// Differences warns of the queues and exchanges that differ from their policies, in a virtual host or in all for "".
// It leaves out the shards that do not answer.
func Differences(ctx context.Context, conn *client.Conn, v vhost.Name) (warnings []string, _ error) {
	x, err := conn.Extras(ctx)
	if err != nil {
		return nil, err
	}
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
	err = eachSelected(ctx, conn, prefix, wanted, outdated(&x, &access.Extras{}, 0), func(q *client.QueueInfo, labels map[string]string) error {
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
	for e, err := range conn.Exchanges(ctx, prefix, partial) {
		var u *Update
		if err == nil && wanted(e.Name) && e.Alternate != api.HiddenName {
			u, err = exchangeUpdate(&x, &x, e)
		}
		if err != nil {
			return nil, err
		}
		if u != nil && u.Exchange.Alternate != e.Alternate {
			add("exchange", e.Name, e.Labels)
		}
	}
	for g, t := range found {
		warnings = append(warnings, fmt.Sprintf("the current policies have not reached %s, such as %q: %s", api.Count(t.queues, g.kind), t.example, syncAdvice(g.vhost)))
	}
	slices.Sort(warnings)
	return warnings, nil
}
