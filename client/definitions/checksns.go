package definitions

import (
	"context"
	"errors"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/snstopic/subscription"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/table"
)

// This file prepares the subscriptions of SNS in a document for plansns.go. People copy and edit exported ones, and
// cannot calculate their keys.

// prepareSNSSubscriptions gives the subscriptions of the document their keys, writes their attributes as texts, and
// checks them as the broker will.
func prepareSNSSubscriptions(ctx context.Context, p *plan) error {
	stored := map[string][]table.Table{} // the arguments of the cluster's subscriptions, by key
	for _, x := range p.have.bindings {
		if b := &x.def; subscription.Is(&b.Binding) {
			stored[b.Key] = append(stored[b.Key], b.Arguments.Without(snstopic.Revision))
		}
	}
	d := *p.want // the caller's document must not change
	d.Bindings = slices.Clone(d.Bindings)
	p.want = &d
	writtenKeys := map[string]string{} // by the right key
	var newer *Binding                 // the first that needs snstopic.VersionFilters
	for i := range d.Bindings {
		b := &d.Bindings[i]
		s, written := b.subject(), b.Key
		if p.isMeantToSubscribe(b) {
			if b.ToExchange {
				p.add(s, "arguments", "only a queue can subscribe to an SNS topic")
				continue
			}
			b.Key = snstopic.Key(b.Source, b.Destination)
		}
		if !subscription.Is(&b.Binding) {
			continue
		}
		if other, twice := writtenKeys[b.Key]; twice && other != written { // the revisions in an export have one key
			p.add(s, "destination", "%s has another subscription to this SNS topic in the file: keep one of them", b.Destination)
		}
		writtenKeys[b.Key] = written
		b.Arguments = snstopic.WithTexts(b.Arguments)
		newFeature, err := checkSubscription(b, stored[b.Key])
		p.check(s, "arguments", err)
		_, hasFilter := b.Arguments.Get(snstopic.FilterPolicy)
		if e := p.exchange(b.Source); hasFilter && e != nil && !snstopic.CanFilter(e.Type) {
			p.add(s, "source", "a FilterPolicy needs an SNS topic of the type direct")
		}
		if newFeature != "" && newer == nil {
			newer = b
		}
	}
	if newer == nil {
		return nil
	}
	err := p.conn.Internal().RequireMachineVersion(ctx, snstopic.VersionFilters)
	if errors.Is(err, client.ErrUnsupported) {
		p.add(newer.subject(), "arguments", "cidr and wildcard need machine version %d: upgrade all nodes", snstopic.VersionFilters)
		return nil
	}
	return err
}

// isMeantToSubscribe reports whether a binding of an SNS topic has the attributes of a subscription, whatever its key.
// In a new one, they may be misspelled.
func (p *plan) isMeantToSubscribe(b *Binding) bool {
	want, have := p.exchanges[b.Source], p.have.exchanges[b.Source]
	isTopic := (want != nil && want.Labels[snstopic.Label] != "") || (have != nil && have.def.Labels[snstopic.Label] != "")
	isNew := p.have.bindings[b.subject().name] == nil
	return isTopic && (snstopic.HasAttributes(b.Arguments) || (isNew && snstopic.ResemblesAttributes(b.Arguments)))
}

// checkSubscription is like snstopic.Check. Arguments that the cluster has already need only a filter that works.
func checkSubscription(b *Binding, stored []table.Table) (newFeature string, err error) {
	wanted := table.Nested(b.Arguments.Without(snstopic.Revision))
	if slices.ContainsFunc(stored, func(t table.Table) bool { return table.Equal(table.Nested(t), wanted) }) {
		_, err = snstopic.ReadFilter(b.Arguments)
		return "", err
	}
	return snstopic.Check(b.Arguments)
}

// replaceStrayBindings deletes the bindings that an earlier release has stored under a wrong key, if the document has
// their subscriptions. Otherwise the queue would get each message twice. It takes them out of what may be pruned.
func replaceStrayBindings(p *plan, staying map[string]*Binding) {
	wanted := map[string]bool{} // by key
	for i := range p.want.Bindings {
		if b := &p.want.Bindings[i]; subscription.Is(&b.Binding) {
			wanted[b.Key] = true
		}
	}
	for _, x := range pruned(p.have.bindings, nil) {
		b := &x.def
		if p.o.OnlyMissing || b.ToExchange || !p.isMeantToSubscribe(b) || subscription.Is(&b.Binding) || !wanted[snstopic.Key(b.Source, b.Destination)] {
			continue
		}
		if !p.have.user.May(access.Manage, b.Source) { // either end is enough
			p.needsRights(b.subject(), b.Destination, access.Manage)
		}
		staying[b.subject().name] = b
		p.change(phasePruneRoutes, Delete, b.subject(), nil).then("", func(ctx context.Context) error { return p.conn.Unbind(ctx, b.Binding) })
	}
}
