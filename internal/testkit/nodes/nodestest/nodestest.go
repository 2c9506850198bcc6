// Package nodestest starts clusters of real processes for tests, and ends them with the test. The
// modules beside the main one use it: the adapters and the tests of the doors.
package nodestest

import (
	"context"
	"testing"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// timeout limits each wait for a cluster.
const timeout = time.Minute

// Cluster is a running cluster.
type Cluster struct{ *nodes.Cluster }

// Binary returns the ferry program that FERRY_BINARY names, or builds one.
func Binary(t *testing.T) string {
	t.Helper()
	binary, err := nodes.Build(t.TempDir())
	check(t, err)
	return binary
}

// Start starts a cluster and waits until it is ready. Options.Binary may be empty.
func Start(t *testing.T, o nodes.Options) Cluster {
	t.Helper()
	if o.Binary == "" {
		o.Binary = Binary(t)
	}
	c, err := nodes.NewCluster(o)
	check(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			for _, n := range c.Nodes() {
				t.Logf("the log of %s ends with:\n%s", n.Name, n.Tail())
			}
		}
		check(t, c.Close())
	})
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	check(t, c.Start(ctx))
	return Cluster{c}
}

// Dial returns a connection of the administrator that closes with the test.
func (c Cluster) Dial(t *testing.T, opts ...client.Option) *client.Conn {
	t.Helper()
	conn, err := client.Dial(t.Context(), c.URL(0), append([]client.Option{client.WithCredentials(c.Credentials())}, opts...)...)
	check(t, err)
	t.Cleanup(func() { check(t, conn.Close()) })
	return conn
}

// SettledLeader waits until the cluster can lose a node, and returns its leader.
func (c Cluster) SettledLeader(t *testing.T, conn *client.Conn) *nodes.Node {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	check(t, c.Settled(ctx, conn))
	leader, _, err := c.Leader(ctx, conn)
	check(t, err)
	return leader
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
