package cli

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A command that cannot connect or log in names the variables that may be the cause, and no others.
func TestFailureToConnectNamesItsVariables(t *testing.T) {
	t.Parallel()
	_, addr, err := ports.Free()
	require.NoError(t, err)
	nobody, open, closed, leaderless := "ferry://"+addr, newFakeNode(t), newFakeNode(t), newFakeNode(t)
	leaderless.change(func() { leaderless.refuses = api.CodeNoLeader })
	closed.change(func() { closed.refuses = api.CodeDenied })
	busy := newFakeNode(t) // like a node that lacks the keys of an issuer
	busy.change(func() { busy.refuses = api.CodeBusy })

	dir := t.TempDir()
	missing, forTLS := filepath.Join(dir, "missing"), filepath.Join(dir, "secure", "admin.cred")
	made := ferry(t, nil, "", "secure", "init", "n1="+addr, "--dir", filepath.Dir(forTLS))
	require.Equal(t, ExitOK, made.code, made.err)
	_, token := access.NewToken("ann", time.Now(), time.Time{})
	withToken := filepath.Join(dir, "ann.cred")
	require.NoError(t, client.Credentials{URL: closed.url, Token: token}.Write(withToken))

	const credentials, url = credentialsVariable, urlVariable
	type env = map[string]string
	for name, c := range map[string]struct {
		env   env
		flags []string
		code  int
		named []string
	}{
		"missing file":           {env{credentials: missing, url: open.url}, nil, ExitUsage, []string{credentials}},
		"token in place of file": {env{credentials: token.Reveal(), url: open.url}, nil, ExitUsage, []string{credentials}},
		"file for TLS":           {env{credentials: forTLS}, []string{"--url", open.url}, ExitUsage, []string{credentials}},
		"file for TLS, and URL":  {env{credentials: forTLS, url: open.url}, nil, ExitUsage, []string{credentials, url}},
		"address of the file":    {env{credentials: forTLS}, nil, ExitUnavailable, []string{credentials}},
		"refused token":          {env{credentials: withToken}, nil, ExitRefused, []string{credentials}},
		"refused login":          {env{url: closed.url}, nil, ExitRefused, nil},
		"busy node":              {env{url: busy.url}, nil, ExitUnavailable, nil},
		"invalid URL":            {env{url: "localhost"}, nil, ExitUsage, []string{url}},
		"node without a leader":  {env{url: leaderless.url + "," + addr}, nil, ExitUnavailable, nil},
		"no node":                {env{url: nobody}, nil, ExitUnavailable, []string{url}},
		"no node, good file":     {env{credentials: withToken, url: nobody}, nil, ExitUnavailable, []string{url}},
		"flags": {env{credentials: missing, url: open.url}, []string{"--credentials", withToken, "--url", closed.url},
			ExitRefused, nil},
	} {
		for _, command := range []string{"queue list", "user add bob", "bench", "design --rate 100 --handler 1ms --try 1s"} {
			t.Run(name+"/"+command, func(t *testing.T) {
				t.Parallel()
				timeout := patience
				if strings.HasPrefix(c.env[url], leaderless.url) || c.env[url] == busy.url {
					if testing.Short() {
						t.Skip("depends on real time")
					}
					timeout = "1s" // the node must get to answer, also on a busy machine
				} else if c.code == ExitUnavailable {
					timeout = "50ms"
				}
				r := ferry(t, c.env, "", append(strings.Fields(command+" --timeout "+timeout), c.flags...)...)
				require.Equal(t, c.code, r.code, r.err)
				var named []string
				for _, variable := range []string{credentials, url} {
					if strings.Contains(r.err, "`unset "+variable+"`") {
						named = append(named, variable)
					}
				}
				require.Equal(t, c.named, named, r.err)
				require.Equal(t, 1, strings.Count(r.err, "\n"), "one line: %s", r.err)
				require.NotContains(t, r.err, token.Reveal())
				require.NotContains(t, r.err, "--url", "no such flag was wrong")
			})
		}
	}
}

func TestFailureAfterTheLoginNamesNoVariable(t *testing.T) {
	require.NotContains(t, newFakeNode(t).run(ExitNotFound, "", "queue", "show", "q").err, "FERRY_")
}

func TestRefusedLoginOfARunningCommandNamesItsVariable(t *testing.T) {
	var out strings.Builder
	a := &app{Streams: Streams{Err: &out}}
	a.flags.credentials, a.flags.credentialsFrom = "ann.cred", fromVariable
	a.loginWarning()(client.Reconnecting, client.ErrDenied)
	require.Contains(t, out.String(), credentialsVariable)
}

func TestOtherVariablesAreNamed(t *testing.T) {
	_, nobody, err := ports.Free()
	require.NoError(t, err)
	r := ferry(t, map[string]string{"FERRY_HTTP": nobody}, "", "health")
	require.Equal(t, ExitFailed, r.code)
	require.Contains(t, r.err, "`unset FERRY_HTTP`")
	require.NotContains(t, ferry(t, map[string]string{"FERRY_HTTP": "x"}, "", "health", "--http", nobody).err, "FERRY_HTTP")
	require.Contains(t, ferry(t, map[string]string{"FERRY_HTTP": "x"}, "", "health").err, `FERRY_HTTP: "x" is no host:port`)
	require.Contains(t, ferry(t, map[string]string{"FERRY_TIMEOUT": "soon"}, "", "queue", "list").err, `FERRY_TIMEOUT: "soon"`)
}

func TestHealthChecksOfAContainerAdviseToSetTheAddress(t *testing.T) {
	_, nobody, err := ports.Free()
	require.NoError(t, err)
	for _, check := range []string{"health", "rabbitmq-diagnostics ping"} {
		r := ferry(t, imageEnv(t, httpVariable, nobody), "", strings.Fields(check)...)
		require.NotEqual(t, ExitOK, r.code, check)
		require.Contains(t, r.err, "set FERRY_HTTP to", check)
		require.NotContains(t, r.err, "unset", check)
	}
}
