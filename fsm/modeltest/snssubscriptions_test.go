package modeltest

import (
	"fmt"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The model of subscriptions of SNS, and their generator. Generated arguments have no revision, so their bytes order them.

var redriveArguments = string(table.Append(nil, snstopic.RedrivePolicy, table.Text(`{"deadLetterTargetArn":"arn:aws:sqs:r:1:q2"}`)))

func (b binding) isSubscription() bool {
	return !b.toExchange && b.key == snstopic.Key(b.source, b.destination)
}

func (m *Model) needsNoQueue(b binding) bool { return m.version >= 11 && b.isSubscription() }

// revisions returns the bindings that differ from b at most in their arguments, the highest last.
func (m *Model) revisions(b binding) (all []binding) {
	for _, other := range m.bindings {
		if b.arguments = other.arguments; b == other {
			all = append(all, other)
		}
	}
	slices.SortFunc(all, func(x, y binding) int { return strings.Compare(x.arguments, y.arguments) })
	return all
}

// isOutranked reports whether b would be a subscription to a topic that has a higher revision.
func (m *Model) isOutranked(b binding) bool {
	all := m.revisions(b)
	return m.needsMarks(b.source) && b.isSubscription() && len(all) > 0 && all[len(all)-1].arguments > b.arguments
}

func (m *Model) conditionOf(b binding) string {
	if all := m.revisions(b); len(all) > 0 {
		return snstopic.Condition(table.Table(all[len(all)-1].arguments))
	}
	return snstopic.Absent
}

// checkCondition returns the bindings that a command with a condition removes.
func (m *Model) checkCondition(b binding, condition string) ([]binding, Outcome) {
	switch {
	case condition == "":
		return nil, answer(api.CodeOK)
	case !b.isSubscription():
		return nil, answer(api.CodeInvalid)
	case condition != m.conditionOf(b):
		return nil, Outcome{Code: api.CodeConflict, Cause: api.CauseSettings}
	}
	return m.revisions(b), answer(api.CodeOK)
}

func (m *Model) removeBindingsTo(q *queue) {
	if q.lifetime.dormant {
		return
	}
	r := q.options.rules
	temporary := r.Owned || r.AutoDelete || r.ExpiresAfterMs > 0 || (q.subscription != nil && q.subscription.session != nil)
	leadsThere := func(b binding) bool { return !b.toExchange && b.destination == q.name }
	m.removeBindings(func(b binding) bool { return leadsThere(b) && (temporary || !m.needsNoQueue(b)) })
	for _, b := range m.bindings {
		if leadsThere(b) {
			m.outlived = append(slices.Clip(m.outlived), b)
		}
	}
}

// queueOf returns the queue that gets the messages of a binding, or "".
func (m *Model) queueOf(b binding) string {
	all := m.revisions(b)
	switch {
	case m.awake(b.destination) != nil:
		return b.destination
	case all[len(all)-1].arguments == redriveArguments && m.awake("q2") != nil:
		return "q2"
	}
	return ""
}

// lacksQueue reports whether a message matches a subscription that has no queue for it.
func (m *Model) lacksQueue(d Draft) bool {
	return d.Address.Exchange != "" && slices.Contains(m.reach(d.Address.Exchange, d.Address.Keys, true, map[string]bool{}), "")
}

func sameSNSSubscriptions(m *Model, exchanges fsm.Exchanges, sources []string) error {
	for _, source := range sources {
		all, _ := exchanges.From(source, nil, len(m.bindings))
		for _, got := range all {
			b := bindingOf(got.Binding)
			if got.NoQueue != (!b.toExchange && m.awake(b.destination) == nil) || got.Outlived != slices.Contains(m.outlived, b) {
				return fmt.Errorf("binding %+v, but these have outlived their queues: %+v", got, m.outlived)
			}
		}
	}
	return nil
}

// perhapsSubscription turns some bindings into subscriptions, and gives some a condition. Headers would match only
// some revisions, and a topic of SNS compares none.
func (g *generator) perhapsSubscription(t *rapid.T, b api.Binding) (_ api.Binding, condition string) {
	source, _ := g.m.exchange(b.Source)
	if !b.ToExchange && source.Type < api.ExchangeHeaders && percent(t, "subscription") < 35 {
		b.Key = snstopic.Key(b.Source, b.Destination)
		b.Arguments = []byte(choose(t, "attributes", noArguments, sortedArguments, redriveArguments))
	}
	if g.m.version >= 11 && (bindingOf(b).isSubscription() || percent(t, "other condition") < 5) {
		present := g.m.conditionOf(bindingOf(b))
		condition = choose(t, "condition", "", present, present, present, snstopic.Absent, snstopic.Condition(nil))
	}
	return b, condition
}
