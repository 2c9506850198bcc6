package declaration

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/table"
)

// This file reads policy.SettingKeys with the table of settings. A label has them in their own field, before
// the other fields of policies.

// maxSettingBytes bounds the text of a value, so that all fit into the label.
const maxSettingBytes = 32

// parseSettings returns the valid policy.SettingKeys of a definition, and the error of the first invalid one.
func parseSettings(definition table.Table) (c settings.Change, first error) {
	c.Values = map[*settings.Setting]any{}
	for name, v := range definition.All() {
		if !slices.Contains(policy.SettingKeys, string(name)) {
			continue
		}
		s, text := settings.ByFlag(string(name)), v.String()
		if len(text) > maxSettingBytes {
			first = cmp.Or(first, fmt.Errorf("%s: the value has more than %d bytes", name, maxSettingBytes))
		} else if value, err := s.Parse(text); err != nil {
			first = cmp.Or(first, fmt.Errorf("%s: %w", name, err))
		} else {
			c.Values[s] = value
		}
	}
	return c, first
}

// checkSettings returns why the policy.SettingKeys of a definition are invalid or do not fit together, or nil.
func checkSettings(definition table.Table) error {
	c, err := parseSettings(definition)
	if err != nil {
		return err
	}
	q, err := c.Over(client.QueueInfo{})
	if all := c.Conflicts(&q); len(all) > 0 { // err has the names of JSON
		return fmt.Errorf("%s: "+all[0].Text, all[0].Flag, all[0].Other)
	}
	has := func(key string) bool { _, ok := definition.Get(key); return ok }
	for _, key := range []string{"retry-base", "retry-max", "retry-factor"} {
		if has(key) && !has("retry") {
			return errors.New(key + `: it needs retry, such as "exponential", because AMQP queues retry at once by default`)
		}
	}
	if has(policy.DedupWindow) != has(policy.DedupCapacity) { // half of an operator policy would not fit the other policy
		return errors.New(policy.DedupWindow + " and " + policy.DedupCapacity + ": a policy has both or neither")
	}
	return err
}

// withSettings returns q with the policy.SettingKeys of the declaration. A delayed retry stays, and so does
// a lower delivery limit that an argument or policy names.
func (d Declaration) withSettings(q settings.Queue) settings.Queue {
	given := d.nested(fieldSettings)
	if len(given) == 0 {
		return q
	}
	next := q
	c, _ := parseSettings(given) // an operator may have spoiled the label
	for s, v := range c.Values {
		s.Set(&next, v)
	}
	if q.Retry.Kind != client.RetryImmediate {
		next.Retry = q.Retry
	}
	if _, named := d.number(argDeliveryLimit); named && q.FailureLimit > 0 && (next.FailureLimit < 0 || q.FailureLimit < next.FailureLimit) {
		next.FailureLimit = q.FailureLimit
	}
	return next
}

// withOrder returns the declaration of an exclusive queue. If the key retry of its policy delays failed messages,
// the queue waits for them. A delayed retry lets other messages pass, as in RabbitMQ.
//
// The field is the first of the label, and is no key.
func (d Declaration) withOrder() Declaration {
	if d.retry().Kind == client.RetryImmediate && d.Settings().Retry.Kind != client.RetryImmediate {
		d.entries = slices.Concat(table.Table{}.With(fieldWaits, table.Bool(true)), d.entries)
	}
	return d
}

// FromPolicy returns the flags of the settings that a queue has from its policies.
func FromPolicy(info *client.QueueInfo, labels map[string]string) (flags []string) {
	d, _ := inLabels(labels)
	v := vhost.Of(info.Name)
	has, with, without := settings.Of(info), d.queueIn(v), d.withoutPolicy().queueIn(v)
	for _, s := range settings.All {
		if value := s.Get(has); value == s.Get(&with) && value != s.Get(&without) {
			flags = append(flags, s.Flag)
		}
	}
	return flags
}

// effectiveSettings returns the policy.SettingKeys of the declaration whose values a queue has.
func (d Declaration) effectiveSettings(q *settings.Queue) table.Table {
	given := d.nested(fieldSettings)
	c, _ := parseSettings(given)
	for s, v := range c.Values {
		if s.Get(q) != v {
			given = given.Without(s.Flag)
		}
	}
	return given
}
