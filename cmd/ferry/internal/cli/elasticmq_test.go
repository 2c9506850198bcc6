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
		require.Empty(t, r.read("/queues.yml", true).Definitions)
	}
}
