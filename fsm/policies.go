package fsm

import (
	"fmt"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/feed"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// As in RabbitMQ, a policy gives settings to all queues or exchanges whose names match a pattern, and an
// operator policy sets limits that only an administrator may exceed.
//
// The state machine matches no patterns. The client's node does that, and checks that the labels of a
// queue name the right policies. Two tasks are left for this file:
//
//  1. It refuses a change that would take a queue beyond the operator policy that its label names.
//  2. It sets the owner of a dead-letter exchange or alternate exchange that comes from a policy. Such a
//     feed (feeds.go) works with the rights of the policy's author, and not of the client that declared
//     the queue. If the author is no administrator any more, the built-in administrator owns it.

// policyOwner returns the user who owns the feed of a policy, given the field PolicyOwner of a command.
// It returns "" if that field is empty or invalid, or the machine version has no policies.
func (s *view) policyOwner(user string) string {
	switch {
	case s.version < command.VersionPolicies || user == "" || len(user) > api.MaxPrincipalBytes:
		return ""
	case s.version.EnforcesPolicies(): // the node may have missed a change of users
		return s.access.Rules.PolicyOwner(user)
	}
	return user
}

// giveRoute makes the owner of a policy the owner of a queue's dead-letter exchange. user is the field
// PolicyOwner of a command.
func (s *state) giveRoute(q *queue, user string) {
	// Without a route there is nothing to own, and without users nothing has an owner.
	if o, owner := q.options.get(), s.policyOwner(user); owner != "" && o.forwards() && s.access.HasUsers() {
		o.owner = owner
		setOptions(s, q, &o)
	}
}

// followsPolicyKey reports whether an administrator's change only gives the declared dead-letter exchange of a
// queue the routing key of its policy, or removes that key. The route then keeps its owner: the program has chosen
// the exchange, and must not get the administrator's rights for it.
func (s *view) followsPolicyKey(x *session, q *queue, c *api.OptionsChange, next *queueOptions) bool {
	was, now := q.rules().DeadLetterRoute, next.get().Rules.DeadLetterRoute
	if s.version < policy.RouteKeyVersion || !c.Set.Rules.DeadLetterRoute.Set || !was.Set || was.Exchange != now.Exchange ||
		!s.access.Rules.May(x.user(), access.Admin, "") {
		return false
	}
	declared := next.labels().parse(q.name)
	key, hasKey := declared.PolicyKey()
	if !declared.HasArgument(policy.DeadExchange) || hasKey != now.HasKey || key != now.Key {
		return false
	}
	// The update for a policy names the declaration, and may run twice. An administrator who sets the route by
	// hand becomes its owner, unless that only adds the key of the policy.
	return labelSet(c.Set.Labels).isDeclared() || (hasKey && was != now)
}

// passPolicyFeeds gives the built-in administrator the feeds of policies whose owners are no administrators
// any more. old has the users before a change, or is nil; see feed.NewSuccession.
func (s *state) passPolicyFeeds(old *access.Rules) {
	rules := s.access.Rules
	if len(rules.Extras().Policies) == 0 || !rules.HasUsers() {
		return
	}
	// succession.Passes tells from the AMQP declaration whether a feed came from a policy, and whether its owner
	// has lost the role.
	succession := feed.NewSuccession(old, rules, rules.Extras().Policies)
	for _, q := range s.queues.Values() {
		if o := q.options.get(); o.owner != "" && succession.Passes(q.targetFeed(), o.owner, o.labels().declaration()) {
			s.giveRoute(q, access.AdminUser)
		}
	}
	for e := range s.exchanges.Copy().Exchanges("") { // a copy, because the loop changes exchanges
		if e.Owner != "" && succession.Passes(e.Feed(), e.Owner, labelSet(e.Labels).declaration()) {
			s.exchanges.SetAlternateOwner(e, access.AdminUser, rules)
			s.definitions++ // tells readers that a definition has changed
		}
	}
}

// checkOperatorPolicy refuses settings and options that exceed the operator policy of a queue by more than
// before, unless the user is an administrator. q is nil for a new queue.
func (s *view) checkOperatorPolicy(x *session, name string, q *queue, settings *api.QueueSettings, o *queueOptions) Result {
	extras := s.access.Rules.Extras()
	if !s.version.EnforcesPolicies() || len(extras.Policies) == 0 || s.access.Rules.May(x.user(), access.Admin, "") {
		return Result{}
	}
	// The labels of a queue have its AMQP name, its type, and the name and definition of its operator policy.
	read := func(t *api.QueueSettings, o queueOptions) policy.Queue {
		return policy.Queue{Declared: o.labels().parse(name), TTLMs: t.TTLMs, FailureLimit: int64(t.FailureLimit), Rules: o.Rules}
	}
	was, next := policy.Queue{}, read(settings, o.get())
	if q != nil {
		was = read(&q.settings, q.options.get())
	}
	// The policy applies by name and type, so a change of these would escape its limits.
	if (next.Name != was.Name || next.Type != was.Type) && len(policy.OperatorLimits(extras, vhost.Of(name), was.Operator, was.Type)) > 0 {
		return Result{Code: api.CodeDenied, Detail: `the operator policy "` + was.Operator + `" needs the queue's name and type in the labels amqp.*: only an administrator can change these`}
	}
	for _, key := range policy.OperatorLimits(extras, vhost.Of(name), next.Operator, next.Type) {
		// A queue that is beyond a limit already may stay so.
		if next.Excess(key) > was.Excess(key) {
			value, _ := next.Definition.Get(key)
			return Result{Code: api.CodeDenied, Detail: fmt.Sprintf(`the operator policy "%s" sets %s, which is %.32s for this queue: only an administrator can lift that`, next.Operator, key, value)}
		}
	}
	return Result{}
}

// checkEscape refuses to create a queue if the node has found that an operator policy applies to its
// name, but the queue would lack it. operator is the name of that policy, or "".
func (s *view) checkEscape(operator string) Result {
	if operator == "" || !s.version.EnforcesPolicies() {
		return Result{}
	}
	return Result{Code: api.CodeDenied, Detail: fmt.Sprintf(`the new queue would lack the operator policy "%.255s": `+
		"declare it through AMQP or the management API, or let an administrator create it", operator)}
}
