package cli

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestElasticMQsFileCountsWithoutOtherDefinitions(t *testing.T) {
	for _, elasticConf := range []string{"/opt/elasticmq.conf", "/etc/elasticmq/elasticmq.conf"} {
		r := foundingReader{env: func(string) string { return "" }, root: t.TempDir()}
		require.Empty(t, r.read("", true).Definitions)
		require.NoError(t, os.MkdirAll(filepath.Join(r.root, filepath.Dir(elasticConf)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(r.root, elasticConf), nil, 0o600))
		require.Equal(t, elasticConf, r.read("", true).Definitions)
		require.True(t, r.read("", true).QueuesAtAnyStart)
		require.Empty(t, r.read("/queues.yml", true).Definitions)
	}
}

func TestContainerAcceptsElasticMQsNodeAddress(t *testing.T) {
	// A wrong setting ends the node before it listens.
	env := imageEnv(t, "FERRY_LOG_LEVEL", "wrong")
	got := ferry(t, env, "", "-Dnode-address.host=*", "-Dconfig.file=/opt/elasticmq.conf", "-Dnode-address.port=4566")
	require.Contains(t, got.err, "-Dnode-address.port has no effect")
	require.Contains(t, got.err, "--log-level")
	require.Contains(t, ferry(t, env, "", "-Dnode-address.host=*", "-Drest-sqs.bind-port=4566").err, "-Drest-sqs.bind-port is not read")
}
