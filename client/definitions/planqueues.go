package definitions

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file plans the changes of topics, queues and subscriptions. A subscription is a Queue that has a
// Topic.
//
//   - A missing definition is created. Its name must belong to a shard with its durability.
//   - An existing queue is compared with the file key by key, and only the differences are sent. A
//     difference in a fixed key, or in any key of a topic, is a mistake. An update that deletes messages
//     gets a note.
//   - With prune, a queue that the file lacks is deleted. If it has messages or consumers, that needs
//     force.
//
// The layout of a cluster assigns each name to a shard, and p.places is that layout after the plan. A name is
// implicit if no operator assigns it: it enters the shard "memory" only because a memory queue, topic or exchange
// has it (placement.go). The target of a queue is the queue or exchange that gets its dead letters.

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
		p.refuseHistoryName(s, t.Name)
		p.needsRights(s, t.Name, access.Manage)
		task := p.change(phaseTopics, Create, s, given(topicFields, t))
		task.alone = checkPlace(p, s, t.Name, t.Settings.Durability) // the cluster changes its layout one step at a time
		task.then("its creation", func(ctx context.Context) error { return p.conn.CreateTopic(ctx, t.Name, t.Settings) })
	}
}

// checkPlace checks that a new name gets a shard with its durability. It reports whether the creation
// assigns the name to the shard "memory", which changes the layout.
func checkPlace(p *plan, s subject, name string, d client.Durability) (assigns bool) {
	if shard := p.places.shardOf(name); shard.durability != d {
		p.add(s, keyDurability, "it is %v, but the name is assigned to shard %s, which has %v", d, shard.name, shard.durability)
	}
	return p.places.isImplicit(name)
}

// durabilityOf returns the durability of a queue, or that of the topic of a subscription. A queue in a file of
// RabbitMQ's follows the assignment of its name, as if a program had declared it.
func (p *plan) durabilityOf(q *Queue) client.Durability {
	if t := p.topics[q.Topic]; t != nil {
		return t.Settings.Durability
	}
	if p.want.ofRabbitMQ && !p.places.isImplicit(q.Name) {
		return p.places.shardOf(q.Name).durability
	}
	return q.Settings.Durability
}

// planQueues plans the creation, update and deletion of queues and subscriptions.
func planQueues(p *plan) {
	for _, q := range p.want.Queues {
		q.Settings.Durability = p.durabilityOf(&q)
		checkReferences(p, &q)
		p.noteExpiry(&q)
		p.noteOverflow(&q)
		// Of the settings that do not fit together, only those with a Note are mere warnings.
		for _, x := range q.conflicts() {
			if x.Note != "" {
				p.note(q.subject(), x.Flag, x.Note, x.Other)
			}
		}
		switch s, have := q.subject(), p.have.queues[q.Name]; {
		case p.have.topics[q.Name] != nil:
			p.add(s, "", "a topic has this name: %s", recreate)
		case have == nil:
			createQueue(p, &q)
		case !p.isComparable(s, have.standing): // it has added the mistake
		case have.def.subject().kind != s.kind:
			p.add(s, "", "a %s has this name: %s", have.def.subject().kind, recreate)
		default:
			p.noteStopped(s, have.stopped)
			if have.info.Dormant {
				wakeQueue(p, &q)
			}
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
	// No warning is needed if nothing expires, if expired messages become dead letters, if the file has decided by
	// the key, if the queue is one of SQS (from ElasticMQ, or by its labels below), or if it forwards no dead
	// letters.
	if q.Settings.TTL == 0 || q.Settings.ExpiredDead || q.gives(key) || p.want.ofElasticMQ || !forwards(&q.Options) {
		return
	}
	for label := range q.Options.Labels {
		if strings.HasPrefix(label, "sqs.") {
			return
		}
	}
	p.note(q.subject(), "ttl", "expired messages are lost, and do not go where its dead letters go: add `%s: true` to send them there, or `%[1]s: false` if this is meant", key)
}

// wakeQueue creates a dormant queue again, so that it can get its bindings.
func wakeQueue(p *plan, q *Queue) {
	p.needsRights(q.subject(), q.Name, access.Manage)
	p.change(phaseQueues, Create, q.subject(), nil).then("its creation", func(ctx context.Context) error {
		_, err := p.conn.CreateQueueIfMissing(ctx, q.Name, q.Settings)
		return err
	})
}

func createQueue(p *plan, q *Queue) {
	s, first := q.subject(), *q // first is the queue as it is created
	p.refuseHistoryName(s, q.Name)
	p.needsRights(s, q.Name, access.Manage)
	assigns := checkPlace(p, s, q.Name, q.Settings.Durability)
	if _, target := q.target(); assigns || p.places.isImplicit(target) {
		// A queue and its target must be in one shard, but an implicit name enters the shard "memory" only when it
		// is created. So the queue is created without a target, and an update in a later phase adds it. The defer
		// plans that update after the creation.
		first.Options.DeadLetterTarget, first.Options.DeadLetterRoute = "", nil
		defer updateQueue(p, &existing[Queue]{def: first}, q)
	}
	differences := given(q.fields(), &first)
	checkOptions(p, &first, differences)
	t := p.change(phaseQueues, Create, s, differences)
	t.alone = assigns // the cluster changes its layout one step at a time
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
		if hasKey(differences, keyLabels, keyTarget) { // Subscribe cannot set these, so a second step does
			p.changeQueue(t, nil, &first, withRole(differences, roleOption))
		}
	}
	changeWeights(p, t, nil, q) // nil: a new queue has no weights yet
}

// target returns the queue or exchange that gets the dead letters, or "", and the key that names it.
func (q *Queue) target() (key, name string) {
	if route := q.Options.DeadLetterRoute; route != nil {
		return keyExchange, route.Exchange
	}
	return keyTarget, q.Options.DeadLetterTarget
}

// checkOptions checks that the user can give a queue the options that differ.
func checkOptions(p *plan, q *Queue, differences []difference) {
	s := q.subject()
	if key, target := q.target(); target != "" && hasKey(differences, targetKeys...) {
		p.together(s, key, q.Name, target)
		// Forwarding takes the dead letters from the queue and publishes them, with the rights of this user.
		p.needsRights(s, q.Name, access.Consume)
		p.needsRights(s, target, access.Publish)
	}
}

// updateQueue plans the change of an existing queue, if it differs from want.
func updateQueue(p *plan, have *existing[Queue], want *Queue) {
	q := *want
	q.Options.Labels = p.withDoorLabels(q.Options.Labels, have.def.Options.Labels)
	rules := q.Options.Rules()
	limitsReady := rules.MaxReady.Set || rules.MaxReadyBytes.Set
	// A command that changes overflow also sets refuse-when-full. Without a limit of ready messages, that has no
	// effect, so a file that gives only overflow does not differ in it.
	if q.gives("overflow") && !q.gives(keyRefuse) && !limitsReady {
		q.Options.RefuseWhenFull = have.def.Options.RefuseWhenFull // no difference
	}
	s, differences := q.subject(), compare(q.fields(), &have.def, &q)
	// Dead letters are forwarded with the rights of the user who set the target, its owner, and stop if the owner
	// lacks them. A changed target gets this user as its owner, so only an unchanged one needs the warning.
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
		needsEmptyQueue := d.key == "fair" || d.key == "max-priority" || (d.key == "unique" && q.Options.Rules().Unique)
		if have.holds > 0 && needsEmptyQueue { // holds is its number of messages
			p.add(s, d.key, "it can be changed only while the %s is empty, and that has %s", s.kind, api.Count(have.holds, "message"))
		}
	}
	p.warnOfLosses(have, &q)
	when := phaseUpdates
	if q.Options.DeadLetterRoute != nil {
		when = phaseRouted // after the bindings, without which the exchange would delete the dead letters
	}
	t := p.change(when, Update, s, differences)
	// The weights of tenants are set while the queue is fair: before an update that ends this, otherwise after it.
	if have.def.Settings.Fair && !q.Settings.Fair {
		changeWeights(p, t, have.def.Tenants, &q)
	}
	if len(withRole(differences, roleWeights)) < len(differences) { // more than the weights differ
		p.changeQueue(t, have.def.Options.Labels, &q, differences)
	}
	if q.Settings.Fair {
		changeWeights(p, t, have.def.Tenants, &q)
	}
}

// warnOfLosses adds a note for each update that deletes what a queue has, without prune or force.
func (p *plan) warnOfLosses(have *existing[Queue], q *Queue) {
	if have.info == nil { // the plan creates the queue, so it has nothing to lose
		return
	}
	f := settings.Forecast{Was: have.info, Next: q.over(*have.info), Letters: have.deadLetters}
	for _, e := range f.Effects() {
		p.newLetters.Add(f.Next, e)
		if e.Loses {
			p.note(q.subject(), e.Flag, "%s", e.Text)
			p.losses = append(p.losses, p.notes[len(p.notes)-1])
		}
	}
}

// noteOverflow adds a note if a file gives a value for overflow that does not apply at the limits of ready
// messages.
func (p *plan) noteOverflow(q *Queue) {
	_, differs := settings.ReadyOverflow(q.over(client.QueueInfo{}))
	if differs && q.gives("overflow") && !q.gives(keyRefuse) {
		p.note(q.subject(), "overflow", "at a limit of ready messages the queue drops the oldest; add `%s: true` to refuse new ones", keyRefuse)
	}
}

// forwards reports whether a queue sends its dead letters to another queue or to an exchange.
func forwards(o *client.QueueOptions) bool {
	return o.DeadLetterTarget != "" || o.DeadLetterRoute != nil
}

func contentOf(q *existing[Queue]) string {
	return api.Count(q.holds, "message") + " and " + api.Count(q.deadLetters, "dead letter")
}

// changeQueue adds the step that changes the settings of a queue. The step sends only the settings that
// differ, because sending a dead-letter target makes the user its owner.
func (p *plan) changeQueue(t *task, oldLabels map[string]string, q *Queue, differences []difference) {
	var keys []string
	for _, d := range differences {
		keys = append(keys, d.key)
	}
	// The cluster derives some values from others unless a change has both, so send those of the file too.
	if hasKey(differences, targetKeys...) {
		keys = append(keys, targetKeys...)
	}
	if hasKey(differences, "dispatch-rate") {
		keys = append(keys, "dispatch-burst")
	}
	if hasKey(differences, "overflow") {
		keys = append(keys, keyRefuse)
	}
	change := settings.Pick(q.ownSettings(), keys...).Operation()
	if hasKey(differences, keyLabels) {
		change.SetLabels = q.Options.Labels
		change.RemoveLabels = slices.DeleteFunc(slices.Sorted(maps.Keys(oldLabels)), func(name string) bool {
			_, stays := q.Options.Labels[name]
			return stays
		})
	}
	t.then("the change of its settings", func(ctx context.Context) error { return p.conn.ChangeQueue(ctx, q.Name, change) })
}

// changeWeights adds a step for each tenant whose weight differs. A tenant that a map lacks has the weight 1.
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

// deleteQueue plans the deletion of a queue. That needs force if the queue has messages, and also if it is
// consumed: a queue whose consumers keep up is nearly always empty, so its messages alone would not protect it.
func deleteQueue(p *plan, q *existing[Queue]) {
	s := q.def.subject()
	p.needsRights(s, q.def.Name, access.Manage)
	var lost []difference
	switch {
	case q.holds+q.deadLetters > 0:
		has := contentOf(q)
		lost = []difference{{Difference: Difference{Key: "content", From: has}}}
		if !p.o.Force {
			p.add(s, "", "it is not in the file, and has %s: add it to the file, or use force to delete them permanently", has)
		}
	case q.consumed:
		lost = []difference{{Difference: Difference{Key: "state", From: "in use"}}}
		if !p.o.Force {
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
