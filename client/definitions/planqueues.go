package definitions

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file plans the changes of topics, queues and subscriptions.

func planTopics(p *plan) {
	for i := range p.want.Topics {
		t := &p.want.Topics[i]
		s := t.subject()
		if have := p.have.topics[t.Name]; have != nil {
			p.refuseFixed(s, compare(topicFields, &have.def, t))
			continue
		}
		if q := p.have.queues[t.Name]; q != nil {
			p.add(s, "", "a %s has this name: %s", q.def.subject().kind, recreate)
		}
		p.needsRights(s, t.Name, access.Manage)
		task := p.change(phaseTopics, Create, s, given(topicFields, t))
		task.alone = checkPlace(p, s, t.Name, t.Settings.Durability)
		task.then("its creation", func(ctx context.Context) error { return p.conn.CreateTopic(ctx, t.Name, t.Settings) })
	}
}

// checkPlace checks that a new name gets a shard with its durability. It reports whether the creation
// assigns the name.
func checkPlace(p *plan, s subject, name string, d client.Durability) (assigns bool) {
	if d == client.DurabilityMemory {
		p.needsNewVersion(s, keyDurability)
	}
	if shard := p.places.shardOf(name); shard.durability != d {
		p.add(s, keyDurability, "it is %v, but the name is assigned to shard %s, which has %v", d, shard.name, shard.durability)
	}
	return p.places.isImplicit(name)
}

// durabilityOf returns the durability of a queue, or that of the topic of a subscription.
func (p *plan) durabilityOf(q *Queue) client.Durability {
	if t := p.topics[q.Topic]; t != nil {
		return t.Settings.Durability
	}
	return q.Settings.Durability
}

func planQueues(p *plan) {
	for _, q := range p.want.Queues {
		q.Settings.Durability = p.durabilityOf(&q)
		checkReferences(p, &q)
		p.noteExpiry(&q)
		switch s, have := q.subject(), p.have.queues[q.Name]; {
		case p.have.topics[q.Name] != nil:
			p.add(s, "", "a topic has this name: %s", recreate)
		case have == nil:
			createQueue(p, &q)
		case !p.isComparable(s, have.standing):
		case have.def.subject().kind != s.kind:
			p.add(s, "", "a %s has this name: %s", have.def.subject().kind, recreate)
		default:
			p.noteStopped(s, have.stopped)
			updateQueue(p, have, &q)
		}
	}
	for _, q := range pruned(p.have.queues, p.queues) {
		deleteQueue(p, q)
	}
}

// checkReferences checks the other names in a queue. A cluster can have a queue whose dead-letter target
// or exchange is missing, so a file can too.
func checkReferences(p *plan, q *Queue) {
	s := q.subject()
	if q.Topic != "" && p.topics[q.Topic] == nil {
		p.add(s, "topic", "%s", p.missing(kindTopic, q.Topic, p.have.topics[q.Topic] != nil))
	} else if q.Topic != "" {
		p.together(s, "topic", q.Name, q.Topic)
	}
	const waits = "%s; dead letters wait until it exists"
	switch target, route := q.Options.DeadLetterTarget, q.Options.DeadLetterRoute; {
	case p.topics[target] != nil:
		p.add(s, keyTarget, "%s is a topic, and the target must be a queue", target)
	case target != "" && p.queues[target] == nil:
		p.note(s, keyTarget, waits, p.missing(kindQueue, target, p.have.queues[target] != nil))
	case route != nil && route.Exchange != "" && p.exchange(route.Exchange) == nil:
		p.note(s, keyExchange, "%s; dead letters are deleted until it exists", p.missingExchange(route.Exchange))
	}
}

// noteExpiry warns of a retry queue that loses its messages: unlike in RabbitMQ, expired messages do not
// follow the dead letters by default. A queue of SQS is meant to delete them.
func (p *plan) noteExpiry(q *Queue) {
	const key = "expired-to-dlq"
	if q.Settings.TTL == 0 || q.Settings.ExpiredDead || q.gives(key) || !forwards(&q.Options) {
		return
	}
	for label := range q.Options.Labels {
		if strings.HasPrefix(label, "sqs.") {
			return
		}
	}
	p.note(q.subject(), "ttl", "expired messages are lost, and do not go where its dead letters go: add `%s: true` to send them there, or `%[1]s: false` if this is meant", key)
}

func createQueue(p *plan, q *Queue) {
	s, first := q.subject(), *q
	p.needsRights(s, q.Name, access.Manage)
	assigns := checkPlace(p, s, q.Name, q.Settings.Durability)
	if assigns { // its target may not be in the memory shard yet
		first.Options.DeadLetterTarget, first.Options.DeadLetterRoute = "", nil
		defer updateQueue(p, &existing[Queue]{def: first}, q)
	}
	differences := given(q.fields(), &first)
	checkOptions(p, &first, differences)
	t := p.change(phaseQueues, Create, s, differences)
	t.alone = assigns
	if q.Topic == "" {
		t.then("its creation", func(ctx context.Context) error {
			return created(p.conn.CreateQueueWithOptions(ctx, q.Name, q.Settings, first.Options))
		})
	} else {
		p.needsRights(s, q.Topic, access.SubscribeVerbs(q.Required)...)
		t.then("its creation", func(ctx context.Context) error {
			return p.conn.Subscribe(ctx, client.Subscription{Topic: q.Topic, Queue: q.Name, Filter: q.Filter, Required: q.Required,
				Settings: q.Settings, Rules: q.Options.Rules()})
		})
		if hasKey(differences, keyLabels, keyTarget) {
			changeOptions(p, t, nil, &first, differences)
		}
	}
	changeWeights(p, t, nil, q)
}

// checkOptions checks that the user can give a queue the options that differ.
func checkOptions(p *plan, q *Queue, differences []difference) {
	s := q.subject()
	for _, d := range withRole(differences, roleOption) {
		p.needsNewVersion(s, d.key)
	}
	key, target := keyTarget, q.Options.DeadLetterTarget
	if route := q.Options.DeadLetterRoute; route != nil {
		key, target = keyExchange, route.Exchange
	}
	if target != "" && hasKey(differences, targetKeys...) {
		p.together(s, key, q.Name, target)
		p.needsRights(s, q.Name, access.Consume)
		p.needsRights(s, target, access.Publish)
	}
}

func updateQueue(p *plan, have *existing[Queue], want *Queue) {
	q := *want
	q.Options.Labels = withDoorLabels(q.Options.Labels, have.def.Options.Labels)
	s, differences := q.subject(), compare(q.fields(), &have.def, &q)
	if !hasKey(differences, targetKeys...) {
		p.noteStopped(s, have.stoppedTarget)
	}
	if len(differences) == 0 {
		return
	}
	p.refuseFixed(s, differences)
	p.needsRights(s, q.Name, access.Manage)
	checkOptions(p, &q, differences)
	for _, d := range differences {
		if have.holds > 0 && (d.key == "fair" || d.key == "max-priority" || d.key == "unique" && q.Options.Rules().Unique) {
			p.add(s, d.key, "it can be changed only while the %s is empty, and that has %s", s.kind, api.Count(have.holds, "message"))
		}
	}
	warnOfLosses(p, have, &q, differences)
	when := phaseUpdates
	if q.Options.DeadLetterRoute != nil {
		when = phaseRouted
	}
	t := p.change(when, Update, s, differences)
	if have.def.Settings.Fair && !q.Settings.Fair {
		changeWeights(p, t, have.def.Tenants, &q)
	}
	// The options come before the settings: a new limit must not send messages to the old target.
	if len(withRole(differences, roleOption)) > 0 {
		changeOptions(p, t, have.def.Options.Labels, &q, differences)
	}
	if len(withRole(differences, roleSetting)) > 0 {
		t.then("the change of its settings", func(ctx context.Context) error { return p.conn.UpdateQueue(ctx, q.Name, q.Settings) })
	}
	if q.Settings.Fair {
		changeWeights(p, t, have.def.Tenants, &q)
	}
}

// warnOfLosses adds a note for each update that deletes what a queue has, without prune or force.
func warnOfLosses(p *plan, have *existing[Queue], q *Queue, differences []difference) {
	const unrouted = "the exchange permanently deletes those that it routes to no queue"
	s, o, letters := q.subject(), &q.Options, api.Count(have.deadLetters, "dead letter")
	switch ttl, old := letterTTL(o), letterTTL(&have.def.Options); {
	case have.deadLetters == 0:
	case ttl > 0 && (old == 0 || ttl < old):
		p.note(s, "dlq-ttl", "it has %s, and those older than %s are deleted permanently at once", letters, duration.Format(ttl))
	case o.DeadLetterRoute != nil && hasKey(differences, targetKeys...):
		p.note(s, keyExchange, "it has %s, and %s", letters, unrouted)
	}
	if was := have.def.Options.MinAge; have.holds > 0 && o.MinAge < was {
		p.note(s, "min-age", "it has %s, which can then expire before they have waited %s", api.Count(have.holds, "message"), duration.Format(was))
	}
	const above = "it has %s, and the oldest ones above the limit %s"
	switch limit := exceededLimit(have, q); {
	case limit == "" || !hasKey(differences, slices.Concat(targetKeys, []string{limit, "refuse-when-full", "overflow", "drop-dead-letters"})...):
	case o.DeadLetterRoute != nil:
		p.note(s, limit, above, api.Count(have.holds, "message"), "become dead letters, and "+unrouted)
	case o.DropDeadLetters && o.DeadLetterTarget == "":
		p.note(s, limit, above, api.Count(have.holds, "message"), "are deleted permanently")
	}
	for _, d := range differences {
		if have.holds+have.deadLetters > 0 && (d.key == "auto-delete" && o.AutoDelete || d.key == "expires-after" && o.ExpiresAfter > 0) {
			p.note(s, d.key, "it has %s, which are lost when the queue deletes itself", contentOf(have))
		}
	}
}

// letterTTL returns after how long dead letters expire, or 0. They do not while they have a target or exchange.
func letterTTL(o *client.QueueOptions) time.Duration {
	if forwards(o) {
		return 0
	}
	return o.DeadLetterTTL
}

func forwards(o *client.QueueOptions) bool {
	return o.DeadLetterTarget != "" || o.DeadLetterRoute != nil
}

// exceededLimit returns the key of a limit of q that pushes existing messages out, or "". It counts all
// messages as ready, because they become so.
func exceededLimit(have *existing[Queue], q *Queue) string {
	rules, s := q.Options.Rules(), &q.Settings
	switch drops := s.Overflow == client.OverflowDropOldest; {
	case !rules.RefuseWhenFull && !rules.MaxReady.Allows(have.holds):
		return "max-ready"
	case !rules.RefuseWhenFull && !rules.MaxReadyBytes.Allows(have.bytes):
		return "max-ready-bytes"
	case drops && s.MaxMessages > 0 && have.holds > s.MaxMessages:
		return "max-messages"
	case drops && s.MaxBytes > 0 && have.bytes > s.MaxBytes:
		return "max-bytes"
	}
	return ""
}

func contentOf(q *existing[Queue]) string {
	return api.Count(q.holds, "message") + " and " + api.Count(q.deadLetters, "dead letter")
}

// changeOptions names only the options that differ, because naming a target makes the user its owner.
func changeOptions(p *plan, t *task, oldLabels map[string]string, q *Queue, differences []difference) {
	var given view.GivenOptions
	for _, o := range view.AllOptions {
		if hasKey(differences, o.Flag) {
			given.Add(o, o.Get(q.Options.Rules()))
		}
	}
	switch {
	case !hasKey(differences, targetKeys...):
	case q.Options.DeadLetterRoute != nil:
		given.Set.DeadLetterRoute = q.Options.DeadLetterRoute
	default:
		given.AddTarget(q.Options.DeadLetterTarget)
	}
	change, _ := given.Change()
	if hasKey(differences, keyLabels) {
		change.SetLabels = q.Options.Labels
		change.RemoveLabels = slices.DeleteFunc(slices.Sorted(maps.Keys(oldLabels)), func(name string) bool {
			_, stays := q.Options.Labels[name]
			return stays
		})
	}
	t.then("the change of its options", func(ctx context.Context) error { return p.conn.ChangeQueueOptions(ctx, q.Name, change) })
}

// changeWeights sets the weights that differ.
func changeWeights(p *plan, t *task, have map[string]int, q *Queue) {
	tenants := slices.AppendSeq(slices.Collect(maps.Keys(have)), maps.Keys(q.Tenants))
	slices.Sort(tenants)
	for _, tenant := range slices.Compact(tenants) {
		if weight := max(q.Tenants[tenant], 1); weight != max(have[tenant], 1) {
			t.then("the weight of tenant "+printable(tenant), func(ctx context.Context) error {
				return p.conn.SetTenantWeight(ctx, q.Name, tenant, weight)
			})
		}
	}
}

// deleteQueue needs force also for a queue that is consumed: one whose consumers keep up is nearly
// always empty, so its messages alone would not protect it.
func deleteQueue(p *plan, q *existing[Queue]) {
	s := q.def.subject()
	p.needsRights(s, q.def.Name, access.Manage)
	var lost []difference
	switch {
	case q.holds+q.deadLetters > 0:
		has := contentOf(q)
		if lost = []difference{{Difference: Difference{Key: "content", From: has}}}; !p.o.Force {
			p.add(s, "", "it is not in the file, and has %s: add it to the file, or use force to delete them permanently", has)
		}
	case q.consumed:
		if lost = []difference{{Difference: Difference{Key: "state", From: "in use"}}}; !p.o.Force {
			p.add(s, "", "it is not in the file, but a program consumes from it: add it to the file, "+
				"stop the program and wait a minute, or use force to delete it permanently")
		}
	}
	var guards []client.DeleteOption
	if !p.o.Force {
		guards = append(guards, client.IfEmpty(), client.IfUnused()) // a message or consumer may arrive after the plan is made
	}
	p.change(phasePruneQueues, Delete, s, lost).then("", func(ctx context.Context) error { return p.conn.DeleteQueue(ctx, q.def.Name, guards...) })
}
