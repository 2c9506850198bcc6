package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

func limitTenants(h command.OpHeader, n uint64) command.Command {
	return &command.QueueOptions{OpHeader: h, Queue: "q",
		Change: api.OptionsChange{RemoveRules: api.RuleTenantMaxLeased, Set: api.QueueOptions{Rules: api.QueueRules{TenantMaxLeased: n}}}}
}

func fairDriver(t *testing.T, v command.Version) *driver {
	d := newDriver(t)
	d.ok(&command.SetVersion{Version: v})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Fair: true, FailureLimit: 2, Retry: api.RetryImmediate}})
	return d
}

// requireLeased checks the leases of each tenant, and goes on from a snapshot.
func (d *driver) requireLeased(want map[string]int) {
	d.t.Helper()
	leased := map[string]int{}
	d.s.Messages("q", func(m MessageInfo) bool {
		if m.State == api.MessageLeased {
			leased[m.Tenant]++
		}
		return true
	})
	require.Equal(d.t, want, leased)
	d.s = copyOf(d.t, d.s)
}

func TestTenantLimitNeedsVersion7(t *testing.T) {
	d := fairDriver(t, 6)
	require.Equal(t, api.CodeUnsupported, d.code(limitTenants(d.op(), 2)))
}

func TestTenantLimitCountsAllLeasesOfATenant(t *testing.T) {
	d := fairDriver(t, 7)
	d.ok(limitTenants(d.op(), 2))
	for _, kind := range []record.Message{{Tenant: "a", GroupKey: "g"}, {Tenant: "a"}, {Tenant: "b"}, {Tenant: "b", Priority: new(uint8(9))}, {}} {
		d.publishKind(4, kind)
	}
	first := d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 99}).Effects[0]
	d.requireLeased(map[string]int{"a": 2, "b": 2, "": 4})
	why, _ := d.s.Explain("q", 1)
	require.Contains(t, why.Reasons, ExplainedCause{Kind: api.ExplainTenantsBusy, Count: 2, Of: 2, Name: "a"})

	d.ok(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: first.Incarnation, Place: first.Place, Token: first.Token, Action: api.ActionAck}}})
	d.requireLeased(map[string]int{"a": 2, "b": 2, "": 4})
	d.ok(limitTenants(d.op(), 3))
	d.requireLeased(map[string]int{"a": 3, "b": 3, "": 4})

	// Leases outlast a lower limit and a purge.
	d.ok(limitTenants(d.op(), 1))
	d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: "q"})
	d.publishKind(4, record.Message{Tenant: "a"})
	d.requireLeased(map[string]int{"a": 3, "b": 3, "": 4})
	d.ok(limitTenants(d.op(), 0))
	d.requireLeased(map[string]int{"a": 7, "b": 3, "": 4})
}

func TestTenantLimitKeepsRoomForASuspect(t *testing.T) {
	d := fairDriver(t, 7)
	d.ok(limitTenants(d.op(), 1))
	d.publishKind(3, record.Message{Tenant: "a"})
	crashing := &driver{id: sessionID("crashing")}
	d.do(&command.Open{Session: crashing.id}, &command.Attach{Session: crashing.id, Epoch: 1, Node: "lost"},
		&command.Consume{OpHeader: crashing.op(), Queue: "q", Consumer: 1, CreditMessages: 1})
	for n := range uint32(2) {
		d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1 + n, CreditMessages: 9})
	}
	d.publishKind(2, record.Message{})
	d.do(&command.DetachNode{Node: "lost"})
	d.lease += api.GraceNodeMillis + 1
	d.do()
	d.requireLeased(map[string]int{"": 2})
	d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 3, CreditMessages: 9})
	d.requireLeased(map[string]int{"a": 1, "": 2})
}
