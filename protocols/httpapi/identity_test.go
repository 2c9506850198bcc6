package httpapi_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestWhoamiNamesTheTokenAndItsRights(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	token := node.AddUser(&access.User{Name: "ann", Publish: []string{"orders.>"}, PublishRate: 50})
	a := caller{T: t, node: node}.with("Authorization", "Bearer "+token).want(200, "GET whoami")
	a.has("user", "ann", "login", "token", "token_id", strings.Split(token, ".")[1], "without_users", false,
		"rights.admin", false, "rights.publish.0", "orders.>", "rights.consume.0", nil, "rights.publish_rate", 50)

	admin, err := node.Conn.Identity(t.Context())
	require.NoError(t, err)
	require.Equal(t, client.Identity{User: "admin", Login: client.LoginCertificate, Node: a.str("node"),
		Rights: &access.User{Name: "admin", Admin: true}}, admin)
}
