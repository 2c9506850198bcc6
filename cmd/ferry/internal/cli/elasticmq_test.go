package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestContainerAcceptsElasticMQsNodeAddress(t *testing.T) {
	// A wrong setting ends the node before it listens.
	env := imageEnv(t, "FERRY_LOG_LEVEL", "wrong")
	got := ferry(t, env, "", "-Dnode-address.host=*", "-Dconfig.file=/opt/elasticmq.conf", "-Dnode-address.port=4566")
	require.Contains(t, got.err, "-Dnode-address.port has no effect")
	require.Contains(t, got.err, "--log-level")
	require.Contains(t, ferry(t, env, "", "-Dnode-address.host=*", "-Drest-sqs.bind-port=4566").err, "-Drest-sqs.bind-port is not read")
}
