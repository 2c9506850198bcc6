package fsm

import (
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// labelSet is the labels of a queue or exchange, ordered by name, with each name once. The state machine
// interprets and changes labels only through this type. No method writes to the list, so snapshots can share it.
//
// Two labels have a value that matters here: the AMQP name, and the declaration. That is a JSON object with the arguments of
// an AMQP client, followed by what policies have set. But a user may put any text into either label.
//
// Most methods search the declaration as text. They find a key at any depth, and miss it if it is spaced
// differently. Do not correct that: a log must give the same state in every release, so another answer needs a
// new machine version. testdata/labels.vectors has the frozen answers.
type labelSet []api.Label

// labels returns the labels of a queue. o may be nil.
func (o *queueOptions) labels() labelSet {
	if o == nil {
		return nil
	}
	return o.Labels
}

// value returns the value of a label, or "".
func (ls labelSet) value(name string) string {
	for _, l := range ls {
		if l.Name == name {
			return l.Value
		}
	}
	return ""
}

// with returns a new list: it removes labels by name, and then sets others. Of two labels with the same name, the
// later one counts.
func (ls labelSet) with(set []api.Label, remove []string) labelSet {
	values := make(map[string]string, len(ls))
	for _, l := range ls {
		values[l.Name] = l.Value
	}
	for _, name := range remove {
		delete(values, name)
	}
	for _, l := range set {
		values[l.Name] = l.Value
	}
	changed := make([]api.Label, 0, len(values))
	for _, name := range slices.Sorted(maps.Keys(values)) {
		changed = append(changed, api.Label{Name: name, Value: values[name]})
	}
	return changed
}

// hasAll reports whether each wanted label is there with the same value.
func (ls labelSet) hasAll(wanted []api.Label) bool {
	return !slices.ContainsFunc(wanted, func(l api.Label) bool { return !slices.Contains(ls, l) })
}

// amqpName returns the name that an AMQP client gave a queue, or "". Any user who may manage the queue can set
// labels, so the label counts only if its value, within the queue's virtual host, maps to the queue's name.
func (ls labelSet) amqpName(queue string) string {
	if name := ls.value(vhost.NameLabel); name != "" && vhost.Of(queue).Map(name) == queue {
		return name
	}
	return ""
}

// declaration returns the text of the declaration, or "".
func (ls labelSet) declaration() string { return ls.value(vhost.DeclarationLabel) }

// listedDeclaration returns as much of the declaration as a list of queues shows.
func (ls labelSet) listedDeclaration() string {
	d := ls.declaration()
	return d[:min(len(d), api.MaxListedLabelBytes)]
}

// isDeclared reports whether AMQP has declared the queue.
func (ls labelSet) isDeclared() bool { return ls.declaration() != "" }

// isQuorum reports whether the queue was declared as a quorum queue.
func (ls labelSet) isQuorum() bool { return strings.Contains(ls.declaration(), vhost.QuorumType) }

// atLeastOnce reports whether the queue has at-least-once dead-lettering, so that all its letters wait for a
// route. The declaration is the only place in which every release has kept this.
func (ls labelSet) atLeastOnce() bool { return strings.Contains(ls.declaration(), vhost.AtLeastOnce) }

// hasFailureLimitKey reports whether a policy of the queue has the key "failure-limit".
func (ls labelSet) hasFailureLimitKey() bool {
	return strings.Contains(ls.declaration(), `"failure-limit":`)
}

// hasDeliveryLimit reports whether the queue has the argument "x-delivery-limit". A negative value means no limit.
// The policy key "delivery-limit" applies only to quorum queues.
func (ls labelSet) hasDeliveryLimit() bool {
	_, value, found := strings.Cut(ls.declaration(), `"x-delivery-limit":`)
	return found && !strings.HasPrefix(value, "-")
}

// delaysReturns reports whether the type of the queue's delayed retry is "all" or "returned". The key of a policy goes
// before the argument.
func (ls labelSet) delaysReturns() bool {
	_, kind, found := strings.Cut(ls.declaration(), `"delayed-retry-type":`)
	if !found {
		_, kind, _ = strings.Cut(ls.declaration(), `"x-delayed-retry-type":`)
	}
	return strings.HasPrefix(kind, `"all"`) || strings.HasPrefix(kind, `"returned"`)
}

// hasByteLimit reports whether the queue has the argument "x-max-length-bytes", or its policy the key of that name.
func (ls labelSet) hasByteLimit() bool { return strings.Contains(ls.declaration(), vhost.ByteLimit) }

// maxPriority returns the argument "x-max-priority", or 0.
func (ls labelSet) maxPriority() uint8 { return vhost.MaxPriority(ls.declaration()) }

// isOfSQS reports whether the queue has an attribute or tag of SQS. The door gives it one when it creates or
// changes the queue.
func (ls labelSet) isOfSQS() bool {
	return slices.ContainsFunc(ls, func(l api.Label) bool { return strings.HasPrefix(l.Name, "sqs.") })
}

// hasDropLettersKey reports whether a policy of the queue has the key "drop-dead-letters", with any value.
func (ls labelSet) hasDropLettersKey() bool {
	return strings.Contains(ls.declaration(), `"drop-dead-letters":`)
}

// policyText returns the end of the declaration, from the definition of the queue's policies on, or "".
func (ls labelSet) policyText() string {
	_, text, _ := strings.Cut(ls.declaration(), `"`+vhost.PolicyField+`":`)
	return text
}

// parse returns a queue's AMQP name, type and policies. It decodes the JSON, so it is too slow to run for each
// message.
func (ls labelSet) parse(queue string) policy.Declared {
	return policy.ReadLabels(queue, policy.LabelMap(ls))
}

// waitingDeclaration returns the declaration with a field that says that a policy has switched on WaitForRetry.
// The field goes first, because the policy must stay last (policyText).
func (ls labelSet) waitingDeclaration() api.Label {
	_, fields, _ := strings.Cut(ls.declaration(), "{")
	return api.Label{Name: vhost.DeclarationLabel, Value: `{"` + vhost.WaitsField + `":true,` + fields}
}
