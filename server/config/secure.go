package config

import (
	"cmp"
	"fmt"
	"path/filepath"

	"github.com/ferrymq/ferrymq/transport/certs"
)

// Values of Config.TLS.
const (
	TLSAccept  = "accept"
	TLSRequire = "require"
)

// HTTPOff is the value of Config.HTTP for a node without an HTTP server.
const HTTPOff = "off"

// useSecureDir takes the node's name and the paths that were not given from --secure.
func (c *Config) useSecureDir() error {
	if c.Secure == "" {
		return nil
	}
	c.TLSCert = cmp.Or(c.TLSCert, filepath.Join(c.Secure, certs.NodeCertFile))
	c.TLSKey = cmp.Or(c.TLSKey, filepath.Join(c.Secure, certs.NodeKeyFile))
	c.TLSCA = cmp.Or(c.TLSCA, filepath.Join(c.Secure, certs.CAFile))
	if !c.WithoutClusterKey {
		c.ClusterKeyFile = cmp.Or(c.ClusterKeyFile, filepath.Join(c.Secure, certs.ClusterKeyFile))
		c.ClusterKeyAccept = cmp.Or(c.ClusterKeyAccept, filepath.Join(c.Secure, certs.AcceptedKeyFile))
	}
	if c.Node != "" {
		return nil
	}
	role, err := certs.ReadRole(c.TLSCert)
	if err != nil {
		return fmt.Errorf("--secure: want the directory of one node from ferry secure init, such as secure/n1: %w", err)
	}
	c.Node = role.Name
	return nil
}

// SQSKeyPath returns the file of the SQS key, or "". That of --secure need not exist, and may be added
// while the node runs.
func (c *Config) SQSKeyPath() string {
	if c.SQSKeyFile == "" && c.Secure != "" {
		return filepath.Join(c.Secure, certs.SQSKeyFile)
	}
	return c.SQSKeyFile
}

func (c *Config) validateSecurity(m *mistakes) {
	withTLS := c.TLSCert != "" || c.TLSKey != "" || c.TLSCA != ""
	for _, f := range []struct{ name, path string }{{"tls-cert", c.TLSCert}, {"tls-key", c.TLSKey}, {"tls-ca", c.TLSCA}} {
		if withTLS && f.path == "" {
			m.add(f.name, "required, because TLS needs all of --tls-cert, --tls-key and --tls-ca")
		}
	}
	if c.TLS != "" {
		m.oneOf("tls", c.TLS, TLSAccept, TLSRequire)
		if !withTLS {
			m.add("tls", "needs --secure, or --tls-cert, --tls-key and --tls-ca")
		}
	}
	if c.ClusterKeyAccept != "" && c.ClusterKeyFile == "" {
		m.add("cluster-key-accept", "needs --cluster-key-file")
	}
}

// OffLoopback reports whether other machines can reach the port of clients, of HTTP, of the API or of AMQP.
func (c *Config) OffLoopback() bool {
	for _, addr := range []string{c.Listen, c.HTTP, c.API, c.AMQP} {
		if host, err := splitAddr(addr); err == nil && !loopback(host) {
			return true
		}
	}
	return false
}

// RefusesRemotePasswords reports whether other machines can reach --amqp without TLS, and cannot
// log in there with a password.
func (c *Config) RefusesRemotePasswords() bool {
	host, err := splitAddr(c.AMQP)
	return err == nil && !loopback(host) && (c.TLSCert == "" || c.TLS == TLSAccept) && !c.PasswordsWithoutTLS
}

// AcceptsAnyNode reports whether other machines can connect as nodes with neither a cluster key nor
// a certificate.
func (c *Config) AcceptsAnyNode() bool {
	host, err := splitAddr(c.Listen)
	return err == nil && !loopback(host) && c.ClusterKeyFile == "" && (c.TLSCert == "" || c.TLS == TLSAccept)
}
