package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// crowdedDriver returns a fair queue with two messages of the tenant "a", and no place for another tenant.
func crowdedDriver(t *testing.T, v command.Version) *driver {
	d := fairDriver(t, v)
	d.s.bounds.Tenants = 1
	d.publishKind(2, record.Message{Tenant: "a"})
	return d
}

func TestFurtherTenantsShareOneTurn(t *testing.T) {
	d := crowdedDriver(t, 8)
	d.s.bounds.Groups = 1
	for _, kind := range []record.Message{{Tenant: "b"}, {Tenant: "c", GroupKey: "g"}, {Tenant: "d", Priority: new(uint8(9))}} {
		d.ok(&command.Commit{OpHeader: d.op(), Publishes: []command.CommitPublish{{Queue: "q", Count: 1, Records: recordsOfKind(1, 4, kind)}}})
	}
	d.s = copyOf(t, d.s)
	var order []uint64
	for _, e := range d.ok(&command.Consume{OpHeader: d.op(), Queue: "q", Consumer: 1, CreditMessages: 9}).Effects {
		order = append(order, e.Place)
	}
	require.Equal(t, []uint64{1, 5, 2, 3, 4}, order)
}

func TestOperatorsFindTheMessagesOfATenantThatSharesATurn(t *testing.T) {
	d := crowdedDriver(t, 8)
	d.publishKind(1, record.Message{Tenant: "b"})
	page, _ := d.s.Browse("q", BrowseQuery{Tenant: "b", Limit: 9})
	require.Len(t, page.Messages, 1)
	m := page.Messages[0]
	d.ok(&command.Amend{OpHeader: d.op(), Queue: "q", Action: api.AmendDelete, Items: []api.AmendItem{{Place: m.Place, Index: m.ID.Index, Position: m.ID.Position}}})
	require.EqualValues(t, 2, d.queue("q").Ready)
}

func TestOnlyAQueueThatRefusesTenantsReportsTheirLimit(t *testing.T) {
	for _, c := range []struct {
		version   command.Version
		maxLeased uint64
		refuses   bool
	}{{7, 0, true}, {8, 2, true}, {8, 0, false}} {
		d := crowdedDriver(t, c.version)
		d.ok(limitTenants(d.op(), c.maxLeased))
		r := d.do(&command.Publish{OpHeader: d.op(), Queue: "q", Count: 1, Records: recordsOfKind(1, 4, record.Message{Tenant: "b"})}).Results[0]
		require.Equal(t, c.refuses, r.Cause == api.CauseTenants, c)
		var all limit.Uses
		d.s.NoteQueueLimits(&all, 1, 100)
		require.Equal(t, c.refuses, all[limit.Tenants].High(), c)
		require.EqualValues(t, 1, all[limit.Tenants].Max)
	}
}
