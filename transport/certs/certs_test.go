package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/companyca"
)

func TestServerIsTrustedByRoleOrHostName(t *testing.T) {
	ca := companyca.New(t)
	verify := func(root []byte, names string) error {
		config, err := ClientConfig(root, nil, nil, "mq.test")
		require.NoError(t, err)
		certPEM, _ := ca.Issue(strings.Fields(names)...)
		chain, err := Parse(certPEM)
		require.NoError(t, err)
		return config.VerifyConnection(tls.ConnectionState{PeerCertificates: chain})
	}
	for _, names := range []string{"mq.test", "ferry://node/n1", "spiffe://test/mq mq.test"} {
		require.NoError(t, verify(ca.Root, names), names)
		require.ErrorIs(t, verify(companyca.New(t).Root, names), ErrUntrusted, names)
	}
	for _, names := range []string{
		"other.test", "mq.test ferry://user/admin", "mq.test ferry://node/n1 ferry://user/admin", "https://node/n1",
		"ferry://node/", "ferry://node/n1/x", "ferry://node/n1?x", "ferry://x@node/n1", "ferry://node/n%31", "ferry://nodes/n1",
	} {
		require.ErrorIs(t, verify(ca.Root, names), ErrUntrusted, names)
	}
}

func TestReloadNamesTheMistakeAndKeepsTheOldCertificate(t *testing.T) {
	ca, err := NewAuthority()
	require.NoError(t, err)
	foreign := companyca.New(t).Root
	ca, err = LoadAuthority(slices.Concat(foreign, ca.CertPEM()), ca.KeyPEM())
	require.NoError(t, err)
	withCA := func(cert, key []byte, err error) [3][]byte {
		require.NoError(t, err)
		return [3][]byte{cert, key, ca.CertPEM()}
	}
	dir := t.TempDir()
	files := Files{filepath.Join(dir, NodeCertFile), filepath.Join(dir, NodeKeyFile), filepath.Join(dir, CAFile)}
	write := func(content [3][]byte) {
		for i, path := range []string{files.Cert, files.Key, files.CA} {
			require.NoError(t, os.WriteFile(path, content[i], 0o600))
		}
	}
	good := withCA(ca.IssueNode("n1", nil, time.Hour))
	for i := range good { // as an editor on Windows saves them
		good[i] = append([]byte("\uFEFF"), bytes.ReplaceAll(good[i], []byte("\n"), []byte("\r\n"))...)
	}
	good[2] = bytes.ReplaceAll(good[2], []byte("\n"), nil)                                            // CR alone
	good[1] = append([]byte("\xfe\xff\x00"), bytes.Join(bytes.Split(good[1][3:], nil), []byte{0})...) // UTF-16
	write(good)
	h, err := NewHolder(files, "n1")
	require.NoError(t, err)
	for want, content := range map[string][3][]byte{
		"node.key: the key does not fit":   {good[0], ca.KeyPEM(), good[2]},
		"node.key: the key has a password": {good[0], encode("ENCRYPTED PRIVATE KEY", nil), good[2]},
		"node.pem: no certificate":         {nil, good[1], good[2]},
		"ca.pem: a certificate is damaged": {good[0], good[1], good[2][:len(good[2])-50]},
		"unknown authority":                {good[0], good[1], foreign},
		"belongs to node n2":               withCA(ca.IssueNode("n2", nil, 0)),
		"belongs to user n1":               withCA(ca.IssueUser("n1", 0)),
		"has expired":                      withCA(ca.IssueNode("n1", nil, -time.Hour)),
	} {
		write(content)
		_, err := h.Reload()
		require.ErrorContains(t, err, want)
		require.WithinDuration(t, time.Now().Add(time.Hour), h.Expires(), 10*time.Minute)
	}
	write(withCA(ca.IssueNode("n1", nil, 2*authorityValidity)))
	for _, want := range []bool{true, false} {
		changed, err := h.Reload()
		require.NoError(t, err)
		require.Equal(t, want, changed)
	}
	require.Equal(t, ca.cert.NotAfter, h.Expires(), "the authority expires first")
}

func TestOpenConnectionsSurviveAWrongClockAndARenewalButNotTheEndOfAUser(t *testing.T) {
	var ca *Authority
	var h *Holder
	chainOf := func(certPEM, _ []byte, err error) []*x509.Certificate {
		require.NoError(t, err)
		chain, err := Parse(certPEM)
		require.NoError(t, err)
		return chain
	}
	synctest.Test(t, func(t *testing.T) {
		var err error
		ca, err = NewAuthority()
		require.NoError(t, err)
		h = new(Holder)
		h.current.Store(&loaded{roots: poolOf([]*x509.Certificate{ca.cert})})
		node, user := chainOf(ca.IssueNode("n2", nil, time.Hour)), chainOf(ca.IssueUser("u", time.Hour))
		require.NoError(t, h.Recheck(user))
		time.Sleep(2 * time.Hour)
		require.NoError(t, h.Recheck(node))
		require.ErrorIs(t, h.Recheck(user), ErrUntrusted)
	})
	var later []*x509.Certificate
	synctest.Test(t, func(*testing.T) {
		time.Sleep(year)
		later = chainOf(ca.IssueUser("u", 0))
	})
	synctest.Test(t, func(t *testing.T) { // each bubble begins at the same time: the clock is set back
		require.NoError(t, h.Recheck(later))
		h.current.Store(&loaded{roots: x509.NewCertPool()})
		require.ErrorIs(t, h.Recheck(later), ErrUntrusted)
	})
}
