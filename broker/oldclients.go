package broker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// An old client can erase settings that it does not know. A client translates RabbitMQ's definition files and
// policies into queue settings by itself, and sends the difference to the cluster as a change. An old client
// leaves out what later machine versions have added, so its change would remove that. For example, a policy
// has a key that came with a new machine version. An old client applies the policy without the key, and sends
// an update that takes the setting from the queue.
//
// This file refuses such changes, and tells the user to upgrade. It cannot just ignore them, because a change
// that the user has meant looks the same. A client that knows the active machine version is not checked.
//
// When you add a feature: a new key of policies needs only its version in the table of package policy. A new
// setting needs nothing: it is a field of api.QueueRules, which a client removes only by name.

// versionQuorum is the machine version that added priorities of quorum queues, vhost.BindingKeysLabel and
// consistent hashing. None of these is a key of a policy, so each has its own check.
const versionQuorum command.Version = 5

// versionGap is the machine versions that are active, and that a client does not know.
type versionGap struct{ known, active command.Version }

// gapIn returns the versions of a shard that the client does not know. Clients up to 0.4.0 name no version.
// They count as knowing VersionPolicies.
func (c *conn) gapIn(sh *shard) versionGap {
	return versionGap{max(c.knows, command.VersionPolicies), sh.version()}
}

func (g versionGap) isEmpty() bool { return g.known >= g.active }

func (g versionGap) has(v command.Version) bool { return g.known < v && v <= g.active }

// policyKeys returns the keys whose effect, or whose value in a definition, the client does not know.
func (g versionGap) policyKeys(definition table.Table) []string {
	keys := policy.KeysAdded(int(g.known), int(g.active))
	if g.has(policy.RateUnitVersion) && policy.HasRateUnit(definition) {
		keys = append(keys, policy.DispatchRate)
	}
	return keys
}

const rateUnit = "the unit of the dispatch rate in the queue's policy"

// errOldClient has CodeInvalid, because old clients try again after CodeConflict or CodeUnsupported.
func errOldClient(what string) error {
	return transport.Errorf(api.CodeInvalid, "this client does not know %s, which the change could erase: upgrade ferry or the Go client", what)
}

// checkOldClient returns an error if an allowed command would erase something that its client does not know.
func (in *intake) checkOldClient(x command.Command) error {
	switch x := x.(type) {
	case *command.QueueCreate:
		return in.checkOldCreation(x)
	case *command.QueueChange:
		return in.checkOldChange(x.Queue, &x.Change)
	case *command.QueueOptions:
		return in.checkOldChange(x.Queue, &api.QueueChange{Options: x.Change})
	// An import that prunes deletes the exchanges and bindings that the client has not found in the file.
	case *command.ExchangeDelete:
		return in.checkOldRemoval(x.Name)
	case *command.Unbind:
		return in.checkOldRemoval(x.Binding.Source)
	}
	return nil
}

// readGuarded reads the queue or exchange that a command would change. If that does not exist, into stays
// unchanged. It waits for another node only if this one has no readable replica.
func (in *intake) readGuarded(kind, name string, into any) error {
	ctx, cancel := context.WithTimeout(in.c.ctx, replicaTimeout)
	defer cancel()
	q := transport.Query{Kind: kind, Name: name, Group: in.shard.id, Stale: true, WithQueue: true}
	// anyUsers: the broker reads for itself, so the revision of the access rules does not matter.
	switch reply, err := in.c.b.queries.askReplica(ctx, in.shard, &q, anyUsers); {
	case err == nil:
		return transport.Unmarshal(reply.Body, into)
	case !errors.Is(err, api.CodeNotFound):
		return transport.Errorf(api.CodeBusy, "no replica has answered for %q: try again", name)
	}
	return nil
}

// checkOldCreation refuses a new queue that would be faster than its policy allows, because the client has ignored
// a rate with a unit.
func (in *intake) checkOldCreation(x *command.QueueCreate) error {
	labels := x.Options.Labels
	if !in.c.gapIn(in.shard).has(policy.RateUnitVersion) || !policy.HasRateUnit(in.policyOf(x.Queue, labels, false).Settings) {
		return nil
	}
	if x.Settings.DispatchRate != 0 && !hasKey(policySettings(policy.LabelMap(labels)), policy.DispatchRate) {
		return nil // the queue has its own rate
	}
	var has transport.LabelList
	if err := in.readGuarded(transport.QueryLabels, x.Queue, &has); err != nil || has.Queue != nil { // an existing queue stays as it is
		return err
	}
	return errOldClient(rateUnit)
}

// checkOldChange refuses a change of a queue that would erase something from the machine versions that the
// client does not know. The labels of a queue record its arguments and its policy, so it compares what they
// say before and after the change.
func (in *intake) checkOldChange(queue string, c *api.QueueChange) error {
	gap := in.c.gapIn(in.shard)
	if gap.isEmpty() {
		return nil
	}
	var has transport.LabelList
	if err := in.readGuarded(transport.QueryLabels, queue, &has); err != nil || has.Queue == nil { // a missing queue has nothing to erase
		return err
	}
	// Three pairs describe the queue before and after the change: its labels (before, after), the arguments and
	// policy that these record (was, next), and the settings that policies have given it (given, kept).
	before := policy.LabelMap(has.Labels)
	after := maps.Clone(before)
	for _, name := range c.Options.RemoveLabels {
		delete(after, name)
	}
	maps.Copy(after, policy.LabelMap(c.Options.Set.Labels))
	was, next := policy.ReadLabels(queue, before), policy.ReadLabels(queue, after)
	given, kept := policySettings(before), policySettings(after)
	for _, key := range gap.policyKeys(given) {
		switch {
		// The change removes the key from the policy or from the given settings. Or it changes the setting itself:
		// the import of a file can reset the value and keep the label.
		case dropsKey(was.Definition, next.Definition, key), dropsKey(given, kept, key),
			hasKey(given, key) && changesSetting(has.Queue, c, key):
			return errOldClient(fmt.Sprintf("the key %q of the queue's policy", key))
		case was.HasArgument(key) && !next.HasArgument(key):
			return errOldClient("the queue's argument " + policy.Argument(key))
		}
	}
	switch {
	// The client cannot compare or apply a rate with a unit, so it would record one that the queue does not have.
	// The queue's rate would then count as its own, and follow no policy any more.
	case gap.has(policy.RateUnitVersion) && changesRateWithUnit(given, kept):
		return errOldClient(rateUnit)
	// wait-for-retry is no key of a policy, so the loop above misses it. An exclusive queue gets it if the policy's
	// key retry delays failed messages, and a label records that. The change keeps such a key (HasBackoffKey) but
	// drops the record, so the client has left the setting out.
	case gap.has(command.VersionOf(api.RuleWaitForRetry)) && was.WaitsForRetry() && !next.WaitsForRetry() && next.HasBackoffKey():
		return errOldClient("the setting wait-for-retry of the queue's policy")
	case !gap.has(versionQuorum): // the cases below concern only that version
	// A quorum queue without MaxPriority uses FerryMQ's own priorities. An old client does not know that, and sets
	// MaxPriority to 0 (Limit{Set: true}), which gives all messages the same priority.
	case was.Type == policy.Quorum && !has.Queue.Rules.OrNone().MaxPriority.Set && c.Options.Set.Rules.MaxPriority == api.Limit{Set: true}:
		return errOldClient("the priorities of a quorum queue")
	// The label decides by which keys the management API names the queue's bindings.
	case before[vhost.BindingKeysLabel] != "" && after[vhost.BindingKeysLabel] == "":
		return errOldClient("the label " + vhost.BindingKeysLabel)
	}
	return nil
}

func hasKey(t table.Table, key string) bool {
	_, has := t.Get(key)
	return has
}

func dropsKey(before, after table.Table, key string) bool {
	return hasKey(before, key) && !hasKey(after, key)
}

func changesRateWithUnit(before, after table.Table) bool {
	was, _ := before.Get(policy.DispatchRate)
	next, _ := after.Get(policy.DispatchRate)
	had, has := policy.HasRateUnit(before), policy.HasRateUnit(after)
	return had != has || (has && !table.Equal(was, next))
}

// policySettings returns the policy.SettingKeys that a queue has got from its policies.
func policySettings(labels map[string]string) table.Table {
	declared, _ := table.FromJSON([]byte(labels[vhost.DeclarationLabel])) // a native queue has none
	field, _ := declared.Get(vhost.SettingsField)
	given, _ := field.Table()
	return given
}

// changesSetting reports whether a change replaces the value of one of policy.SettingKeys.
func changesSetting(q *api.QueueInfo, c *api.QueueChange, key string) bool {
	rules := q.Rules.OrNone()
	next := policy.SettingValue(key, c.SettingsFrom(q.Settings), rules.With(c.Options.Set.Rules, c.Options.RemoveRules))
	return next != policy.SettingValue(key, q.Settings, rules)
}

// checkOldRemoval refuses to delete an exchange of the type x-consistent-hash, or one of its bindings, for a
// client that does not know the type. Such a client skips the exchange in a definition file, and may then delete
// it as superfluous.
func (in *intake) checkOldRemoval(exchange string) error {
	if !in.c.gapIn(in.shard).has(versionQuorum) {
		return nil
	}
	var has api.ExchangeInfo
	if err := in.readGuarded(transport.QueryExchange, exchange, &has); err != nil || has.Exchange.Type != api.ExchangeConsistentHash {
		return err
	}
	return errOldClient("the exchange of type x-consistent-hash")
}

// checkOldPolicies refuses a control that changes the policies of a virtual host, if any policy there has a key
// that the client does not know. The client would go on to update all queues there, and fail halfway, when
// checkOldChange refuses one of the updates.
func (c *conn) checkOldPolicies(rules *access.Rules, m *transport.Control) error {
	gap := c.gapIn(c.b.shards.main)
	if gap.isEmpty() || m.Kind != transport.ControlSetExtras { // only that control changes policies
		return nil
	}
	var d transport.AccessDocument
	if d.Decode(m.Body) != nil || d.Revision < rules.Revision() {
		// The leader refuses a malformed or outdated document anyway.
		return nil
	}
	next, err := access.ParseExtras(d.Extras)
	if err != nil {
		return nil // the leader refuses this too
	}
	before, after := policiesByVhost(rules.Extras()), policiesByVhost(&next)
	for v, policies := range before {
		if reflect.DeepEqual(policies, after[v]) {
			continue
		}
		for _, p := range policies {
			definition, _ := policy.InForce(p) // an invalid one has no keys
			for _, key := range gap.policyKeys(definition) {
				if hasKey(definition, key) {
					return errOldClient(fmt.Sprintf("the key %q of policy %q in vhost %q", key, p.Name, v))
				}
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
