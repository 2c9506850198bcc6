package fsm

import (
	"math"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Turns share the deliveries of a fair queue, but not the time of its workers: a tenant with slow jobs ends up
// holding all of them. The option TenantMaxLeased prevents that:
//
//  1. A tenant at the limit leaves the ring (turns.go), and joins it again when one of its leases ends.
//  2. A suspect that is set aside counts as a lease, because it is delivered without a turn (isolation.go).
//  3. Messages without a tenant have no limit, so a policy for all queues slows none that has no tenants.

// leasesLeft returns how many more messages of a tenant may be leased.
func (q *queue) leasesLeft(t *tenant) uint64 {
	limit := q.rules().TenantMaxLeased
	if limit == 0 || t.name == "" {
		return math.MaxUint64
	}
	return limit - min(limit, t.leased)
}

// canServe reports whether a tenant has a message to deliver, and is below the limit.
func (q *queue) canServe(t *tenant) bool { return t.ready.Len() > 0 && q.leasesLeft(t) > 0 }

// tenantLimitChanged applies a change of the option. A lower limit ends no lease.
func (s *state) tenantLimitChanged(q *queue) {
	o := q.subqueues
	if o == nil {
		return
	}
	s.work.budget.spent[workSubqueues] += o.tenants.Len() // once this is over its limit, nextOptions refuses
	for _, name := range o.tenants.Keys() {
		q.level(o.tenant(name))
	}
	s.deliverLater(q)
}

// tenants adds to an explanation the tenants whose messages wait for the limit, and names the first.
func (e *explainer) tenants() {
	y := ExplainedCause{Kind: api.ExplainTenantsBusy, Of: e.q.rules().TenantMaxLeased}
	if e.q.subqueues == nil || y.Of == 0 {
		return
	}
	e.q.subqueues.tenants.Reverse(func(name string, t *tenant) bool {
		if t.ready.Len() > 0 && e.q.leasesLeft(t) == 0 {
			y.Count, y.Name = y.Count+1, name
		}
		return true
	})
	e.add(y.Count > 0, y)
}
