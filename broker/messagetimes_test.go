package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

func timeMetrics() *metrics {
	return &metrics{waiting: new(timeHistogram), handling: new(timeHistogram)}
}

func newTestHandle() *handle {
	h := new(handle)
	h.Owner = h
	return h
}

func TestWaitingAndHandlingTimes(t *testing.T) {
	m, h := timeMetrics(), newTestHandle()
	var all []dispatch.Delivery
	for _, d := range []transport.Delivery{
		{Token: 1, Attempt: 1, EnqueuedMs: 9000},
		{Token: 3, Attempt: 1, EnqueuedMs: 9000},
		{Token: 4, Attempt: 2, EnqueuedMs: 9000},
		{Token: 5, Attempt: 1, Death: &api.Death{}},
		{Token: 6, Attempt: 1, EnqueuedMs: 11_000}, // the leader's clock is ahead
		{Attempt: 1, EnqueuedMs: 5000},             // without acks
	} {
		x := dispatch.Delivery{Handle: &h.Handle}
		x.Delivery = d
		all = append(all, x)
	}
	m.sending(all, 1e9, 10_000)
	m.sending(all[:2], 2e9, 11_000) // again after a change of leader
	require.EqualValues(t, 1+1+5, m.waiting.sum)

	h.leases.settled(3e9, []api.SettleItem{
		{Token: 3, Action: api.ActionAck}, {Token: 99, Action: api.ActionAck}, {Token: 1, Action: api.ActionExtend},
		{Token: 4, Action: api.ActionReject}, {Token: 5, Action: api.ActionNack, Reason: api.ReasonUnstarted},
	}, m.handling)
	h.leases.settled(11e9, []api.SettleItem{{Token: 1, Action: api.ActionAck}}, m.handling)
	require.EqualValues(t, 2+2+10, m.handling.sum)
}

func TestSentLeasesAreBounded(t *testing.T) {
	var fast, stuck sentLeases
	times := new(timeHistogram)
	for token := uint64(1); token < 5*leaseRunsMax; token++ {
		r := leaseRun{first: token, last: token, sent: int64(token), open: 1}
		stuck.add(r)
		fast.add(r)
		if token > 1 {
			fast.settled(r.sent, []api.SettleItem{{Token: token, Action: api.ActionAck}}, times)
		}
	}
	require.LessOrEqual(t, cap(stuck.runs), 2*leaseRunsMax)
	require.Less(t, cap(fast.runs), 10)
	require.EqualValues(t, 1, fast.runs[0].first, "a slow message stays among fast ones")
}

// One iteration sends and settles 100 messages.
func BenchmarkMessageTimes(b *testing.B) {
	m, h, token := timeMetrics(), newTestHandle(), uint64(0)
	all, items := make([]dispatch.Delivery, 100), make([]api.SettleItem, 100)
	b.ReportAllocs()
	for b.Loop() {
		for i := range all {
			token++
			all[i].Handle, all[i].Delivery.Token, all[i].Delivery.Attempt = &h.Handle, token, 1
			items[i].Token, items[i].Action = token, api.ActionAck
		}
		m.sending(all, int64(token), 5)
		h.leases.settled(int64(token), items, m.handling)
	}
}
