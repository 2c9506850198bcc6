package config_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/server/config"
)

func TestOnlyAReachableNodeWithPlainConnectionsRefusesRemotePasswords(t *testing.T) {
	require.True(t, (&config.Config{AMQP: "0.0.0.0:5672"}).RefusesRemotePasswords())
	require.True(t, (&config.Config{AMQP: ":5672", TLSCert: "node.pem", TLS: config.TLSAccept}).RefusesRemotePasswords())
	for _, c := range []config.Config{
		{}, {AMQP: "127.0.0.1:5672"}, {AMQP: "0.0.0.0:5672", TLSCert: "node.pem"}, {AMQP: "0.0.0.0:5672", PasswordsWithoutTLS: true},
	} {
		require.False(t, c.RefusesRemotePasswords())
	}
}
