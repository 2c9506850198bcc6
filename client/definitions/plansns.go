package definitions

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/snstopic/subscription"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file plans what differs for the topics and subscriptions of SNS. They are exchanges and bindings that programs
// change at any time (see package snstopic).

// withTopicLabels returns the wanted labels of an exchange. If it is a topic of SNS, the cluster's attributes and
// tags stay.
func (p *plan) withTopicLabels(s subject, want, have map[string]string) map[string]string {
	if have[snstopic.Label] == "" {
		return want
	}
	all := maps.Clone(want)
	maps.DeleteFunc(all, func(name, _ string) bool { return strings.HasPrefix(name, api.ChangingLabels) })
	if all = p.withDoorLabels(all, have); !maps.Equal(all, want) {
		p.note(s, "labels", "the SNS topic has other attributes or tags, which stay: change them through SNS")
	}
	return all
}

// isSNSTopic reports whether a name is that of a topic of SNS afterwards.
func (p *plan) isSNSTopic(name string) bool {
	e := p.exchange(name)
	return e != nil && e.Labels[snstopic.Label] != ""
}

// refuseSNSTopic adds a mistake if a new binding or alternate would lead to a topic of SNS.
func (p *plan) refuseSNSTopic(s subject, key, name string) {
	if p.isSNSTopic(name) {
		p.add(s, key, "%s is a topic of SNS, which takes messages only through SNS: bind its queues instead", name)
	}
}

// planSNSSubscriptions plans the subscriptions of the document that the cluster has, and adds all their revisions to
// staying. It returns the other bindings of the document, without the revisions that do not count.
func planSNSSubscriptions(p *plan, staying map[string]*Binding) (others []Binding) {
	wanted, revisions := map[string]*Binding{}, map[string][]*existing[Binding]{} // by route
	for i, b := range p.want.Bindings {
		if subscription.Is(&b.Binding) {
			if last := wanted[b.route()]; last == nil || snstopic.Compare(b.Arguments, last.Arguments) > 0 {
				wanted[b.route()] = &p.want.Bindings[i]
			}
		}
	}
	for name, x := range p.have.bindings {
		if route := x.def.route(); wanted[route] != nil {
			revisions[route], staying[name] = append(revisions[route], x), &x.def
		}
	}
	for i, b := range p.want.Bindings {
		switch route := b.route(); {
		case wanted[route] != nil && wanted[route] != &p.want.Bindings[i]: // it was exported during a change
		case revisions[route] == nil:
			others = append(others, b)
		case !p.o.OnlyMissing || p.findsNewQueue(revisions[route]):
			planRevision(p, b, revisions[route])
		}
	}
	return others
}

// findsNewQueue reports whether a subscription has outlived its queue, and has another one afterwards. It then needs a
// new revision, or the next Subscribe would replace its attributes.
func (p *plan) findsNewQueue(revisions []*existing[Binding]) bool {
	return slices.ContainsFunc(revisions, func(x *existing[Binding]) bool { return x.outlived && p.queues[x.def.Destination] != nil })
}

// planRevision gives a subscription the attributes of b.
func planRevision(p *plan, b Binding, revisions []*existing[Binding]) {
	checkEnds(p, &b)
	slices.SortFunc(revisions, func(x, y *existing[Binding]) int { return snstopic.Compare(x.def.Arguments, y.def.Arguments) })
	s, last := subject{b.Position, kindBinding, b.route()}, revisions[len(revisions)-1]
	old := last.def
	wanted := b
	old.Arguments, wanted.Arguments = old.Arguments.Without(snstopic.Revision), b.Arguments.Without(snstopic.Revision)
	differences := compare(bindingFields, &old, &wanted)
	if p.o.OnlyMissing {
		differences = nil
	}
	if p.findsNewQueue(revisions) {
		differences = append(differences, difference{Difference: Difference{Key: "destination", From: "a deleted queue", To: b.Destination}})
	}
	if len(differences) == 0 {
		if p.have.queues[b.Destination] != nil { // otherwise the plan creates the queue, or checkEnds has noted its lack
			p.noteStopped(s, last.stopped)
		}
		return
	}
	p.needsRights(s, b.Source, access.Consume)
	p.needsRights(s, b.Destination, access.BindVerbs()...)
	p.change(phaseRoutes, Update, s, differences).then("", func(ctx context.Context) error { return p.bind(ctx, b.Binding) })
}

// bind adds a binding. A subscription replaces the one that the cluster has by then, as its next revision.
func (p *plan) bind(ctx context.Context, b client.Binding) error {
	if !subscription.Is(&b) {
		return p.conn.Bind(ctx, b)
	}
	return subscription.Change(ctx, p.conn, b.Source, b.Key, func(old *subscription.Subscription) (*client.Binding, error) {
		next := b
		if old != nil && p.o.OnlyMissing {
			next = old.Renewed()
		} else if old != nil {
			next.Arguments = snstopic.NextRevision(b.Arguments, old.Arguments)
		}
		return &next, nil
	})
}

// unbind removes a binding, or all revisions that a subscription has by then.
func (p *plan) unbind(ctx context.Context, b client.Binding) error {
	if !subscription.Is(&b) {
		return p.conn.Unbind(ctx, b)
	}
	return subscription.Change(ctx, p.conn, b.Source, b.Key, func(*subscription.Subscription) (*client.Binding, error) { return nil, nil })
}
