package policy

import (
	"math"
	"slices"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// This file compares the settings of a queue with the policies that its label names. It matches no pattern.
// Results of the state machine depend on it, so a change needs a new machine version.

// OperatorField is the field of vhost.DeclarationLabel that names the queue's operator policy.
const OperatorField = "operator_policy"

// Declared is the content of the labels of an AMQP queue.
type Declared struct {
	Name       string // as programs know it; "" if the label with the name is missing
	Type       string // Classic or Quorum; "" if the queue has no declaration
	Operator   string
	Definition table.Table // as in Choice

	entries table.Table
}

// ReadLabels returns the content of the labels of a queue.
func ReadLabels(native string, labels map[string]string) (d Declared) {
	if name := vhost.Clean(vhost.Original(native, labels)); vhost.Of(native).Map(name) == native {
		d.Name = name
	}
	entries, err := table.FromJSON([]byte(labels[vhost.DeclarationLabel]))
	if err != nil || len(entries) == 0 {
		return d
	}
	d.entries, d.Type = entries, Classic
	if t, _ := text(entries, "x-queue-type"); t == Quorum {
		d.Type = Quorum
	}
	d.Operator, _ = text(entries, OperatorField)
	definition, _ := entries.Get(vhost.PolicyField)
	d.Definition, _ = definition.Table()
	return d
}

// LabelMap returns labels by name. Of two with the same name, the later one counts.
func LabelMap(labels []api.Label) map[string]string {
	byName := map[string]string{}
	for _, l := range labels {
		byName[l.Name] = l.Value
	}
	return byName
}

// HasArgument reports whether the queue was declared with the argument for a key.
func (d Declared) HasArgument(key string) bool {
	_, has := d.entries.Get(Argument(key))
	return has
}

// RouteKeyVersion is the first machine version in which a queue with its own dead-letter exchange follows the
// routing key of its policy. In earlier ones, that change would give the queue's dead letters an administrator's rights.
const RouteKeyVersion = 11

// StandardVersion is the first machine version in which a policy gives a standard exchange its alternate.
const StandardVersion = 11

// Has reports whether the queue has a key, from an argument or a policy.
func (d Declared) Has(key string) bool {
	_, inDefinition := d.Definition.Get(key)
	return inDefinition || d.HasArgument(key) || d.Setting(key) != ""
}

// PolicyKey returns the dead-letter routing key that a policy adds to the exchange in the queue's own arguments.
func (d Declared) PolicyKey() (key string, given bool) {
	if !d.HasArgument(DeadExchange) || d.HasArgument(DeadKey) {
		return "", false
	}
	return text(d.Definition, DeadKey)
}

// HasBackoffKey reports whether a policy gives the queue backoff with the key retry, and it has no delayed retry.
func (d Declared) HasBackoffKey() bool {
	field, _ := d.entries.Get(vhost.SettingsField)
	settings, _ := field.Table()
	retry, given := text(settings, "retry")
	_, delayed := d.Definition.Get(RetryType)
	return given && retry != "immediate" && (d.Type != Quorum || (!delayed && !d.HasArgument(RetryType)))
}

// Setting returns the value that the policies give one of SettingKeys, or "". An update may have changed it since.
func (d Declared) Setting(key string) string {
	field, _ := d.entries.Get(vhost.SettingsField)
	settings, _ := field.Table()
	if v, given := settings.Get(key); given {
		return v.String()
	}
	return ""
}

// WaitsForRetry reports whether a policy has switched on wait-for-retry. An update may have switched it off since.
func (d Declared) WaitsForRetry() bool {
	_, has := d.entries.Get(vhost.WaitsField)
	return has
}

// OperatorLimits returns the keys of an operator policy that no argument can lift in a type of queue.
func OperatorLimits(x *access.Extras, v vhost.Name, name, ofType string) []string {
	i := slices.IndexFunc(x.Policies, func(p access.Policy) bool { return p.Operator && p.Name == name && v.Is(p.Vhost) })
	if i < 0 {
		return nil
	}
	keys := []string{TTL, Expires, MaxLength, MaxBytes}
	if ofType == Quorum {
		keys = append(keys, DeliveryLimit, Overflow)
	}
	values, _ := table.FromJSON(x.Policies[i].Definition) // an invalid one has no keys
	return slices.DeleteFunc(keys, func(key string) bool { _, has := values.Get(key); return !has })
}

// Queue has the settings that the limits of a policy concern.
type Queue struct {
	Declared
	TTLMs        uint64
	FailureLimit int64
	Rules        api.QueueRules
}

// Excess returns by how much the queue exceeds the limit that its definition has for a key, or 0. Another
// overflow counts as 1.
func (q Queue) Excess(key string) uint64 {
	v, given := q.Definition.Get(key)
	var has api.Limit
	switch key {
	case TTL:
		has = api.Limit{Set: q.TTLMs > 0, Max: max(q.TTLMs, q.Rules.MinAgeMs)}
	case Expires:
		has = api.Limit{Set: q.Rules.ExpiresAfterMs > 0, Max: q.Rules.ExpiresAfterMs}
	case MaxLength:
		has = q.Rules.MaxReady
	case MaxBytes:
		has = q.Rules.MaxReadyBytes
	case DeliveryLimit:
		has = api.Limit{Set: q.FailureLimit > 0, Max: uint64(q.FailureLimit - 1)}
	case Overflow:
		if word, _ := v.Text(); given && (q.Type == Quorum || !q.HasArgument(key)) && q.Rules.RefuseWhenFull != (word == "reject-publish") {
			return 1
		}
	}
	limit, isLimit := v.Int()
	switch {
	case !isLimit || limit < 0 || (key == DeliveryLimit && limit >= math.MaxInt32):
		return 0
	case !has.Set:
		return math.MaxUint64
	case key == TTL:
		limit = max(limit, 1) // natively, 0 means none
	}
	return has.Max - min(has.Max, uint64(limit))
}
