package definitions

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/calendar"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/route"
)

// This file checks a document without a cluster: names, limits, duplicates, and settings that do not
// fit together. The plan checks the rest (plan.go). A check does not stop at the first mistake. It adds
// each to a list, with the definition that it is about (the subject) and the key in the file, so that
// the user gets many mistakes at once, with their lines.

// check finds the mistakes for which every cluster would refuse a part of a document.
func check(m *mistakes, d *Document) {
	c := checker{mistakes: m, prefix: d.Prefix, seen: map[string]subject{}}
	if err := checkPrefix(d.Prefix); err != nil {
		m.atLine(0, "%v", err)
		c.prefix = "" // or each name would get a mistake for lacking the invalid prefix
	}
	checkEach(m, d.Shards, c.shard)
	checkEach(m, d.Vhosts, func(v *Vhost) {
		c.once(v.subject(), kindVhost, v.Name)
		c.check(v.subject(), "", declaration.CheckVhost(v.Vhost))
	})
	checkEach(m, d.Policies, func(x *Policy) {
		c.once(x.subject(), kindPolicy, x.subject().name)
		c.check(x.subject(), "", declaration.CheckPolicy(x.stored()))
		// gives reports whether the file has a key. A policy that a program has built gives none, and may have an
		// empty pattern. In a file, a forgotten pattern would silently match all names.
		if x.gives("name") && !x.gives("pattern") {
			c.add(x.subject(), "", `pattern is missing; "" matches all names`)
		}
	})
	checkEach(m, d.Topics, c.topic)
	checkEach(m, d.Queues, c.queue)
	checkEach(m, d.Exchanges, c.exchange)
	checkEach(m, d.Bindings, c.binding)
	checkEach(m, d.Schedules, c.schedule)
	checkEach(m, d.Histories, c.history)
}

// checkEach checks each definition, until so many mistakes are found that the search ends.
func checkEach[T any](m *mistakes, all []T, check func(*T)) {
	for i := 0; i < len(all) && !m.enough(); i++ {
		check(&all[i])
	}
}

func checkPrefix(prefix string) error {
	if prefix != "" && client.CheckName(prefix) != nil {
		return fmt.Errorf("prefix %.64q: want the beginning of names without a wildcard, such as %q", prefix, "billing.")
	}
	return nil
}

// checkName returns why no user can create a queue, topic or exchange with a name.
func checkName(name string) error {
	switch {
	case len(name) > client.MaxNameBytes:
		return fmt.Errorf("a name has 1 to %d characters", client.MaxNameBytes)
	case strings.HasSuffix(name, api.DeadLetterSuffix):
		return errors.New("names that end in .dlq are those of dead-letter queues, which come with their queues")
	case strings.HasPrefix(name, "$"):
		return errors.New("names that begin with $ are the system's")
	}
	return client.CheckName(name)
}

// checker is the state of one call of check. Its methods add and check record a mistake, the latter only for
// an error that is not nil. They take the subject, and the key whose line is reported ("": the subject's own).
type checker struct {
	*mistakes
	prefix string
	seen   map[string]subject // by name space and name

	shards, assigned int // how many shards, and how many assigned names, the document has so far
}

// once refuses a second definition with the same name in a name space. Queues, subscriptions and topics
// share one space.
func (c *checker) once(s subject, space, name string) {
	key := space + " " + name
	switch first, again := c.seen[key]; {
	case !again:
		c.seen[key] = s
	case first.kind == s.kind:
		c.add(s, "", "it is defined twice, also in line %d", first.Line)
	default:
		c.add(s, "", "the %s in line %d has the same name", first.kind, first.Line)
	}
}

// owned checks that a name is valid and begins with the prefix of the document. For a binding that is
// the name of its destination, and for a schedule that of its target.
func (c *checker) owned(s subject, key, name string) {
	c.check(s, key, checkName(name))
	if !strings.HasPrefix(name, c.prefix) {
		c.add(s, key, "it does not begin with the prefix %q", c.prefix)
	}
}

// named checks the name of a definition: it is valid, has the prefix, and is the only one in its name space.
func (c *checker) named(s subject, space, name string) {
	c.owned(s, "name", name)
	c.once(s, space, name)
}

var shardName = regexp.MustCompile(fmt.Sprintf(`^\w[\w-]{0,%d}$`, api.MaxShardNameBytes-1))

func (c *checker) shard(x *Shard) {
	s := x.subject()
	c.once(s, kindShard, x.Name)
	switch {
	case c.prefix != "":
		c.add(s, "", "shards belong to the whole cluster, so a file with a prefix has none")
	case !shardName.MatchString(x.Name):
		c.add(s, "name", "want 1 to %d of A-Z a-z 0-9 _ -, and no - at the beginning", api.MaxShardNameBytes)
	case x.Name == api.MemoryShard && (x.Durability != client.DurabilityMemory || x.Count > 1):
		c.add(s, "", "this is the one shard for memory queues: it needs `durability: memory`, and has no count")
	}
	if !slices.Contains([]int{0, 1, 3, 5}, x.Replicas) {
		c.add(s, "replicas", "want 1, 3 or 5")
	}
	// An entry with a count stands for a family of that many shards: name-0, name-1 and so on. A member may have
	// its own entry too, and then counts twice here. So the sum is refused only above twice the limit, and the plan
	// checks the exact number.
	if x.Count < 0 || x.Count >= api.MaxShards {
		c.add(s, "count", "a cluster has at most %d shards, including main", api.MaxShards)
	} else if c.shards += max(x.Count, 1); c.shards > 2*api.MaxShards {
		c.add(s, "", "a cluster has at most %d shards, including main", api.MaxShards)
	}
	c.assigned += len(x.Names)
	// Only a shard that adds names is blamed for the excess.
	if c.assigned > api.MaxAssignments && len(x.Names) > 0 {
		c.add(s, "names", "a cluster has at most %d assigned names and prefixes", api.MaxAssignments)
	}
	for _, pattern := range x.Names {
		c.check(s, "names", route.CheckPattern(pattern))
		c.assignedOnce(s, pattern)
	}
}

// assignedOnce refuses a name that is assigned to a shard for the second time.
func (c *checker) assignedOnce(s subject, name string) {
	const key = "names"
	if first, again := c.seen[key+" "+name]; again {
		c.add(s, key, "%s is also assigned to %v in line %d", printable(name), first, first.lineOf(key))
	}
	c.seen[key+" "+name] = s
}

func (c *checker) topic(t *Topic) {
	c.named(t.subject(), kindQueue, t.Name)
	// The settings of a topic are a subset of a queue's, so the same check serves.
	c.settings(t.subject(), &Queue{Settings: t.queueSettings()})
}

func (c *checker) queue(q *Queue) {
	s := q.subject()
	c.named(s, kindQueue, q.Name)
	c.settings(s, q)
	c.options(q)
	if q.Topic != "" {
		c.subscription(q)
	} else if q.Filter != "" || q.Required {
		c.add(s, "", "a filter and required need a topic")
	}
	if len(q.Tenants) > 0 && !q.Settings.Fair {
		c.conflict(s, keyTenants, "fair", "it needs %s")
	}
	if len(q.Tenants) > api.MaxTenants {
		c.add(s, keyTenants, "a queue has at most %d", api.MaxTenants)
	}
	for _, tenant := range slices.Sorted(maps.Keys(q.Tenants)) {
		c.text(s, keyTenants, tenant)
		if weight := q.Tenants[tenant]; weight < 1 || weight > client.MaxTenantWeight {
			c.add(s, keyTenants, "the weight of %s is not within 1 and %d", printable(tenant), client.MaxTenantWeight)
		}
	}
}

// conflict adds the mistake that key does not fit the key other. It adds nothing if the value of other
// could not be read, because the conflict may only follow from that mistake. format has a %s
// for other.
func (c *checker) conflict(s subject, key, other, format string) {
	if !s.gives(other) || !c.unread[s.lineOf(other)] {
		c.add(s, key, format, other)
	}
}

func (c *checker) text(s subject, key, text string) {
	if len(text) > client.MaxTextBytes {
		c.add(s, key, "a text has %d bytes, and at most %d are possible", len(text), client.MaxTextBytes)
	}
}

// millis refuses a duration that the cluster would round, and that would then differ at each run.
func (c *checker) millis(s subject, key string, d time.Duration) {
	if d < 0 || d > client.MaxTTL || d%time.Millisecond != 0 {
		c.add(s, key, "want whole milliseconds, from 0 to ten years")
	}
}

// settings checks the range of each field of q.Settings, and that the settings fit together. A setting's Flag is its
// key in the file.
func (c *checker) settings(s subject, q *Queue) {
	for _, setting := range settings.WithoutOptions() {
		v := setting.Get(&settings.Queue{QueueSettings: q.Settings})
		if err := setting.Check(v); err != nil {
			c.check(s, setting.Flag, err)
		} else if d, ok := v.(time.Duration); ok {
			c.millis(s, setting.Flag, d)
		}
	}
	for _, x := range q.conflicts() {
		// Files may have a conflict with a Note, which is shown in place of a refusal.
		if x.Note == "" {
			c.conflict(s, x.Flag, x.Other, x.Text)
		}
	}
}

// conflicts returns the settings that do not fit together. A setting with the value zero takes part
// only if the file gives it explicitly.
func (q *Queue) conflicts() []settings.Conflict {
	own := &settings.Queue{QueueSettings: q.Settings, QueueOptions: q.Options}
	zero := &settings.Queue{}
	given := map[*settings.Setting]any{}
	for _, s := range settings.All {
		if v := s.Stored(own); q.gives(s.Flag) || v != s.Stored(zero) {
			given[s] = v
		}
	}
	if q.gives(keyRoutingKey) && !q.gives(keyExchange) {
		delete(given, settings.Exchange) // reading the routing key has set the exchange to "", but the file gives none
	}
	// The rules are those for changing a queue, so treat the given values as a change to a queue that has them.
	return settings.Change{Values: given}.Conflicts(q.over(client.QueueInfo{Topic: q.Topic, Required: q.Required}))
}

func (c *checker) options(q *Queue) {
	s, o := q.subject(), &q.Options
	if o.Owned {
		c.add(s, "", "a queue that a session owns is no definition")
	}
	if o.DeadLetterTarget == q.Name {
		c.add(s, keyTarget, "a queue cannot be its own target")
	} else if o.DeadLetterTarget != "" {
		c.check(s, keyTarget, checkName(o.DeadLetterTarget))
	}
	if route := o.DeadLetterRoute; route != nil && route.Exchange != "" {
		c.check(s, keyExchange, checkName(route.Exchange))
	}
	// Fault, here and below, is the cluster's own check. It returns a text for the user, or "".
	if fault := o.Rules().Fault(); fault != "" {
		c.add(s, keyRoutingKey, "%s", fault)
	}
	if code, fault := api.LabelsFault(labelList(o.Labels)); code != api.CodeOK {
		c.add(s, keyLabels, "%s", fault)
	}
}

func labelList(labels map[string]string) (all []api.Label) {
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		all = append(all, api.Label{Name: name, Value: labels[name]})
	}
	return all
}

func (c *checker) subscription(q *Queue) {
	s := q.subject()
	c.check(s, "topic", checkName(q.Topic))
	if q.Filter != "" {
		c.check(s, "filter", client.CheckFilter(q.Filter))
	}
	if q.Settings.Dedup != 0 || !q.Options.Rules().FitSubscription() {
		c.add(s, "", "it has a deduplication window or an option that only a queue can have")
	}
}

func (c *checker) exchange(e *Exchange) {
	s := e.subject()
	c.named(s, kindExchange, e.Name)
	if e.Alternate != "" {
		c.check(s, "alternate", checkName(e.Alternate))
	}
	// The exchange is checked in two parts, so that a mistake in the labels gets their line.
	if code, fault := (&api.Exchange{Type: e.Type, HashHeader: e.HashHeader, HashProperty: e.HashProperty}).Fault(); code != api.CodeOK {
		c.add(s, "", "%s", fault)
	}
	if code, fault := snstopic.ExchangeFault(&api.Exchange{Labels: labelList(e.Labels)}); code != api.CodeOK {
		c.add(s, keyLabels, "%s", fault)
	}
}

func (c *checker) binding(b *Binding) {
	s := b.subject()
	c.once(s, kindBinding, s.name)
	c.check(s, "source", checkName(b.Source))
	c.owned(s, "destination", b.Destination)
	c.check(s, "arguments", b.Arguments.Check())
	// The key and the arguments are checked apart, so that each mistake gets its own line.
	if code, fault := (&api.Binding{Key: b.Key}).Fault(); code != api.CodeOK {
		c.add(s, "key", "%s", fault)
	}
	limit := api.MaxBindingArgumentBytes
	if snstopic.HasAttributes(b.Arguments) { // the plan gives it the key of a subscription
		limit = snstopic.MaxArgumentBytes
	}
	if code, fault := (&api.Binding{Arguments: b.Arguments}).FaultWithin(limit); code != api.CodeOK {
		c.add(s, "arguments", "%s", fault)
	}
}

func (c *checker) schedule(x *Schedule) {
	s := x.subject()
	c.once(s, kindSchedule, s.name)
	c.check(s, "name", checkName(x.Name))
	c.owned(s, "to", x.Target)
	c.message(s, &x.Message)
	timing := api.Timing{Cron: x.Cron, Zone: x.Zone, EveryMs: uint64(x.Every.Milliseconds())}
	switch fault := timing.Fault(); {
	case x.Cron == "" && x.Every == 0 && s.gives("every"): // the file says "every: 0"
		c.add(s, "every", "the interval is at least one second")
	case (x.Cron == "") == (x.Every == 0): // neither, or both
		c.add(s, "at", "a schedule has either a cron expression here, or an interval in the key every")
	case fault != "":
		c.add(s, "every", "%s", fault)
	case x.Cron == "": // an interval
		c.millis(s, "every", x.Every)
	default:
		// The expression is checked in UTC, and the zone with a valid expression, so that each mistake gets its key.
		_, err := calendar.New(x.Cron, "", 0)
		c.check(s, "at", err)
		_, err = calendar.New("@daily", x.Zone, 0)
		c.check(s, "zone", err)
	}
}

func (c *checker) history(h *History) {
	s := h.subject()
	c.owned(s, "source", h.Source)
	c.once(s, kindQueue, client.HistoryName(h.Source))
	stored := api.HistorySettings{Source: h.Source, AgeMs: uint64(h.For.Milliseconds()), Max: limitsOf(h.HistorySettings), Shared: h.Shared}
	isUnread := func(key string) bool { return h.gives(key) && c.unread[h.lineOf(key)] }
	switch fault := stored.Fault(); {
	case slices.ContainsFunc(keysOf(historyFields), isUnread): // it has its mistake already
	case h.For == 0 && !h.gives("for"):
		c.add(s, "", "for is missing: say how long it keeps a message, such as 7d")
	case h.Shared && stored.Max != (api.HistorySize{}):
		c.add(s, "shared", "the cluster chooses the limits of shared histories: remove this key, or max-bytes and max-memory")
	case !h.Shared && (h.MaxBytes == 0 || h.MaxMemory == 0):
		c.add(s, "", "it needs max-bytes and max-memory above 0: `ferry keep` with only --for proposes sizes")
	case fault != "":
		c.add(s, "", "%s", fault)
	default:
		c.millis(s, "for", h.For)
	}
}

// addedHeaders is the largest number of headers that a schedule adds to its message.
const addedHeaders = 3

// message checks the message of a schedule.
func (c *checker) message(s subject, m *client.Message) {
	// An attribute is a field of the message, such as its priority. It is valid if its text can be set again on an
	// empty message.
	for _, a := range attribute.Recurring {
		switch text := a.Format(m); {
		case text == "": // not set
		case a.Kind == attribute.Duration:
			d, _ := duration.Parse(text) // Format has written it
			c.millis(s, a.Flag, d)
		default:
			c.check(s, a.Flag, a.Set(new(client.Message), text))
		}
	}
	if m.ReplyTo != "" || !m.DeliverAt.IsZero() || m.Envelope != nil {
		c.add(s, "", "its message cannot have a reply-to, a time of delivery or an envelope")
	}
	content := record.Message{Body: m.Body}
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		if strings.HasPrefix(name, client.HeaderSchedule) {
			c.add(s, "headers", "the schedule itself sets those that begin with %s", client.HeaderSchedule)
		}
		for _, value := range m.Header[name] {
			content.Headers = append(content.Headers, record.Header{Key: name, Value: value})
		}
	}
	// Encoding finds invalid headers, and gives the size as the cluster counts it.
	encoded, err := record.Append(nil, &content)
	switch v, _ := record.Parse(encoded); {
	case len(content.Headers) > client.MaxHeaders-addedHeaders:
		c.add(s, "headers", "a schedule has at most %d values", client.MaxHeaders-addedHeaders)
	case len(m.Body) > api.MaxScheduleMessageBytes || (err == nil && v.LogicalSize() > api.MaxScheduleMessageBytes):
		c.add(s, "body", "with its headers it has more than %d bytes", api.MaxScheduleMessageBytes)
	default:
		c.check(s, "headers", err)
	}
}
