package declaration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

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
	var dropping Tally
	var failed error
	err = Updates(ctx, conn, &x, &x, &set, v.Prefix(), v.Has, func(u *Update) {
		if len(u.flags) == 0 || failed != nil {
			return
		}
		name := vhost.Original(u.Native, u.Queue.Labels)
		dropping.AddDropping(u, &u.Queue.QueueOptions)
		_, limited := PolicyOf(u.Queue.Labels).Settings.Get("failure-limit")
		if !limited && !u.Queue.KeepRejected && slices.Contains(u.flags, "failure-limit") && u.Queue.DeadLetterRoute != nil && policy.ReadLabels(u.Native, u.Queue.Labels).Type == policy.Quorum {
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
	return append(losses, dropping.Warnings()...), cmp.Or(err, failed)
}

// Tally makes one warning for all queues that a change affects in the same way. The zero value is empty.
type Tally struct {
	byText map[string]tallied
}

type tallied struct {
	queues  int
	example string
}

// add counts a queue. The text continues a sentence about several queues.
func (t *Tally) add(queue, text string) {
	if t.byText == nil {
		t.byText = map[string]tallied{}
	}
	had := t.byText[text]
	t.byText[text] = tallied{had.queues + 1, cmp.Or(had.example, queue)}
}

// AddDropping counts the queue of an update if it has kept or routed its dead letters, and deletes them with the
// options next. These are the update's own, unless a file defines the queue too.
func (t *Tally) AddDropping(u *Update, next *client.QueueOptions) {
	drops := func(o *client.QueueOptions) bool {
		return o.DropDeadLetters && !o.KeepRejected && o.DeadLetterRoute == nil && o.DeadLetterTarget == ""
	}
	if !drops(&u.Queue.QueueOptions) || !drops(next) {
		return
	}
	switch name := vhost.Original(u.Native, u.Queue.Labels); {
	case u.was.Rules.DeadLetterRoute.Set:
		t.add(name, "will have no dead-letter exchange, and delete rejected and expired messages")
	case !u.was.Rules.DropDeadLetters, u.was.Rules.KeepRejected:
		key, value := policy.KeepingKey(u.version)
		t.add(name, fmt.Sprintf("will delete the rejected messages from now on: to go on keeping them, give a policy the key %q:%s", key, value.String()))
	}
}

// AddUnbounded counts a queue if its policy defeats its length limit.
func (t *Tally) AddUnbounded(native string, q *settings.Queue, labels map[string]string) {
	if keepsOverflow(native, q, labels) {
		t.add(vhost.Original(native, labels), policy.OverflowWarning)
	}
}

func keepsOverflow(native string, q *settings.Queue, labels map[string]string) bool {
	return policy.ReadLabels(native, labels).KeepsOverflow(
		api.QueueSettings{MaxMessages: q.MaxMessages, MaxBytes: q.MaxBytes, Overflow: api.Overflow(q.Overflow), DLQMessages: q.DLQMessages, DLQBytes: q.DLQBytes},
		api.QueueOptions{DeadLetterTarget: q.DeadLetterTarget, Rules: q.Rules()})
}

// Warnings returns a sentence for each text.
func (t *Tally) Warnings() (all []string) {
	for _, text := range slices.Sorted(maps.Keys(t.byText)) {
		all = append(all, fmt.Sprintf("%s, such as %q, %s", api.Count(t.byText[text].queues, "queue"), t.byText[text].example, text))
	}
	return all
}

// Unbounded warns of the queues of a virtual host in which a policy defeats the length limit of an argument or policy.
func Unbounded(ctx context.Context, conn *client.Conn, v vhost.Name) (warnings []string, _ error) {
	hasBothKeys := func(q *client.QueueInfo) bool {
		return strings.Contains(q.AMQPDeclaration, policy.DropDead) && strings.Contains(q.AMQPDeclaration, policy.MaxLength)
	}
	x, err := conn.Extras(ctx)
	hasKey := func(p access.Policy) bool {
		return v.Is(p.Vhost) && strings.Contains(string(p.Definition), policy.DropDead)
	}
	if err != nil || !slices.ContainsFunc(x.Policies, hasKey) { // saves a pass over all queues
		return nil, err
	}
	var unbounded Tally
	err = eachSelected(ctx, conn, v.Prefix(), v.Has, hasBothKeys, func(q *client.QueueInfo, labels map[string]string) error {
		unbounded.AddUnbounded(q.Name, settings.Of(q), labels)
		return nil
	})
	return unbounded.Warnings(), err
}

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
	var overlaps Tally
	matched := false
	compare := func(native string, labels map[string]string) (err error) {
		choose := func(x *access.Extras) string {
			c, failed := policy.ForLabels(x, native, labels, false)
			err = cmp.Or(err, failed, ctx.Err())
			return cmp.Or(c.Policy, c.Operator)
		}
		was, next, matches := choose(&before), choose(&after), choose(&alone) != ""
		matched = matched || matches
		var text string
		switch {
		case err != nil:
			return err
		case next == p.Name && was != "" && was != p.Name:
			text = fmt.Sprintf("will lose the %s %q", kind, was)
		case next != p.Name && matches:
			text = fmt.Sprintf("will have the %s %q instead", kind, next)
		default:
			return nil
		}
		overlaps.add(vhost.Original(native, labels), text+", because only one counts for a queue: to have both, "+advice)
		return nil
	}
	err := eachSelected(ctx, conn, v.Prefix(), v.Has, matchedBy(&alone), func(q *client.QueueInfo, labels map[string]string) error {
		return compare(q.Name, labels)
	})
	if err != nil {
		return nil, err
	}
	if name := onlyName(p.Pattern); name != "" && !matched { // a program will declare that queue
		if err := compare(v.Map(name), map[string]string{vhost.DeclarationLabel: `{"durable":true}`, vhost.NameLabel: name}); err != nil {
			return nil, err
		}
	}
	return overlaps.Warnings(), nil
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
