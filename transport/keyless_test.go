package transport

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
)

// certifiedConn is a connection whose other side has a certificate with the URIs.
type certifiedConn struct {
	net.Conn
	uris []*url.URL
}

func (c certifiedConn) ConnectionState() tls.ConnectionState {
	return tls.ConnectionState{PeerCertificates: []*x509.Certificate{{URIs: c.uris}}}
}

func TestLinkWithoutClusterKeyNeedsTheRoleOfANode(t *testing.T) {
	company, node := certifiedConn{}, certifiedConn{uris: []*url.URL{{Scheme: "ferry", Host: "node", Path: "/n1"}}}
	keyed, keyless := &TLS{}, &TLS{Keyless: true}
	for _, kind := range []Kind{KindPeer, KindRaft} {
		require.Nil(t, keyed.refusal(company, kind))
		require.Nil(t, keyless.refusal(node, kind))
		require.ErrorContains(t, keyless.refusal(company, kind), "--cluster-key-file")
	}
	require.Nil(t, keyless.refusal(company, KindClient))
}
