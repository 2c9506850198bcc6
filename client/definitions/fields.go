package definitions

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Reading, writing and comparing definitions must agree on the keys of a file. So each kind of definition
// has one table here, such as queueFields, and all three follow it. A row is a field (field.go): it has the
// key, a function that reads its value, a function that writes it or returns nil for the default, and a
// role, which says whether the value of an existing definition can be changed.
//
// The keys are in the order in which they are written. They are the names of the flags that set the same
// values. The rows for the settings of queues and topics are made from the table of package settings.

// The keys that other code refers to.
const (
	keyPrefix     = "prefix"
	keySeenBy     = "seen-by"
	keyDurability = "durability"
	keyTarget     = "dead-letter-to"
	keyExchange   = "dead-letter-exchange"
	keyRoutingKey = "dead-letter-key"
	keyRefuse     = "refuse-when-full"
	keyLabels     = "labels"
	keyTenants    = "tenants"
	keyIsExchange = "exchange"
)

// targetKeys say where dead letters go.
var targetKeys = []string{keyTarget, keyExchange, keyRoutingKey}

// sections are the keys at the top of a file.
var sections = []field[Document]{
	prefixField(),
	textField(keySeenBy, func(d *Document) *string { return &d.SeenBy }),
	section(kindShard, shardFields, func(d *Document) *[]Shard { return &d.Shards }),
	section(kindVhost, vhostFields, func(d *Document) *[]Vhost { return &d.Vhosts }),
	section(kindPolicy, policyFields, func(d *Document) *[]Policy { return &d.Policies }),
	section(kindQueue, queueFields, func(d *Document) *[]Queue { return &d.Queues }),
	section(kindTopic, topicFields, func(d *Document) *[]Topic { return &d.Topics }),
	// Subscriptions and queues share Document.Queues. writeList picks those of its kind.
	section(kindSubscription, subscriptionFields, func(d *Document) *[]Queue { return &d.Queues }),
	section(kindExchange, exchangeFields, func(d *Document) *[]Exchange { return &d.Exchanges }),
	section(kindBinding, bindingFields, func(d *Document) *[]Binding { return &d.Bindings }),
	section(kindHistory, historyFields, func(d *Document) *[]History { return &d.Histories }),
	section(kindSchedule, scheduleFields, func(d *Document) *[]Schedule { return &d.Schedules }),
}

// prefixField refuses an empty prefix, which a template produces from a variable that is not set. With
// prune, that file would delete the definitions of all other teams.
func prefixField() field[Document] {
	f := textField(keyPrefix, func(d *Document) *string { return &d.Prefix })
	read := f.read
	f.read = func(r *reader, d *Document, n *yaml.Node) {
		read(r, d, n)
		if d.Prefix == "" && !r.unread[n.Line] { // a value that could not be read has its mistake already
			r.failf(n.Line, "it is empty: give the beginning of the names, or remove the key if the file is for the whole cluster")
		}
	}
	return f
}

// section returns the field with the list of a kind. Its key is the plural: "queues", "policies".
func section[T any, P definition[T]](kind string, fields []field[T], at func(*Document) *[]T) field[Document] {
	return field[Document]{key: strings.Replace(kind+"s", "ys", "ies", 1),
		write: func(d *Document) *yaml.Node { return writeList[T, P](kind, *at(d), fields) },
		read:  func(r *reader, d *Document, n *yaml.Node) { readList[T, P](r, kind, at(d), fields, n) }}
}

// defaultReplicas is the number of replicas of a shard that names none.
const defaultReplicas = 3

var shardFields = []field[Shard]{
	textField("name", func(s *Shard) *string { return &s.Name }).as(roleName),
	countField("count", 1, func(s *Shard) *int { return &s.Count }), // the number of shards in a family
	countField("replicas", defaultReplicas, func(s *Shard) *int { return &s.Replicas }).as(roleSetting),
	shardDurability(),
	ownPrefixField(),
	setField("names", func(s *Shard) *[]string { return &s.Names }).as(roleSetting),
	// An export of 0.10.0 can have the users of a shard. They have no effect.
	{key: "users", write: func(*Shard) *yaml.Node { return nil }, read: func(r *reader, _ *Shard, n *yaml.Node) { r.texts(n) }},
}

func shardDurability() field[Shard] {
	f := typedField(keyDurability, func(s *Shard) *client.Durability { return &s.Durability },
		client.Durability.String, settings.ParseDurability)
	f.byDefault = client.DurabilityDisk.String()
	return f
}

// ownPrefixField returns the key that says whether a shard gets the names that begin with its own name and
// a dot. The default is true, so Shard stores the opposite.
func ownPrefixField() field[Shard] {
	// typedField formats only a value that is not zero, so the text is always "false".
	f := typedField("own-prefix", func(s *Shard) *bool { return &s.NoOwnPrefix }, func(bool) string { return "false" },
		func(text string) (bool, error) {
			own, err := parseSwitch(text)
			return !own, err
		})
	f.role, f.byDefault = roleSetting, "true"
	return f
}

var (
	queueName    = textField("name", func(q *Queue) *string { return &q.Name }).as(roleName)
	queueLabels  = mapField(keyLabels, func(q *Queue) *map[string]string { return &q.Options.Labels }, textNode, (*reader).text).as(roleOption)
	queueTenants = mapField(keyTenants, func(q *Queue) *map[string]int { return &q.Tenants }, weightNode, readWeight).as(roleWeights)

	queueFields = slices.Concat([]field[Queue]{queueName}, settingFields(settingtable.Queues), []field[Queue]{queueTenants, queueLabels})

	subscriptionFields = slices.Concat([]field[Queue]{
		queueName,
		textField("topic", func(q *Queue) *string { return &q.Topic }).as(roleNeeded),
		textField("filter", func(q *Queue) *string { return &q.Filter }, ">"), // ">" matches all messages
		switchField("required", func(q *Queue) *bool { return &q.Required }),
	}, settingFields(settingtable.Subscriptions), []field[Queue]{queueTenants, queueLabels})
)

// fields returns the keys that the queue or subscription can have.
func (q *Queue) fields() []field[Queue] {
	if q.Topic != "" {
		return subscriptionFields
	}
	return queueFields
}

// over returns a copy of info in which the settings of q replace its own.
func (q *Queue) over(info client.QueueInfo) *client.QueueInfo {
	info.Settings, info.Rules, info.DeadLetterTarget = q.Settings, q.Options.Rules(), q.Options.DeadLetterTarget
	return &info
}

// ownSettings returns the settings without the values that the cluster derives from others. So a file that leaves
// such a value out does not differ from the cluster.
func (q *Queue) ownSettings() *settings.Queue {
	s := settings.Of(q.over(client.QueueInfo{}))
	if s.DispatchRate > 0 && s.DispatchBurst == max(1, s.DispatchRate/10) { // the default burst for this rate
		s.DispatchBurst = 0
	}
	// A subscription that is not required drops its oldest messages by default.
	if q.Topic != "" && !q.Required && s.Overflow == client.OverflowDropOldest {
		s.Overflow = client.OverflowReject // the zero value
	}
	return s
}

// settingFields returns a field for each setting that a queue or a subscription has.
func settingFields(scope settingtable.Scope) (all []field[Queue]) {
	for _, s := range settings.For(scope) {
		f := settingField(s, (*Queue).ownSettings, func(q *Queue, v any) { q.set(s, v) })
		// The durability keeps the zero role, roleFixed. All other settings can be changed.
		if s.IsOption() {
			f.role = roleOption
		} else if s != settings.Durability {
			f.role = roleSetting
		}
		// The overflow of a subscription depends on required, and "0s" would read as "at once".
		// So a change shows no default for these.
		subscriptionOverflow := scope != settingtable.Queues && s == settings.Overflow
		optionalDuration := s.IsOption() && s.Kind == settingtable.Duration
		if subscriptionOverflow || optionalDuration {
			f.byDefault = ""
		}
		if isLateOption(s) {
			f.write = func(q *Queue) *yaml.Node { return q.writeLateOption(s) }
		}
		all = append(all, f)
	}
	return all
}

// isLateOption reports whether a policy can give an option that an older release leaves out of its exports.
// wait-for-retry is no key of policies, but follows from their key retry.
func isLateOption(s *settings.Setting) bool {
	return s.Since > 0 && (s.InPolicies() || s.Rule == api.RuleWaitForRetry)
}

// byPolicy returns the value that a policy has given a late option, or nil for none or the default.
func (q *Queue) byPolicy(s *settings.Setting) any {
	d := policy.ReadLabels(q.Name, q.Options.Labels)
	if s.Rule == api.RuleWaitForRetry && d.WaitsForRetry() {
		return true
	}
	v, err := s.Parse(d.Setting(s.Flag))
	if err != nil || v == s.DefaultValue() {
		return nil
	}
	return v
}

// writeLateOption writes a late option. Other keys are left out when they have their default. This one is
// written even then if a policy gives it, because keepLateOptions may read a missing key as the policy's value.
func (q *Queue) writeLateOption(s *settings.Setting) *yaml.Node {
	v := s.Get(q.ownSettings())
	if v == s.DefaultValue() && q.byPolicy(s) == nil {
		return nil
	}
	return plainNode(s.Format(v))
}

// set gives a setting a value.
func (q *Queue) set(s *settings.Setting, v any) {
	both := settings.Queue{QueueSettings: q.Settings, QueueOptions: q.Options}
	s.Set(&both, v)
	q.Settings, q.Options = both.QueueSettings, both.QueueOptions
}

// settingField returns the field for one setting. get returns all settings of a definition, and set stores
// a new value of this one.
func settingField[T any](s *settings.Setting, get func(*T) *settings.Queue, set func(*T, any)) field[T] {
	text := func(x *T) *string {
		if v := s.Get(get(x)); v != s.DefaultValue() {
			return new(s.Format(v))
		}
		return nil
	}
	if s.IsText() { // a text may need quotes, and may be empty
		return optionalField(s.Flag, text, func(x *T, v string) { set(x, v) })
	}
	f := valueField(s.Flag, func(x *T) string { return *cmp.Or(text(x), new("")) }, func(x *T, text string) error {
		v, err := s.Parse(text)
		if err == nil {
			set(x, v)
		}
		return err
	})
	f.byDefault = s.Default
	return f
}

// weightNode returns the weight of a tenant in a fair queue, or nil for the default weight 1.
func weightNode(weight int) *yaml.Node {
	if weight == 1 {
		return nil
	}
	return plainNode(strconv.Itoa(weight))
}

func readWeight(r *reader, n *yaml.Node) (int, bool) {
	text, ok := r.text(n)
	if !ok {
		return 0, false
	}
	weight, err := parseCount(text)
	return weight, r.check(n, err)
}

var topicFields = append([]field[Topic]{textField("name", func(t *Topic) *string { return &t.Name }).as(roleName)}, topicSettingFields()...)

// topicSettingFields returns a field for each setting of a topic. Package settings works on queues, so the values
// are converted to those of a queue and back.
func topicSettingFields() (all []field[Topic]) {
	get := func(t *Topic) *settings.Queue { return &settings.Queue{QueueSettings: t.queueSettings()} }
	for _, s := range settings.For(settingtable.Topics) {
		all = append(all, settingField(s, get, func(t *Topic, v any) {
			q := get(t)
			s.Set(q, v)
			t.Settings = q.Topic()
		}))
	}
	return all
}

func (t *Topic) queueSettings() client.QueueSettings {
	return client.QueueSettings{Dedup: t.Settings.Dedup, DedupCapacity: t.Settings.DedupCapacity, Durability: t.Settings.Durability}
}

var exchangeFields = []field[Exchange]{
	textField("name", func(e *Exchange) *string { return &e.Name }).as(roleName),
	valueField("type", func(e *Exchange) string { return e.Type.String() }, func(e *Exchange, text string) (err error) {
		e.Type, err = api.ParseExchangeType(text)
		return err
	}),
	exchangeDurability(),
	textField("alternate", func(e *Exchange) *string { return &e.Alternate }),
	switchField("auto-delete", func(e *Exchange) *bool { return &e.AutoDelete }),
	switchField("internal", func(e *Exchange) *bool { return &e.Internal }),
	switchField("delayed", func(e *Exchange) *bool { return &e.Delayed }),
	textField("hash-header", func(e *Exchange) *string { return &e.HashHeader }),
	textField("hash-property", func(e *Exchange) *string { return &e.HashProperty }),
	mapField(keyLabels, func(e *Exchange) *map[string]string { return &e.Labels }, textNode, (*reader).text),
}

// exchangeDurability returns a field without a default. If a file leaves it out, a new exchange gets the durability
// of the queues and exchanges that it is connected to (placeExchanges).
func exchangeDurability() field[Exchange] {
	return typedField(keyDurability, func(e *Exchange) **client.Durability { return &e.Durability },
		(*client.Durability).String, settings.ParseExchangeDurability)
}

var bindingFields = []field[Binding]{
	textField("source", func(b *Binding) *string { return &b.Source }).as(roleName),
	textField("destination", func(b *Binding) *string { return &b.Destination }).as(roleName),
	switchField("to-exchange", func(b *Binding) *bool { return &b.ToExchange }),
	textField("key", func(b *Binding) *string { return &b.Key }),
	{key: "arguments",
		write: func(b *Binding) *yaml.Node { return argumentsNode(b.Arguments) },
		read:  func(r *reader, b *Binding, n *yaml.Node) { b.Arguments = readArguments(r, n) }},
}

var historyFields = []field[History]{
	textField("source", func(h *History) *string { return &h.Source }).as(roleName),
	switchField(keyIsExchange, func(h *History) *bool { return &h.Exchange }),
	durationField("for", func(h *History) *time.Duration { return &h.For }).as(roleSetting),
	sizeField("max-bytes", func(h *History) *uint64 { return &h.MaxBytes }).as(roleSetting),
	sizeField("max-memory", func(h *History) *uint64 { return &h.MaxMemory }).as(roleSetting),
	switchField("shared", func(h *History) *bool { return &h.Shared }).as(roleSetting),
	switchField("source-deleted", func(h *History) *bool { return &h.SourceDeleted }),
}

var vhostFields = []field[Vhost]{
	textField("name", func(v *Vhost) *string { return &v.Name }).as(roleName),
	textField("default-queue-type", func(v *Vhost) *string { return &v.DefaultQueueType }, "classic"),
	textField("rabbitmq-version", func(v *Vhost) *string { return &v.RabbitVersion }),
	textField("description", func(v *Vhost) *string { return &v.Description }),
	textField("tags", func(v *Vhost) *string { return &v.Tags }),
}

var policyFields = []field[Policy]{
	textField("name", func(p *Policy) *string { return &p.Name }).as(roleName),
	textField("vhost", func(p *Policy) *string { return &p.Vhost }, "/"),
	switchField("operator", func(p *Policy) *bool { return &p.Operator }),
	// The pattern is always written: an empty one is valid, and matches every name.
	optionalField("pattern", func(p *Policy) *string { return &p.Pattern }, func(p *Policy, text string) { p.Pattern = text }),
	textField("apply-to", func(p *Policy) *string { return &p.ApplyTo }, "all"),
	typedField("priority", func(p *Policy) *int { return &p.Priority }, strconv.Itoa, func(text string) (int, error) {
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil {
			return 0, fmt.Errorf("%q is no whole number of 32 bits", text)
		}
		return int(n), nil
	}),
	{key: "definition",
		write: func(p *Policy) *yaml.Node {
			t, _ := table.FromJSON(p.Definition) // check reports a mistake
			return argumentsNode(t)
		},
		read: func(r *reader, p *Policy, n *yaml.Node) { p.Definition = []byte(readArguments(r, n).String()) }},
}

// One operation replaces all fields of a schedule, so they need no roles.
var scheduleFields = slices.Concat([]field[Schedule]{
	textField("name", func(s *Schedule) *string { return &s.Name }).as(roleName),
	textField("to", func(s *Schedule) *string { return &s.Target }).as(roleName),
	textField("at", func(s *Schedule) *string { return &s.Cron }),
	textField("zone", func(s *Schedule) *string { return &s.Zone }, "UTC"),
	durationField("every", func(s *Schedule) *time.Duration { return &s.Every }),
}, attributeFields(), []field[Schedule]{
	mapField("headers", func(s *Schedule) *client.Header { return &s.Message.Header }, headerNode,
		func(r *reader, n *yaml.Node) ([]string, bool) { return r.texts(n), true }),
	optionalField("body", func(s *Schedule) *string {
		if len(s.Message.Body) == 0 {
			return nil
		}
		return new(string(s.Message.Body))
	}, func(s *Schedule, body string) { s.Message.Body = []byte(body) }),
})

// attributeFields returns a field for each attribute that the message of a schedule can have.
func attributeFields() (all []field[Schedule]) {
	for _, a := range attribute.Recurring {
		node := plainNode
		if a.Kind == attribute.Text {
			node = textNode
		}
		all = append(all, field[Schedule]{key: a.Flag,
			write: func(s *Schedule) *yaml.Node {
				if text := a.Format(&s.Message); text != "" {
					return node(text)
				}
				return nil
			},
			read: func(r *reader, s *Schedule, n *yaml.Node) {
				if text, ok := r.text(n); ok {
					r.check(n, a.Set(&s.Message, text))
				}
			}})
	}
	return all
}

// headerNode returns a single value as a text, and several values as a list.
func headerNode(values []string) *yaml.Node {
	if len(values) == 1 {
		return textNode(values[0])
	}
	return listNode(values)
}
