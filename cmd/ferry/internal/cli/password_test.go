package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/permission"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestUserPasswordIsSetKeptAndRemoved(t *testing.T) {
	n := doortest.Start(t)
	run := func(line, in string) string {
		r := ferry(t, nil, in, append(strings.Fields(line), "--url", n.NativeURL)...)
		require.NotRegexp(t, "hunter|pbkdf2", r.out+r.err)
		return r.out + r.err
	}
	stored := func() *access.Password {
		a, err := n.Conn.Access(t.Context())
		require.NoError(t, err)
		return a.Extras.Password("admin")
	}
	for _, step := range [][3]string{
		{"user add ops --no-token --publish />", "", "added"},
		{"user add other --no-token", "", "added"},
		{"user password ops", "\n", "1 to 1024 bytes"},
		{"user password ops", "hunter\n2\n", "one line"},
		{"user password ops", "gr\xfc\xdfe", "UTF-8"},
		{"user password nobody --remove", "", "user nobody"},
		{"user password ops --login admin", "hunter1", "login admin set"},
		{"user password ops", "\ufeffhunter2 \r\n", "login admin set"},
		{"user password other --login admin --remove", "", "belongs to user ops"},
		{"user list", "", "LOGINS"},
		{"user list -o json", "", `"logins"`},
		{"access show --tokens", "", `"/>"`},
		{"access apply -f -", `{"users":[{"name":"anonymous","admin":true},{"name":"ops"}]}`, "user ops changed"},
	} {
		require.Contains(t, run(step[0], step[1]), step[2], step[0])
	}
	require.NotContains(t, run("access show", ""), "/>")
	require.NotContains(t, run("export", ""), "ops")
	require.True(t, stored().Matches(access.NewSecret("hunter2 ")))
	require.Contains(t, run("user password ops --remove", ""), "login admin removed")
	require.Nil(t, stored())
}

func TestANewPasswordKeepsTheScopeOfItsLogin(t *testing.T) {
	x := access.Extras{Passwords: []access.Password{{Login: "app", User: "app", Hash: "old", Scope: access.ScopeAMQP}}}
	for login, want := range map[string]access.Scope{"app": access.ScopeAMQP, "second": access.ScopeAll} {
		require.NoError(t, changePassword(&x, &access.Password{Login: login, User: "app", Hash: "new"}))
		require.Equal(t, &access.Password{Login: login, User: "app", Hash: "new", Scope: want}, x.Password(login))
	}
}

func TestTheLastAdministratorStaysIfItHasOnlyAPassword(t *testing.T) {
	n, path := doortest.Start(t), filepath.Join(t.TempDir(), "cred")
	require.NoError(t, client.Credentials{Login: "ops", Password: access.NewSecret("secret")}.Write(path))
	run := func(line string, more ...string) string {
		r := ferry(t, nil, "secret", append(strings.Fields(line), append(more, "--url", n.NativeURL)...)...)
		return r.out + r.err
	}
	require.Contains(t, run("user add ops --no-token --admin"), "added")
	require.Contains(t, run("user password ops"), "login ops set")
	require.Contains(t, run("user remove anonymous --force --credentials", path), "removed")
	require.Contains(t, run("user revoke ops --admin --credentials", path), "only a certificate")
	require.Contains(t, run("user password ops --remove --credentials", path), "only a certificate")
	require.Contains(t, run("user remove ops --credentials", path), "only a certificate")
}

func TestAPermissionDoesNotGiveBackARevokedAdmin(t *testing.T) {
	u := &access.User{Name: "ops", Admin: true, RabbitMQ: &access.Account{Tags: []string{"administrator", "own"}}}
	require.NoError(t, revoke(u, &access.User{Admin: true}))
	a := permission.Account{User: u, Vhosts: []string{"/"}}
	_, err := a.SetPermission("/", &access.Permission{Vhost: "/", Configure: ".*", Write: ".*", Read: ".*"})
	require.NoError(t, err)
	require.False(t, u.Admin)
	require.Equal(t, []string{"own"}, a.Tags())
}
