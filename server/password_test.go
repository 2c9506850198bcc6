package server

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/internal/config"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestPasswordFromAnotherMachineLogsInUntilItIsRemoved(t *testing.T) {
	c := nodeConfig(t, config.ConsoleRead)
	c.PasswordsWithoutTLS = true
	a := httpAccess{conf: c, broker: startReady(t, c).runningBroker}
	admin, err := a.connect(t.Context(), access.Principal{User: access.AdminUser}, broker.DoorHTTP, "test")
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

	r := httptest.NewRequest(http.MethodPost, "http://localhost/console/login", nil) // its address is not loopback
	r.PostForm = url.Values{"name": {"admin"}, "token": {password}}
	web, end := newConsole(a, slog.New(slog.DiscardHandler))
	defer end()
	answer := httptest.NewRecorder()
	web.ServeHTTP(answer, r)
	cookie, err := http.ParseSetCookie(answer.Header().Get("Set-Cookie"))
	require.NoError(t, err, answer.Body)
	r.SetBasicAuth("admin", password)
	logins := []func() (access.Principal, error){
		func() (access.Principal, error) { return consoleUsers{a}.Identify(r, access.NewSecret(cookie.Value)) },
		func() (access.Principal, error) { return doorNode{a}.Login(r, string(broker.DoorManagement)) },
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

	setPasswords()
	for _, login := range logins {
		_, err := login()
		require.Error(t, err)
	}
}
