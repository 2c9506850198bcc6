package declaration

import (
	"context"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

// This file finds the queues that a change of policies can concern, from their summaries. In doubt it selects a
// queue, because the caller decides again with all details.

// selector is the selection of client.Internal.SelectQueues.
type selector func(*client.QueueInfo) bool

// eachSelected visits the selected queues among the wanted names with a prefix.
func eachSelected(ctx context.Context, conn *client.Conn, prefix string, wanted func(native string) bool, selects selector,
	visit func(q *client.QueueInfo, labels map[string]string) error, opts ...client.ReadOption) error {
	for q, err := range conn.Internal().SelectQueues(ctx, prefix, func(q *client.QueueInfo) (bool, error) {
		declared := q.AMQPDeclaration != "" // no other queue has policies
		return declared && wanted(q.Name) && (!ListsLabels(q) || selects(q)), ctx.Err()
	}, opts...) {
		var labels map[string]string
		if err == nil {
			labels, err = LabelsOf(ctx, conn, &q)
		}
		if err == nil {
			err = visit(&q, labels)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// matcher matches the patterns of policies. After a pattern has failed, it tries none again, as each try takes seconds.
type matcher struct {
	x      *access.Extras
	failed bool
}

// matching returns the result of policy.Matching for a listed queue, and whether it is known.
func (m *matcher) matching(q *client.QueueInfo) (_ string, known bool) {
	name := q.AMQPName
	if !vhost.IsHashed(q.Name) {
		name = q.Name[len(vhost.PrefixOf(q.Name)):]
	}
	v := vhost.Of(q.Name)
	if m.failed || v.Map(name) != q.Name {
		return "", false
	}
	matching, err := policy.Matching(m.x, v, vhost.Clean(name))
	m.failed = err != nil
	return matching, !m.failed
}

// matchedBy selects the queues that the pattern of a policy in x matches.
func matchedBy(x *access.Extras) selector {
	m := matcher{x: x}
	return func(q *client.QueueInfo) bool {
		matching, known := m.matching(q)
		return !known || matching != ""
	}
}

// outdated selects the queues that lack their policies in x. For set, see Updates.
func outdated(x, set *access.Extras, version int) selector {
	type kind struct { // of queues that get the same verdict
		vhostPrefix, declaration, matching, owner string
		exclusive                                 bool
	}
	m, verdicts := matcher{x: x}, map[kind]bool{}
	return func(q *client.QueueInfo) bool {
		matching, known := m.matching(q)
		if !known {
			return true
		}
		if matching == "" && !strings.Contains(q.AMQPDeclaration, fieldPolicy) { // it is in the names of all fields of policies
			return false
		}
		k := kind{vhost.PrefixOf(q.Name), q.AMQPDeclaration, matching, q.DeadLetterOwner, q.Settings.Exclusive}
		verdict, known := verdicts[k]
		if !known {
			verdict = isOutdated(x, set, q, version)
			if len(verdicts) < declarationsMax {
				verdicts[k] = verdict
			}
		}
		return verdict
	}
}

// isOutdated reports whether queueUpdate can have an update for a queue with this summary.
func isOutdated(x, set *access.Extras, q *client.QueueInfo, version int) bool {
	labels := map[string]string{vhost.NameLabel: q.AMQPName, vhost.DeclarationLabel: q.AMQPDeclaration}
	c, err := policy.ForLabels(x, q.Name, labels, false)
	limitsAgain := slices.ContainsFunc(set.Policies, func(p access.Policy) bool { return p.Operator && p.Name == c.Operator })
	otherOwner := c.Owner != "" && q.DeadLetterOwner != "" && q.DeadLetterOwner != c.Owner
	d, _ := inLabels(labels)
	if err != nil || limitsAgain || otherOwner || d.hasPolicyKey() { // a summary does not show whether the route has the key
		return true
	}
	had := settings.Queue{QueueSettings: q.Settings, QueueOptions: client.QueueOptions{Labels: labels}}
	next, _ := ChangePolicy(q.Name, had, c, version)
	return next.Labels[vhost.DeclarationLabel] != q.AMQPDeclaration
}
