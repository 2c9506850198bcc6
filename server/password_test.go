package server

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestPasswordFromAnotherMachineLogsInUntilItIsRemoved(t *testing.T) {
	c := nodeConfig(t, config.ConsoleRead)
	c.PasswordsWithoutTLS = true
	a := httpAccess{conf: c, broker: startReady(t, c).runningBroker}
	admin, err := a.connect(t.Context(), access.Principal{User: access.AdminUser}, broker.ProtocolHTTP, "test")
	require.NoError(t, err)
	defer admin.Close()
	const password = " a token: #é "
	stored, err := access.NewPassword("admin", "ann", access.NewSecret(password))
	require.NoError(t, err)
	entry, token := access.NewToken("ann", time.Now(), time.Time{})
	setPasswords := func(all ...access.Password) {
		_, err := admin.ChangeExtras(t.Context(), func(d *access.Document, x *access.Extras) error {
			d.Users, x.Passwords = []access.User{{Name: "ann", Admin: true, Tokens: []access.Token{entry}}}, all
			return nil
		})
		require.NoError(t, err)
	}
	setPasswords(stored)

	r := httptest.NewRequest(http.MethodPost, "http://mq.example.com/console/login", nil) // its address is not loopback
	r.PostForm = url.Values{"name": {"admin"}, "token": {password}}
	web, end := newConsole(a, nil, slog.New(slog.DiscardHandler))
	defer end()
	answer := httptest.NewRecorder()
	web.ServeHTTP(answer, r)
	cookie, err := http.ParseSetCookie(answer.Header().Get("Set-Cookie"))
	require.NoError(t, err, answer.Body)
	r.SetBasicAuth("admin", password)
	logins := []func() (access.Principal, error){
		func() (access.Principal, error) { return consoleUsers{a}.Identify(r, access.NewSecret(cookie.Value)) },
		func() (access.Principal, error) { return doorNode{a}.Login(r, string(broker.ProtocolManagement)) },
		func() (access.Principal, error) { return a.identify(r, broker.ProtocolHTTP) },
	}
	for _, login := range logins {
		p, err := login()
		require.NoError(t, err)
		require.Equal(t, stored.Principal(), p)
	}

	ofToken, err := a.Rules().SignLogin(token, time.Now(), time.Now().Add(time.Hour))
	require.NoError(t, err)
	_, err = consoleUsers{a}.Identify(r, ofToken)
	require.ErrorIs(t, err, errPlainToken)

	stored.Scope = access.ScopeAMQP // as for a user who loses its tags
	for _, left := range [][]access.Password{{stored}, nil} {
		setPasswords(left...)
		for _, login := range logins {
			_, err := login()
			require.Error(t, err)
		}
	}
}

func TestTokensAndSignaturesWithoutTLSNeedTheirOwnFlag(t *testing.T) {
	for _, allowed := range []bool{true, false} {
		c := nodeConfig(t, config.ConsoleRead)
		c.TokensWithoutTLS, c.PasswordsWithoutTLS = allowed, !allowed
		c.SQSKeyFile = filepath.Join(t.TempDir(), "key")
		require.NoError(t, os.WriteFile(c.SQSKeyFile, bytes.Repeat([]byte("k"), keyBytesMin), 0o600))
		a := httpAccess{conf: c, broker: startReady(t, c).runningBroker}
		admin, err := a.connect(t.Context(), access.Principal{User: access.AdminUser}, broker.ProtocolHTTP, "test")
		require.NoError(t, err)
		entry, token := access.NewToken("ann", time.Now(), time.Time{})
		_, err = admin.ChangeExtras(t.Context(), func(d *access.Document, _ *access.Extras) error {
			d.Users = []access.User{{Name: "ann", Admin: true, Tokens: []access.Token{entry}}}
			return nil
		})
		require.NoError(t, err)
		require.NoError(t, admin.Close())
		cookie, err := a.Rules().SignLogin(token, time.Now(), time.Now().Add(time.Hour))
		require.NoError(t, err)

		bearer, basic := httptest.NewRequest(http.MethodGet, "/", nil), httptest.NewRequest(http.MethodGet, "/", nil) // not from loopback
		bearer.Header.Set("Authorization", "Bearer "+token.Reveal())
		bearer.Header.Set("X-Forwarded-Proto", "https") // any client can send it
		basic.SetBasicAuth("ann", token.Reveal())
		for name, login := range map[string]func() (access.Principal, error){
			"HTTP API":   func() (access.Principal, error) { return doorNode{a}.Login(bearer, string(broker.ProtocolHTTP)) },
			"management": func() (access.Principal, error) { return doorNode{a}.Login(basic, string(broker.ProtocolManagement)) },
			"metrics":    func() (access.Principal, error) { return a.identify(bearer, broker.ProtocolHTTP) },
			"console":    func() (access.Principal, error) { return consoleUsers{a}.Identify(bearer, cookie) },
			"SQS": func() (access.Principal, error) {
				return doorNode{a}.LoginWithKey(bearer, "sqs", "ann."+entry.ID, func(string) bool { return true })
			},
		} {
			if p, err := login(); allowed {
				require.NoError(t, err, name)
				require.Equal(t, "ann", p.User, name)
			} else {
				require.ErrorContains(t, err, "--tokens-without-tls", name)
			}
		}
	}
}

// remoteConn is a connection from another machine.
type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

func TestCommandsAndMetricsTakeAPlainPasswordOnlyWithTheFlag(t *testing.T) {
	password := access.NewSecret("a: #b")
	path := filepath.Join(t.TempDir(), "cred")
	require.NoError(t, client.Credentials{Login: "ann", Password: password}.Write(path))
	for _, allowed := range []bool{true, false} {
		c := nodeConfig(t, config.ConsoleOff)
		c.PasswordsWithoutTLS, c.Founding.Login, c.Founding.Password = allowed, "ann", password
		a := httpAccess{conf: c, broker: startReady(t, c).runningBroker}
		b, err := a.broker()
		require.NoError(t, err)
		conn, ofCommand := client.Dial(t.Context(), "ferry://node", client.WithCredentials(path), client.WithFollowLeader(false),
			client.WithDialer(func(context.Context, string) (net.Conn, error) {
				ours, theirs := transport.Pipe()
				go func() {
					if preface, err := transport.ReadPreface(theirs); err == nil {
						b.Serve(remoteConn{theirs}, preface)
					}
				}()
				return ours, nil
			}))
		r := httptest.NewRequest(http.MethodGet, "/metrics", nil)
		r.SetBasicAuth("ann", password.Reveal())
		p, ofMetrics := a.identify(r, broker.ProtocolHTTP)
		if !allowed {
			require.ErrorContains(t, ofCommand, "--passwords-without-tls")
			require.ErrorContains(t, ofMetrics, "--passwords-without-tls")
			continue
		}
		require.NoError(t, ofCommand)
		require.NoError(t, ofMetrics)
		require.Equal(t, []string{"ann", "ann"}, []string{conn.User(), p.User})
		require.NoError(t, conn.Close())
	}
}

func TestImportedUsersLogInAndLookOnlyWhereRabbitMQLetThem(t *testing.T) {
	c := nodeConfig(t, config.ConsoleRead)
	c.Definitions, c.Dev.Credentials = filepath.Join(t.TempDir(), "file"), filepath.Join(t.TempDir(), "cred")
	const hash = `"password_hash":"c2FsdL7ekDhtRQzqi3e4IviIcGXk5avxMsL53M/Mf71Mul41"` // of "secret"
	require.NoError(t, os.WriteFile(c.Definitions, []byte(`{"vhosts":[{"name":"/"},{"name":"shop"}],"users":[
		{"name":"app",`+hash+`}, {"name":"ferry-dev","tags":"impersonator",`+hash+`}, {"name":"keda","tags":["monitoring"],`+hash+`},
		{"name":"ann","tags":"management",`+hash+`}, {"name":"boss","tags":"administrator",`+hash+`}],"permissions":[
		{"user":"app","vhost":"shop","read":".*"}, {"user":"keda","vhost":"shop","read":"^$"}, {"user":"ann","vhost":"shop","read":".*"}]}`), 0o600))
	b, err := startReady(t, c).runningBroker()
	require.NoError(t, err)
	doors := []broker.Protocol{broker.ProtocolAMQP, broker.ProtocolManagement, broker.ProtocolHTTP, broker.ProtocolConsole, broker.ProtocolTCP}
	for login, want := range map[string]struct {
		doors int
		look  []string
	}{
		"app": {1, nil}, "ferry-dev": {1, nil}, "keda": {3, []string{"vhost.shop.>"}},
		"ann": {5, []string{"vhost.shop.>"}}, "boss": {5, []string{"/>", "vhost.shop.>"}},
	} {
		t.Run(login, func(t *testing.T) {
			u := b.Rules().User(b.Rules().Password(login).User)
			require.False(t, u.Admin)
			require.ElementsMatch(t, want.look, u.Look)
			named := &broker.NamedSecret{Name: login, Secret: access.NewSecret("secret"), Confidential: true}
			for i, door := range doors {
				if _, err := b.Authenticate(broker.Credentials{Named: named}, door, "test"); i < want.doors {
					require.NoError(t, err, door)
				} else {
					require.ErrorContains(t, err, "--login", door)
				}
			}
		})
	}
}
