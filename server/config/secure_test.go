package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/certs"
)

func TestSecureFolderSetsWhatWasNotGiven(t *testing.T) {
	ca, err := certs.NewAuthority()
	require.NoError(t, err)
	cert, _, err := ca.IssueNode("n7", nil, 0)
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, certs.NodeCertFile), cert, 0o600))
	c, err := load(t, []string{"--secure", dir, "--cluster-key-file", "old.key", "--http", "off"}, nil, "")
	require.NoError(t, err)
	require.Equal(t, []string{"n7", TLSRequire, filepath.Join(dir, "node.key"), "old.key"}, []string{c.Node, c.TLS, c.TLSKey, c.ClusterKeyFile})
	again, err := load(t, nil, nil, c.Print())
	require.NoError(t, err)
	require.Equal(t, c.Print(), again.Print())
}

func TestIncompleteSecuritySettingsAreNamed(t *testing.T) {
	for args, want := range map[string]string{
		"--secure nowhere":          "--secure: want the directory of one node",
		"--tls-cert a --tls-key b":  "--tls-ca: required",
		"--tls require":             "--tls: needs --secure",
		"--secure nowhere --tls on": `--tls: "on" is none of`,
		"--cluster-key-accept a":    "needs --cluster-key-file",
	} {
		_, err := load(t, strings.Fields(args), nil, "")
		require.ErrorContains(t, err, want)
	}
}
