//go:build linux && access

package access

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

func TestChangeOfUsersStopsASubscriptionOnlyWithForce(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	c.ferry("topic", "create", "events").ok(t)
	subscribeAs := func(user string) {
		ferry(t, c.AddUser(c.t, user, "--consume", "events", "--manage", "work"), "topic", "subscribe", "events", "work", "--if-missing").ok(t)
	}
	subscribeAs("ann")
	none := filepath.Join(t.TempDir(), "none.json")
	require.NoError(t, os.WriteFile(none, []byte(`{"users": []}`), 0o600))
	const named = "work (topic events, owner ann)"
	c.ferry("user", "remove", "ann").fails(t, exitRefused, named)
	c.ferry("user", "revoke", "ann", "--consume", "events").fails(t, exitRefused, named)
	c.ferry("access", "apply", "-f", none).fails(t, exitRefused, named)
	c.ferry("access", "apply", "-f", none, "--dry-run").fails(t, 0, named)
	c.ferry("user", "revoke", "ann", "--manage", "work").ok(t)

	subscribeAs("bob")
	c.ferry("user", "remove", "ann").ok(t)
	require.NotContains(t, c.ferry("queue", "show", "work", "-o", "json").ok(t), `"stopped"`)
	c.ferry("user", "remove", "bob", "--force").ok(t)
	require.Contains(t, c.ferry("queue", "show", "work", "-o", "json").ok(t), `"stopped":true`)
}
