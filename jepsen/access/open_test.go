//go:build linux && access

package access

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

func TestOpenNodeStartsAndWarns(t *testing.T) {
	t.Parallel()
	if !inOwnNetwork(t) {
		return
	}
	const clients, remedy = "--listen 0.0.0.0:7700 --advertise a:7700", "ferry secure init"
	for flags, open := range map[string]bool{
		clients: true, "--http 0.0.0.0:7702": true, clients + " --without-auth": false, "--http 127.0.0.1:7702": false,
	} {
		t.Run(flags, func(t *testing.T) {
			c := startCluster(t, nodes.Options{
				Nodes: 1, Args: append(strings.Fields(flags), "--without-cluster-key"),
				Addresses: func(int) (nodes.Addresses, error) {
					return nodes.Addresses{Clients: "127.0.0.1:7700", Gossip: "127.0.0.1:7701", HTTP: "127.0.0.1:7702"}, nil
				},
			})
			n := c.Nodes()[0]
			c.createQueues("orders")
			c.ferry("publish", "orders", "hi").ok(t)
			status := c.ferry("cluster", "status").ok(t)
			_, metrics := get(t, n, "", "/metrics")
			require.NotRegexp(t, `ferry_broker_alarm\{.*\} 1`, metrics)
			if !open {
				require.Contains(t, metrics, `ferry_node_warning{kind="open"} 0`)
				require.NotContains(t, status+readFile(t, n.Log), remedy)
				return
			}
			require.Contains(t, metrics, `ferry_node_warning{kind="open"} 1`)
			require.Contains(t, status, remedy)
			require.Contains(t, c.ferry("cluster", "status", "-o", "json").ok(t), `"kind":"open"`)
			await(t, patience, "the warning in the log", func() bool { return strings.Contains(readFile(t, n.Log), "warning=open") })
			require.Contains(t, readFile(t, n.Log), remedy)
		})
	}
}
