package server

import (
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
)

// nodeConfig returns the settings of a cluster of one node. It is for the tests that look inside a node,
// which cannot import doortest.
func nodeConfig(t *testing.T, console string) *config.Config {
	c := config.Default()
	c.Node, c.Data, c.BootstrapExpect, c.Console = "n1", t.TempDir(), 1, console
	c.Listen, c.Gossip, c.HTTP = ports.ForTest(t), ports.ForTest(t), ports.ForTest(t)
	c.Advertise, c.AdvertiseClient, c.AdvertiseGossip = c.Listen, c.Listen, c.Gossip
	c.SizeMemoryLimit()
	return c
}

// startReady returns a node that is ready, and stops with the test.
func startReady(t *testing.T, c *config.Config) *Supervisor {
	t.Helper()
	s, err := Supervise(c, slog.New(slog.DiscardHandler), "test")
	require.NoError(t, err)
	t.Cleanup(func() {
		s.Stop()
		require.NoError(t, s.Wait())
	})
	require.Eventually(t, func() bool { return s.Ready(true) == nil }, config.TimeoutMax/2, 10*time.Millisecond)
	return s
}

// Routes returns the patterns of all HTTP routes, for the external tests.
func Routes(t *testing.T) []string {
	a := httpAccess{nodeConfig(t, config.ConsoleWrite), func() (*broker.Broker, error) { return nil, errNotStarted }}
	web, end := newConsole(a, nil, slog.New(slog.DiscardHandler))
	defer end()
	return slices.AppendSeq(web.Routes(), maps.Keys(sources{web: web}.routes(true)))
}

func TestNewClusterOfOneNodeWaitsForNoHeartbeat(t *testing.T) {
	c := nodeConfig(t, config.ConsoleOff)
	c.HeartbeatTimeout = config.TimeoutMax
	startReady(t, c)
}

func TestNodeRunsWithHTTPOff(t *testing.T) {
	c := nodeConfig(t, config.ConsoleRead)
	c.HTTP = config.HTTPOff
	require.Nil(t, startReady(t, c).http.server)
}

func TestTokenFromAnotherMachineNeedsTLS(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, "/metrics", nil) // its address is not loopback
	_, token := access.NewToken("ann", time.Now(), time.Time{})
	c := nodeConfig(t, config.ConsoleRead)
	c.AuditLog = filepath.Join(t.TempDir(), "audit")
	_, err := httpAccess{c, startReady(t, c).runningBroker}.authenticate(r, broker.Credentials{Token: token}, broker.ProtocolHTTP)
	require.ErrorIs(t, err, errPlainToken)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		text, _ := os.ReadFile(c.AuditLog)
		require.Contains(t, string(text), `"user":"","address":"`+r.RemoteAddr+`","door":"http","op":"login","name":"","outcome":"denied"`)
	}, time.Minute, 10*time.Millisecond)
}
