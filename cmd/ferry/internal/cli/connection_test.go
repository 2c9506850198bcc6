package cli

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// firstWords returns the first column of the lines of a table.
func firstWords(out string) (words []string) {
	for _, line := range strings.Split(strings.TrimSpace(out), "\n")[1:] {
		words = append(words, strings.Fields(line)[0])
	}
	return words
}

func TestConnectionAndConsumerLists(t *testing.T) {
	n := newFakeNode(t)
	faults := []transport.NodeFault{{Node: "n3", Code: api.CodeNoLeader, Text: "node n3 did not answer"}}
	leased := time.Now().Add(-time.Hour).UnixMilli()
	n.replies[transport.QueryConnections] = transport.ConnectionList{Faults: faults, Connections: []transport.ConnectionInfo{
		{Node: "n1", Number: 7, Name: "idle", Channels: 1900}, {Node: "n1", Number: 8, Name: "busy", Door: "amqp", Container: "c1", Held: 1, HeldSinceMs: leased + 60_000},
		{Node: "n2", Number: 9, Name: "sleeper\x1b[2J", Held: 3, HeldSinceMs: leased, Work: transport.Workload{Settled: 2, PerKilosecond: 1500}}}}
	r := n.run(ExitOK, "", "connection", "list")
	require.Equal(t, []string{"n2/9", "n1/8", "n1/7"}, firstWords(r.out), "the one with the oldest lease is first")
	require.Contains(t, r.out, "1h0m0s")
	require.Contains(t, r.out, "1.5")
	require.Regexp(t, `(?m)^n1/7 .* 1900$`, r.out)
	require.Regexp(t, `(?m)^n1/8 .* amqp-1\.0\b`, r.out)
	require.NotContains(t, r.out, "\x1b")
	require.Equal(t, "Incomplete: node n3 did not answer.\n", r.err)
	require.Regexp(t, `"door": ?"amqp",\s*"container": ?"c1"`, n.run(ExitOK, "", "connection", "list", "-o", "json").out)

	n.replies[transport.QueryConsumers] = transport.ConsumerList{Consumers: []transport.ConsumerInfo{
		{ID: 1, Queue: "orders", Node: "n1", Connection: 7, Name: "idle"},
		{ID: 2, Queue: "mails", Held: 2, HeldSinceMs: leased, Work: transport.Workload{Failed: 4},
			Breaker: api.BreakerInfo{State: api.BreakerIsOpen, UntilMs: time.Now().Add(time.Hour).UnixMilli()}}}}
	require.Regexp(t, `(?m)^mails .* open, next probe in (1h|59m\d*s?)$`, n.run(ExitOK, "", "consumer", "list").out)
	require.Equal(t, []string{"mails", "orders"}, firstWords(n.run(ExitOK, "", "consumer", "list").out))
	var list []map[string]any
	require.NoError(t, json.Unmarshal([]byte(n.run(ExitOK, "", "consumer", "list", "orders", "-o", "json").out), &list))
	require.Equal(t, "orders", n.queries[len(n.queries)-1].Name)
	require.EqualValues(t, 2, list[0]["held"])
	require.EqualValues(t, 4, list[0]["failed"])
	require.Equal(t, "n1/7", list[1]["connection"])
	require.NotContains(t, list[1], "held_since")
	require.Subset(t, list[0]["breaker"], map[string]any{"state": "open"})
	require.NotContains(t, list[1], "breaker")
}

func TestConnectionClose(t *testing.T) {
	n := newFakeNode(t)
	require.Equal(t, "connection n1/7 closed\n", n.run(ExitOK, "", "connection", "close", "n1/7").out)
	require.Len(t, n.controls, 1)
	require.Equal(t, "n1", n.controls[0].Node)
	require.Contains(t, n.run(ExitUsage, "", "connection", "close", "worker").err, "node, a slash and a number")
	require.Len(t, n.controls, 1)
}
