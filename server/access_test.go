package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/server/config"
)

func TestNodeWithUsersIsOpenWhileItAcceptsPlainLinksWithoutAKey(t *testing.T) {
	const all = "0.0.0.0:7700"
	for _, c := range []config.Config{{Listen: all}, {Listen: all, TLSCert: "cert", TLS: config.TLSAccept}} {
		_, remedy := openWarning(&c, false)
		require.Contains(t, remedy, "--cluster-key-file")
	}
	for _, c := range []config.Config{
		{Listen: "127.0.0.1:7700", HTTP: all}, {Listen: all, TLSCert: "cert"}, {Listen: all, ClusterKeyFile: "key"}, {Listen: all, WithoutAuth: true},
	} {
		problem, _ := openWarning(&c, false)
		require.Empty(t, problem)
	}
}
