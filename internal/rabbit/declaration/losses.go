package declaration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Losses describes the messages that a change of policies would delete in a virtual host, or no longer keep.
func Losses(ctx context.Context, conn *client.Conn, v vhost.Name, change func(*access.Extras)) (losses []string, _ error) {
	x, err := conn.Extras(ctx)
	if err != nil {
		return nil, err
	}
	var set access.Extras
	change(&set)
	change(&x)
	var dropping []string
	var failed error
	err = Updates(ctx, conn, &x, &x, &set, v.Prefix(), v.Has, func(u *Update) {
		if len(u.flags) == 0 || failed != nil {
			return
		}
		name := vhost.Original(u.Native, u.Queue.Labels)
		if u.was.Rules.DeadLetterRoute.Set && u.Queue.DeadLetterRoute == nil && u.Queue.DropDeadLetters {
			dropping = append(dropping, name)
		}
		_, limited := PolicyOf(u.Queue.Labels).Settings.Get("failure-limit")
		if !limited && slices.Contains(u.flags, "failure-limit") && u.Queue.DeadLetterRoute != nil && policy.ReadLabels(u.Native, u.Queue.Labels).Type == policy.Quorum {
			if letters, err := conn.Queue(ctx, u.was.DeadLetter); err != nil || letters.Ready > 0 { // in doubt, warn
				losses = append(losses, fmt.Sprintf("queue %q: its dead letters that wait for a route can be deleted permanently", name))
			}
		}
		if plan, err := settings.Pick(&u.Queue, u.flags...).Plan(ctx, conn, u.was); err == nil {
			for _, text := range plan.Losses {
				losses = append(losses, fmt.Sprintf("queue %q: %s", name, text))
			}
		} else if !errors.Is(err, client.ErrNotFound) {
			failed = err
		}
	})
	if len(dropping) > 0 {
		losses = append(losses, fmt.Sprintf("%s, such as %q, will have no dead-letter exchange, and delete rejected and expired messages",
			api.Count(len(dropping), "queue"), dropping[0]))
	}
	return losses, cmp.Or(err, failed)
}

// Overlaps describes the queues in which p would displace another policy. If p has policy.SettingKeys, it also
// describes those that it would not protect, because another policy wins.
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
	if !slices.ContainsFunc(before.Policies, func(o access.Policy) bool { return v.Is(o.Vhost) && o.Operator == p.Operator && o.Name != p.Name }) {
		return nil, nil
	}
	kind, advice := "policy", "add the keys to that one, or use an operator policy"
	if p.Operator {
		kind, advice = "operator policy", "add the keys to that one"
	}
	before.Policies = slices.DeleteFunc(before.Policies, func(o access.Policy) bool { return o.Operator != p.Operator })
	after, alone := before.Clone(), access.Extras{Vhosts: before.Vhosts, Policies: []access.Policy{p}}
	after.SetPolicy(p)
	counts, examples := map[string]int{}, map[string]string{}
	for q, err := range conn.Queues(ctx, v.Prefix()) {
		var labels map[string]string
		if err == nil && q.DeadLetter != "" && v.Has(q.Name) {
			labels, err = LabelsOf(ctx, conn, &q)
		}
		choose := func(x *access.Extras) (name string, protects bool) {
			c, failed := policy.ForLabels(x, q.Name, labels, false)
			err = cmp.Or(err, failed, ctx.Err())
			return cmp.Or(c.Policy, c.Operator), len(c.Settings) > 0
		}
		was, _ := choose(&before)
		next, _ := choose(&after)
		var text string
		switch _, protects := choose(&alone); {
		case err != nil:
			return nil, err
		case next == p.Name && was != "" && was != p.Name:
			text = fmt.Sprintf("will lose the %s %q", kind, was)
		case next != p.Name && protects:
			text = fmt.Sprintf("will have the %s %q instead", kind, next)
		default:
			continue
		}
		counts[text]++
		examples[text] = cmp.Or(examples[text], vhost.Original(q.Name, labels))
	}
	for _, text := range slices.Sorted(maps.Keys(counts)) {
		warnings = append(warnings, fmt.Sprintf("%s, such as %q, %s, because only one counts for a queue: to have both, %s",
			api.Count(counts[text], "queue"), examples[text], text, advice))
	}
	return warnings, nil
}
