package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestOperate(t *testing.T) {
	n := newFakeNode(t)
	n.replies["queue"] = transport.QueueReply{Name: "orders", Breaker: api.BreakerInfo{
		State: api.BreakerIsOpen, UntilMs: 4_102_444_800_000, OpenMs: 20_000}}
	require.Equal(t, "breaker of orders is open until the next probe at about 2100-01-01T00:00:00Z, after a pause of 20s\n", n.run(ExitOK, "", "breaker", "show", "orders").out)
	require.JSONEq(t, `{"queue":"orders","state":"open","until":"2100-01-01T00:00:00Z","open_for_ms":20000}`,
		n.run(ExitOK, "", "breaker", "show", "orders", "-o", "json").out)
	for state, text := range map[api.BreakerInfo]string{
		{}: "off",
		{State: api.BreakerClosed, Outcomes: 2, Failures: 2}:    "closed: 2 failures since the last ack, 0 in a row downstream",
		{State: api.BreakerIsOpen, ByHand: true}:                "open, by hand: until it is closed",
		{State: api.BreakerHalfOpen, Probes: 2, OpenMs: 40_000}: "half open: 2 probes sent",
		{State: api.BreakerHalfOpen}:                            "half open, the next message is a probe",
		{State: api.BreakerHalfOpen, Outcomes: 10, Failures: 6, LastError: "no route"}: "half open, the next message is a probe: " +
			"6 of the last 10 attempts failed; last error: no route",
	} {
		n.replies["queue"] = transport.QueueReply{Name: "orders", Breaker: state}
		require.Equal(t, "breaker of orders is "+text+"\n", n.run(ExitOK, "", "breaker", "show", "orders").out)
	}
	var b transport.QueueBreaker
	require.Equal(t, "queue orders breaker opened\n", n.run(ExitOK, "", "breaker", "open", "orders").out)
	n.lastOp(transport.OpQueueBreaker, &b)
	require.Equal(t, api.BreakerOpen, b.Action)
	n.run(ExitOK, "", "breaker", "close", "orders")
	n.lastOp(transport.OpQueueBreaker, &b)
	require.Equal(t, api.BreakerClose, b.Action)

	require.Equal(t, "group customer-7 of queue orders resumed: 3 messages\n", n.run(ExitOK, "", "group", "resume", "orders", "customer-7").out)
	var g transport.GroupResume
	n.lastOp(transport.OpGroupResume, &g)
	require.Equal(t, "customer-7", g.GroupKey)

	require.Equal(t, "tenant acme of queue orders has weight 5\n", n.run(ExitOK, "", "tenant", "weight", "orders", "acme", "5").out)
	var w transport.TenantWeight
	n.lastOp(transport.OpTenantWeight, &w)
	require.EqualValues(t, 5, w.Weight)
}
