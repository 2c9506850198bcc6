package definitions

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/snstopic"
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

// planSNSSubscriptions plans the subscriptions of the document that the cluster has, and adds all their revisions to
// staying. It returns the other bindings of the document, without the revisions that do not count.
func planSNSSubscriptions(p *plan, staying map[string]*Binding) (others []Binding) {
	wanted, revisions := map[string]*Binding{}, map[string][]*existing[Binding]{} // by route
	for i, b := range p.want.Bindings {
		if snstopic.IsSubscription(b.Source, b.Destination, b.ToExchange, b.Key) {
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
		case !p.o.OnlyMissing:
			planRevision(p, b, revisions[route])
		}
	}
	return others
}

// planRevision gives a subscription the attributes of b. As in SNS, it binds the next revision and then unbinds the
// others, so a concurrent publish arrives once. b itself would have no effect beside a higher revision.
func planRevision(p *plan, b Binding, revisions []*existing[Binding]) {
	checkEnds(p, &b)
	slices.SortFunc(revisions, func(x, y *existing[Binding]) int { return snstopic.Compare(x.def.Arguments, y.def.Arguments) })
	s, last := subject{b.Position, kindBinding, b.route()}, revisions[len(revisions)-1]
	old := last.def
	old.Arguments, b.Arguments = old.Arguments.Without(snstopic.Revision), b.Arguments.Without(snstopic.Revision)
	differences := compare(bindingFields, &old, &b)
	if len(differences) == 0 {
		p.noteStopped(s, last.stopped)
		return
	}
	p.needsRights(s, b.Source, access.Consume)
	p.needsRights(s, b.Destination, access.BindVerbs()...)
	b.Arguments = snstopic.NextRevision(b.Arguments, last.def.Arguments)
	t := p.change(phaseRoutes, Update, s, differences)
	t.then("the new revision was bound", func(ctx context.Context) error { return p.conn.Bind(ctx, b.Binding) })
	for _, x := range revisions {
		t.then("the new revision was bound", func(ctx context.Context) error { return p.conn.Unbind(ctx, x.def.Binding) })
	}
}
