package broker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// A client translates RabbitMQ's files and policies into settings by itself. One of 0.4.0 leaves out what
// machine version 5 has added, and then sends the difference as a change. This file refuses those changes.
// It does not ignore them, because a change that the user has meant looks the same.

// versionGuarded is the machine version whose additions this file guards.
const versionGuarded command.Version = 5

// oldPolicyKeys are the keys that 0.4.0 knows. The list never grows.
var oldPolicyKeys = strings.Fields(`message-ttl expires max-length max-length-bytes overflow delivery-limit dead-letter-exchange
	dead-letter-routing-key dead-letter-strategy alternate-exchange max-age stream-max-segment-size-bytes stream-filter-size-bytes
	initial-cluster-size target-group-size queue-leader-locator queue-master-locator queue-mode queue-version max-in-memory-length
	max-in-memory-bytes max-priority consumer-timeout ha-mode ha-params ha-sync-mode ha-sync-batch-size ha-promote-on-shutdown
	ha-promote-on-failure`)

// errOldClient has CodeInvalid, because these clients try again after CodeConflict or CodeUnsupported.
func errOldClient(what string) error {
	return transport.Errorf(api.CodeInvalid, "this client does not know %s, which the change could erase: use a ferry or Go client newer than 0.4.0", what)
}

// checkOldClient returns an error if an allowed command would erase something that its client does not know.
func (in *intake) checkOldClient(x command.Command) error {
	if in.c.knows >= versionGuarded {
		return nil
	}
	switch x := x.(type) {
	case *command.QueueChange:
		return in.checkOldChange(x.Queue, &x.Change)
	case *command.QueueOptions:
		return in.checkOldChange(x.Queue, &api.QueueChange{Options: x.Change})
	case *command.ExchangeDelete:
		return in.checkOldRemoval(x.Name)
	case *command.Unbind:
		return in.checkOldRemoval(x.Binding.Source)
	}
	return nil
}

// readGuarded reads a queue or exchange, unless it is missing or its shard has nothing to guard yet. It waits
// for another node only if this one has no replica.
func (in *intake) readGuarded(kind, name string, into any) error {
	if in.shard.version() < versionGuarded {
		return nil
	}
	ctx, cancel := context.WithTimeout(in.c.ctx, replicaTimeout)
	defer cancel()
	q := transport.Query{Kind: kind, Name: name, Group: in.shard.id, Stale: true, WithQueue: true}
	switch reply, err := in.c.b.queries.askReplica(ctx, in.shard, &q, anyUsers); {
	case err == nil:
		return transport.Unmarshal(reply.Body, into)
	case !errors.Is(err, api.CodeNotFound):
		return transport.Errorf(api.CodeBusy, "no replica has answered for %q: try again", name)
	}
	return nil
}

func (in *intake) checkOldChange(queue string, c *api.QueueChange) error {
	var has transport.LabelList
	if err := in.readGuarded(transport.QueryLabels, queue, &has); err != nil || has.Queue == nil {
		return err
	}
	before := policy.LabelMap(has.Labels)
	after := maps.Clone(before)
	for _, name := range c.Options.RemoveLabels {
		delete(after, name)
	}
	maps.Copy(after, policy.LabelMap(c.Options.Set.Labels))
	was, next := policy.ReadLabels(queue, before), policy.ReadLabels(queue, after)
	for key := range was.Definition.Without(oldPolicyKeys...).All() {
		if _, stays := next.Definition.Get(string(key)); !stays {
			return errOldClient(fmt.Sprintf("the key %.64q of the queue's policy", key))
		}
	}
	changed, kept := changedSettings(has.Queue, c), policySettings(after)
	for key := range policySettings(before).All() {
		if _, stays := kept.Get(string(key)); !stays || changed[string(key)] { // a file can reset it and keep the label
			return errOldClient(fmt.Sprintf("the key %.64q of the queue's policy", key))
		}
	}
	switch {
	case slices.ContainsFunc(policy.RetryKeys, func(key string) bool { return was.HasArgument(key) && !next.HasArgument(key) }):
		return errOldClient("the queue's delayed retry")
	case was.Type == policy.Quorum && !has.Queue.Rules.OrNone().MaxPriority.Set && c.Options.Set.Rules.MaxPriority == api.Limit{Set: true}:
		return errOldClient("the priorities of a quorum queue")
	case before[vhost.BindingKeysLabel] != "" && after[vhost.BindingKeysLabel] == "":
		return errOldClient("the label " + vhost.BindingKeysLabel)
	}
	return nil
}

// policySettings returns the policy.SettingKeys that a queue has got from its policies.
func policySettings(labels map[string]string) table.Table {
	declared, _ := table.FromJSON([]byte(labels[vhost.DeclarationLabel])) // a native queue has none
	field, _ := declared.Get("policy_settings")
	settings, _ := field.Table()
	return settings
}

// changedSettings reports for each of policy.SettingKeys whether a change replaces its value.
func changedSettings(q *api.QueueInfo, c *api.QueueChange) map[string]bool {
	was, rules := q.Settings, q.Rules.OrNone()
	next, nextRules := c.SettingsFrom(was), rules.With(c.Options.Set.Rules, c.Options.RemoveRules)
	return map[string]bool{
		"retry":             next.Retry != was.Retry,
		"retry-base":        next.RetryBaseMs != was.RetryBaseMs,
		"retry-max":         next.RetryMaxMs != was.RetryMaxMs,
		"retry-factor":      next.RetryFactor != was.RetryFactor,
		"failure-limit":     next.FailureLimit != was.FailureLimit,
		"breaker":           next.Breaker != was.Breaker,
		"dispatch-rate":     next.DispatchRate != was.DispatchRate,
		"dispatch-burst":    next.DispatchBurst != was.DispatchBurst,
		"drop-dead-letters": nextRules.DropDeadLetters != rules.DropDeadLetters,
		"dlq-ttl":           nextRules.DeadLetterTTLMs != rules.DeadLetterTTLMs,
	}
}

// checkOldRemoval keeps the client from pruning an exchange that it has left out of a file, or its bindings.
func (in *intake) checkOldRemoval(exchange string) error {
	var has api.ExchangeInfo
	if err := in.readGuarded(transport.QueryExchange, exchange, &has); err != nil || has.Exchange.Type != api.ExchangeConsistentHash {
		return err
	}
	return errOldClient("the exchange of type x-consistent-hash")
}

// checkOldPolicies refuses a control that changes any policy of a virtual host in which one has a new key.
// The client would go on to update all queues there, and fail halfway.
func (c *conn) checkOldPolicies(rules *access.Rules, m *transport.Control) error {
	if c.knows >= versionGuarded || m.Kind != transport.ControlSetExtras {
		return nil
	}
	var d transport.AccessDocument
	if d.Decode(m.Body) != nil || d.Revision < rules.Revision() {
		return nil // the leader refuses it
	}
	next, err := access.ParseExtras(d.Extras)
	if err != nil {
		return nil // likewise
	}
	before, after := policiesByVhost(rules.Extras()), policiesByVhost(&next)
	for v, policies := range before {
		if reflect.DeepEqual(policies, after[v]) {
			continue
		}
		for _, p := range policies {
			definition, _ := table.FromJSON(p.Definition) // an invalid one has no keys
			for key := range definition.Without(oldPolicyKeys...).All() {
				return errOldClient(fmt.Sprintf("the key %.64q of policy %q in vhost %q", key, p.Name, v))
			}
		}
	}
	return nil
}

func policiesByVhost(x *access.Extras) map[string][]access.Policy {
	all := map[string][]access.Policy{}
	for _, p := range x.Policies {
		all[p.Vhost] = append(all[p.Vhost], p)
	}
	return all
}
