package server

import (
	"crypto/tls"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/server/secure"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// securedFor returns the security of a node whose certificate has a validity, with its directory and its log.
func securedFor(t *testing.T, validity time.Duration) (*security, secure.Folder, *strings.Builder) {
	dir, lines := secure.Folder(t.TempDir()), new(strings.Builder)
	require.NoError(t, dir.Init([]secure.Node{{Name: "n1", Hosts: []string{"localhost"}}}, validity))
	in := func(name string) string { return filepath.Join(dir.Node("n1"), name) }
	c := &config.Config{Node: "n1", TLSCert: in(certs.NodeCertFile), TLSKey: in(certs.NodeKeyFile), TLSCA: dir.CA()}
	s, err := loadSecurity(c, slog.New(slog.NewTextHandler(lines, nil)))
	require.NoError(t, err)
	t.Cleanup(s.refusals.Close)
	return s, dir, lines
}

func TestUsersCertificateIsAnnouncedUntilItIsRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, dir, lines := securedFor(t, 3000*day)
		connect := func() (net.Conn, error) {
			c, err := client.ReadCredentials(dir.User("shipping"))
			require.NoError(t, err)
			conf, err := certs.ClientConfig(c.CA, c.Cert, []byte(c.Key.Reveal()), "localhost")
			require.NoError(t, err)
			near, far := net.Pipe()
			go func() { _ = tls.Client(near, conf).Handshake(); near.Close() }()
			return s.tls.AcceptForeign(far, time.Now().Add(time.Minute))
		}
		problemAfter := func(d time.Duration) string {
			time.Sleep(d)
			s.reload(nil)
			problem, _ := s.expiries()
			return problem
		}
		require.NoError(t, dir.IssueUser("shipping", "", 0))
		_, err := connect()
		require.NoError(t, err)
		require.Empty(t, problemAfter(699*day))
		require.Equal(t, "a user's certificate is only valid until 2001-12-31T00:00:00Z", problemAfter(day))
		require.NotEmpty(t, problemAfter(time.Hour))
		require.Equal(t, 1, strings.Count(lines.String(), "users=[shipping]"))

		problemAfter(30 * day)
		require.Contains(t, lines.String(), "connections=1 users=[shipping]")
		_, err = connect()
		require.ErrorContains(t, err, "user shipping")

		connectBriefly := func() {
			c, err := connect()
			require.NoError(t, err)
			c.Close()
		}
		require.NoError(t, dir.IssueUser("shipping", "", 0))
		require.Empty(t, problemAfter(720*day))
		connectBriefly()
		require.NotEmpty(t, problemAfter(reloadEvery))
		require.NotEmpty(t, problemAfter(reloadEvery))
		require.Empty(t, problemAfter(certificateMemory))
		connectBriefly()
		require.NotEmpty(t, problemAfter(reloadEvery))
		require.NoError(t, dir.IssueUser("shipping", "", 0))
		connectBriefly()
		require.Empty(t, problemAfter(reloadEvery))
	})
}

func TestShortLivedCertificatesPageNobody(t *testing.T) {
	for _, c := range []struct {
		lifetime, left time.Duration
		warns, alerts  bool
	}{
		{2 * day, time.Minute, false, false},
		{31 * day, time.Minute, false, false},
		{90 * day, 29 * day, false, false},
		{90 * day, day, true, false},
		{365 * day, 29 * day, true, true},
	} {
		var w certificateWatch
		end := time.Now().Add(c.left)
		w.follow([]transport.UserCertificate{{User: "ann", NotBefore: end.Add(-c.lifetime), NotAfter: end}}, time.Now(), slog.New(slog.DiscardHandler))
		metrics := make(chan prometheus.Metric, 1)
		w.collect(metrics)
		require.Equal(t, [2]bool{c.warns, c.alerts}, [2]bool{w.problem() != "", len(metrics) > 0}, c)
	}
}

func TestNodeWithAnExpiredCertificateNamesTheRemedy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _, lines := securedFor(t, time.Hour)
		time.Sleep(2 * time.Hour)
		s.reload(nil)
		s.reload(nil)
		require.Equal(t, 1, strings.Count(lines.String(), "expired at 2000-01-01T01:00:00Z: renew it (ferry secure cert n1)"))
		_, err := loadSecurity(s.conf, s.log)
		require.ErrorContains(t, err, "renew it (ferry secure cert n1)")
	})
}
