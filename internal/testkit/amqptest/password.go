package amqptest

import (
	"crypto/sha256"
	"encoding/base64"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/access"
)

// Password returns a password as it is imported from RabbitMQ. The hash of access.NewPassword
// can take longer on a busy machine than a login may.
func Password(t testing.TB, login, user, password string) access.Password {
	t.Helper()
	const salt = "salt"
	sum := sha256.Sum256([]byte(salt + password))
	hash := base64.StdEncoding.EncodeToString(append([]byte(salt), sum[:]...))
	p, err := access.RabbitPassword(login, user, "rabbit_password_hashing_sha256", access.NewSecret(hash))
	require.NoError(t, err)
	return p
}
