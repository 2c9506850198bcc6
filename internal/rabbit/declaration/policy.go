package declaration

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// This file turns policies into settings. The label of a queue keeps the policy that its settings come
// from, so a new policy changes only the settings in which the two differ.

// CheckVhost returns why a virtual host cannot be stored, or nil.
func CheckVhost(v access.Vhost) error {
	if !slices.Contains([]string{"", typeClassic, typeQuorum}, v.DefaultQueueType) {
		return fmt.Errorf("the default queue type %.32q is not supported: use classic or quorum", v.DefaultQueueType)
	}
	if policy.ParseVersion(v.RabbitVersion).Text() != v.RabbitVersion {
		return errors.New("the version of RabbitMQ is one before 4, such as 3.13, or is left out")
	}
	_, err := vhost.Parse(v.Name)
	return err
}

// CheckPolicy returns why a policy cannot be stored, or nil.
func CheckPolicy(p access.Policy) error {
	if _, err := vhost.Parse(p.Vhost); err != nil {
		return err
	}
	if p.Name == "" || len(p.Name) > math.MaxUint8 || !utf8.ValidString(p.Name) || !utf8.ValidString(p.Pattern) {
		return errors.New("a policy has a name of 1 to 255 bytes and a pattern, both in UTF-8")
	}
	if policy.ApplyTo[p.ApplyTo] == nil {
		return fmt.Errorf("apply-to %.32q is unknown: use all, queues, classic_queues, quorum_queues or exchanges", p.ApplyTo)
	}
	if err := policy.CheckPattern(p.Pattern); err != nil {
		return fmt.Errorf("pattern: %w", err)
	}
	definition, err := table.FromJSON(p.Definition)
	if err != nil {
		return fmt.Errorf("definition: %w", err)
	}
	for name, v := range definition.All() {
		key := string(name)
		if !policy.Known(key) {
			return fmt.Errorf("the key %.64q is not supported: use %s", key, strings.Join(slices.Concat(policy.Keys, policy.SettingKeys), ", "))
		}
		if err := checkArgument(policy.Argument(key), v); err != nil && slices.Contains(policy.Keys, key) {
			return fmt.Errorf("%s: %w", key, err)
		}
	}
	return cmp.Or(checkRetryKeys(definition), checkSettings(definition))
}

// argument returns the value with which a known argument takes effect. Between an argument and the policy,
// the lower limit wins, and otherwise the argument. Only the overflow and the retry type of a quorum queue are
// those of the policy.
func (d Declaration) argument(name string) (table.Value, bool) {
	own, declared := d.entries.Get(name)
	key := strings.TrimPrefix(name, "x-")
	v, given := d.nested(fieldDefinition).Get(key)
	switch {
	case !given || !slices.Contains(policy.Keys, key) || checkArgument(name, v) != nil:
		return own, declared
	case name == argRetryType, name == argOverflow && d.is(argQueueType, typeQuorum):
		return v, true
	}
	return policy.Resolve(own, v), true
}

func (d Declaration) nested(field string) table.Table {
	v, _ := d.entries.Get(field)
	definition, _ := v.Table()
	return definition
}

func (d Declaration) withoutPolicy() Declaration {
	return Declaration{d.entries.Without(fieldWaits, fieldSettings, fieldPolicy, fieldOperator, fieldDefinition)}
}

// WithPolicy returns the declaration of a queue with another policy.
func (d Declaration) WithPolicy(c policy.Choice) Declaration {
	next := d.withoutPolicy()
	waits := next.with(fieldDefinition, table.Nested(c.Definition)).is(argDeadStrategy, atLeastOnce)
	if waits != d.is(argDeadStrategy, atLeastOnce) {
		next.entries = next.entries.Without(fieldStrategy)
		if waits {
			next = next.with(fieldStrategy, table.Text(atLeastOnce))
		}
	}
	if len(c.Settings) > 0 {
		next = next.with(fieldSettings, table.Nested(c.Settings))
	}
	if c.Policy != "" {
		next = next.with(fieldPolicy, table.Text(c.Policy))
	}
	if c.Operator != "" {
		next = next.with(fieldOperator, table.Text(c.Operator))
	}
	if len(c.Definition) > 0 {
		next = next.with(fieldDefinition, table.Nested(c.Definition))
	}
	return next
}

// PolicyOf returns the policies that the queue with these labels has got, without their owner.
func PolicyOf(labels map[string]string) (c policy.Choice) {
	d, _ := inLabels(labels)
	c.Policy, _ = d.text(fieldPolicy)
	c.Operator, _ = d.text(fieldOperator)
	c.Definition, c.Settings = d.nested(fieldDefinition), d.nested(fieldSettings)
	return c
}

// WithoutPolicy returns labels by which all settings of a queue are its own.
func WithoutPolicy(labels map[string]string) map[string]string {
	d, _ := inLabels(labels)
	return d.relabel(labels, d.withoutPolicy())
}

// relabel returns the labels with another declaration in place of d.
func (d Declaration) relabel(labels map[string]string, next Declaration) map[string]string {
	if text := next.entries.String(); text != d.entries.String() {
		labels = maps.Clone(labels)
		labels[vhost.DeclarationLabel] = text
	}
	return labels
}

// routeFlags are the settings that say where dead letters go.
var routeFlags = []string{settings.Target.Flag, settings.Exchange.Flag, settings.Key.Flag}

// ChangePolicy returns the settings and labels of a queue with another policy, and the flags of the settings
// that this names. A dead-letter exchange from an argument stays, and gets only the policy's key. A target,
// exchange or key from an update of the queue stays too.
// policy.SettingKeys replace no value from such an update, which their removal could not bring back.
// version is the machine version of the cluster.
func ChangePolicy(native string, q settings.Queue, c policy.Choice, version int) (_ settings.Queue, flags []string) {
	d, _ := inLabels(q.Labels)
	next, v := d.WithPolicy(c), vhost.Of(native)
	if q.Exclusive {
		next = next.withOrder()
	}
	addsKey := version >= policy.RouteKeyVersion && next.lacksPolicyKey(v, q.DeadLetterRoute)
	if next.entries.String() == d.entries.String() && !addsKey {
		return q, nil
	}
	q.Labels = d.relabel(q.Labels, next)
	from, to := d.queueIn(v), next.queueIn(v)
	c.Settings = d.nested(fieldSettings)
	byRabbitKeys := d.WithPolicy(c).queueIn(v)
	if from.DispatchBurst == 0 && q.DispatchBurst == max(1, q.DispatchRate/10) {
		q.DispatchBurst = 0 // the state machine has derived it
	}
	updated := q.DeadLetterTarget != "" || (q.DeadLetterRoute != nil && !reflect.DeepEqual(q.DeadLetterRoute, from.DeadLetterRoute))
	if q.ExpiredDead && (updated || (!q.DropDeadLetters && from.DropDeadLetters)) {
		to.ExpiredDead = true // the queue keeps dead letters without a policy too
	}
	isOwn := func(flag string) bool {
		s := settings.ByFlag(flag)
		return s.Get(&q) != s.Get(&from) && s.Get(&q) == s.Stored(&q) // a file may have left it out
	}
	ownWindow := slices.ContainsFunc(windowKeys, isOwn)
	for _, s := range settings.For(settingtable.Queues) {
		was := s.Get(&from)
		own := isOwn(s.Flag)
		if slices.Contains(windowKeys, s.Flag) {
			own = ownWindow
		}
		stays := own && slices.Contains(policy.SettingKeys, s.Flag) && s.Get(&byRabbitKeys) == was
		if s.Get(&to) != was && !stays && !slices.Contains(routeFlags, s.Flag) {
			s.Copy(&q, &to)
			flags = append(flags, s.Flag)
		}
	}
	q.Unique = q.Unique || q.UniqueReplace // which may be its own
	if q.DispatchRate > 0 && slices.Contains(flags, "dispatch-rate") {
		flags = append(flags, "dispatch-burst") // else a burst of a tenth would follow the rate
	}
	_, ownExchange := d.entries.Get(argDeadExchange)
	follows := !updated && (!ownExchange || (version >= policy.RouteKeyVersion && q.DeadLetterRoute != nil))
	if addsKey || (follows && !reflect.DeepEqual(from.DeadLetterRoute, to.DeadLetterRoute)) {
		q.DeadLetterRoute, flags = to.DeadLetterRoute, append(flags, routeFlags...)
	}
	return q, flags
}

// hasPolicyKey reports whether a policy adds a routing key to the queue's own dead-letter exchange.
func (d Declaration) hasPolicyKey() bool {
	_, ownExchange := d.entries.Get(argDeadExchange)
	_, ownKey := d.entries.Get(argDeadKey)
	_, hasKey := d.text(argDeadKey)
	return ownExchange && !ownKey && hasKey
}

// lacksPolicyKey reports whether a route is the declared exchange without that key. Before policy.RouteKeyVersion,
// a queue has got the key only into its label.
func (d Declaration) lacksPolicyKey(v vhost.Name, route *client.DeadLetterRoute) bool {
	exchange, _ := d.text(argDeadExchange)
	return d.hasPolicyKey() && route != nil && route.Key == nil && route.Exchange == v.Map(exchange)
}

// limitFlags are the settings for the keys of policy.OperatorLimits.
var limitFlags = map[string][]string{
	policy.TTL: {"ttl", "min-age"}, policy.Expires: {"expires-after"}, policy.MaxLength: {"max-ready"},
	policy.MaxBytes: {"max-ready-bytes"}, policy.DeliveryLimit: {"failure-limit"}, policy.Overflow: {"refuse-when-full"},
}

func limitsOf(native string, q *settings.Queue, labels map[string]string) policy.Queue {
	return policy.Queue{Declared: policy.ReadLabels(native, labels), TTLMs: uint64(q.TTL.Milliseconds()), FailureLimit: int64(q.FailureLimit), Rules: q.Rules()}
}

// applyOperatorLimits resets the settings that exceed the queue's operator policy, if x has that, and
// returns their flags.
func applyOperatorLimits(x *access.Extras, native string, q *settings.Queue) (flags []string) {
	d, _ := inLabels(q.Labels)
	v := vhost.Of(native)
	declared := d.queueIn(v)
	has, wanted := limitsOf(native, q, q.Labels), limitsOf(native, &declared, q.Labels)
	for _, key := range policy.OperatorLimits(x, v, has.Operator, has.Type) {
		if has.Excess(key) > wanted.Excess(key) {
			flags = append(flags, limitFlags[key]...)
		}
	}
	for _, flag := range flags {
		settings.ByFlag(flag).Copy(q, &declared)
	}
	return flags
}

// EffectiveDefinition returns the definition of a queue's policies, without the keys that an update of the
// queue has lifted or replaced. As in RabbitMQ, a key stays although an argument wins.
func EffectiveDefinition(info *client.QueueInfo, labels map[string]string) table.Table {
	q := limitsOf(info.Name, settings.Of(info), labels)
	lifted := slices.DeleteFunc(slices.Clone(policy.Keys), func(key string) bool {
		return slices.Contains(policy.RetryKeys, key) || key == policy.ConsumerTimeout || q.Excess(key) == 0
	})
	d, _ := inLabels(labels)
	if want, has := d.retry(), info.Settings.Retry; has.Kind != want.Kind || (want.Base > 0 && (has.Base != want.Base || has.Max != want.Max)) {
		lifted = append(lifted, policy.RetryKeys...)
	}
	if want := d.optionsIn(vhost.Of(info.Name)).DeadLetterRoute; want != nil && !q.HasArgument(policy.DeadExchange) {
		has := info.Rules.DeadLetterRoute
		differs := func(has, want string) bool { return has != want && has != api.HiddenName }
		if !has.Set || differs(has.Exchange, want.Exchange) {
			lifted = append(lifted, policy.DeadExchange)
		}
		if want.Key != nil && (!has.HasKey || differs(has.Key, *want.Key)) {
			lifted = append(lifted, policy.DeadKey)
		}
	}
	return slices.Concat(q.Definition.Without(lifted...), d.effectiveSettings(settings.Of(info)))
}
