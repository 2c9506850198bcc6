package fsm

import (
	"slices"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/exchange"
	"github.com/ferrymq/ferrymq/internal/feed"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A subscription of SNS is a binding (package snstopic). From machine version 11 on it has two rules of its own:
//
//   - Bind and Unbind can have a condition on its highest revision, and then remove all other revisions. So a change
//     that depends on a read is one command. Without a condition, revisions can still pile up.
//   - It can precede its queue, and outlives a queue that is not temporary. A dormant queue counts as missing.
//     Meanwhile its messages go to the queue of its RedrivePolicy, if its owner may publish there, or are dropped.

var spanRedrive = spanning{"a subscription with its RedrivePolicy", sameShard}

// checkCondition returns the revisions that a command removes, or why it is refused. Without a condition there are none.
func checkCondition(s *state, b *api.Binding, condition string) (revisions []*exchange.Binding, _ Result) {
	switch {
	case condition == "":
		return nil, Result{}
	case s.version < command.VersionSubscriptions:
		return nil, Result{Code: api.CodeUnsupported, Detail: "a binding with a condition needs machine version 11"}
	case !exchange.IsSubscription(b):
		return nil, Result{Code: api.CodeInvalid, Detail: "only a subscription of SNS can have a condition"}
	}
	left := s.work.budget.limits.Unbinds - s.work.budget.unbound
	for old := range s.exchanges.Revisions(b) {
		if s.exchanges.Dangles(b) {
			break
		}
		if revisions = append(revisions, old); len(revisions) > left {
			// Revisions below another one have no meaning. They go now, so that a repeat gets further.
			removeRevisions(s, revisions, highest(revisions))
			return nil, entryFull()
		}
	}
	present := snstopic.Absent
	if len(revisions) > 0 {
		present = snstopic.Condition(highest(revisions).Arguments)
	}
	if present != condition {
		s.work.budget.unbound += max(0, len(revisions)-1) // looking at them is work too
		return nil, Result{Code: api.CodeConflict, Cause: api.CauseSettings, Detail: "the subscription has changed since it was read"}
	}
	return revisions, Result{}
}

// maxRevisions bounds the revisions that pile up in a subscription to a topic.
const maxRevisions = 64

// checkRevision refuses a new revision without a condition that would have no effect, because a higher one exists.
func checkRevision(s *view, b *api.Binding) Result {
	if !s.needsNoQueue(b) || !isSNSTopic(s.exchanges.Get(b.Source)) {
		return Result{}
	}
	n := 0
	for old := range s.exchanges.Revisions(b) {
		if n++; n == maxRevisions || snstopic.Compare(old.Arguments, b.Arguments) > 0 {
			return Result{Code: api.CodeConflict, Cause: api.CauseSettings,
				Detail: "the subscription has a later revision, or too many: change it through SNS or ferry apply"}
		}
	}
	return Result{}
}

func highest(revisions []*exchange.Binding) *exchange.Binding {
	return slices.MaxFunc(revisions, func(a, b *exchange.Binding) int { return snstopic.Compare(a.Arguments, b.Arguments) })
}

// removeRevisions removes bindings except one, which may be nil, and charges them to the entry.
func removeRevisions(s *state, revisions []*exchange.Binding, except *exchange.Binding) {
	for _, b := range revisions {
		if b != except {
			s.exchanges.Unbind(b)
			s.work.budget.unbound++
			s.definitions++
		}
	}
}

// needsNoQueue reports whether a binding may exist without its queue.
func (s *view) needsNoQueue(b *api.Binding) bool {
	return s.version.KeepsSubscriptions() && exchange.IsSubscription(b)
}

// lacksQueue reports whether a binding that does not dangle is a subscription without its queue. The length of the key
// spares most other bindings the lookup.
func (s *view) lacksQueue(b *exchange.Binding) bool {
	return len(b.Key) == snstopic.KeyBytes && !b.ToExchange && !hasOwnQueue(s, b.Destination)
}

// checkRedriveQueue refuses a subscription whose RedrivePolicy names a queue of another shard, or one that is new to
// it and on which the user lacks the right. That one would begin to work with the rights of the next owner.
func checkRedriveQueue(s *view, user string, b *api.Binding, replaced []*exchange.Binding) Result {
	if !s.needsNoQueue(b) {
		return Result{}
	}
	name := snstopic.RedriveQueue(b.Arguments)
	kept := len(replaced) > 0 && snstopic.RedriveQueue(highest(replaced).Arguments) == name
	switch {
	case name != "" && !kept && !mayRedrive(s.access.Rules, user, name):
		return Result{Code: api.CodeDenied, Detail: "the RedrivePolicy needs the right publish on its queue " + name}
	case name == "" || s.HasName(name):
		return Result{}
	}
	return s.spans(s.checkOwner(name), spanRedrive, name, s.group)
}

// redriveWords returns the work of finding the queue in the RedrivePolicy of a subscription.
func redriveWords(b *exchange.Binding) int { return len(b.Arguments) / 256 }

// mayRedrive reports whether the owner of a subscription may put its messages into another queue.
func mayRedrive(rules *access.Rules, owner, queue string) bool {
	return !feed.Stops(feed.Redrive{To: queue}, owner, rules)
}

// redriveIsDenied reports whether a feed is a subscription that would reach a further queue without its owner.
func (s *view) redriveIsDenied(f feed.Feed, owner string, rules *access.Rules) bool {
	b, ok := f.(feed.Binding)
	if !ok || !s.needsNoQueue((*api.Binding)(&b)) {
		return false
	}
	queue := snstopic.RedriveQueue(b.Arguments)
	return queue != "" && !mayRedrive(rules, owner, queue)
}
