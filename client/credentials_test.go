package client

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

func sampleCredentials(t testing.TB) (ca *certs.Authority, withToken, withCert Credentials) {
	ca, err := certs.NewAuthority()
	require.NoError(t, err)
	cert, key, err := ca.IssueUser("admin", 0)
	require.NoError(t, err)
	_, token := access.NewToken("billing", time.Now(), time.Time{})
	return ca, Credentials{URL: "ferrys://a,b", Token: token, CA: ca.CertPEM()},
		Credentials{Cert: cert, Key: access.NewSecret(string(key)), CA: ca.CertPEM()}
}

func fileWith(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "x.cred")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func directoryWith(t *testing.T, username, password string) string {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, usernameFile), []byte(username), 0o644))
	require.NoError(t, os.WriteFile(filepath.Join(dir, passwordFile), []byte(password), 0o640))
	return dir
}

func TestMountedSecretIsALogin(t *testing.T) {
	_, _, withCert := sampleCredentials(t)
	dir := directoryWith(t, "ann\n", " a: #b\r\n")
	require.NoError(t, os.Chmod(dir, 0o777)) // as Kubernetes mounts it
	o := options{credentials: dir}
	got, err := o.readCredentials()
	require.NoError(t, err)
	require.Equal(t, []string{"ann", " a: #b"}, []string{got.Login, got.Password.Reveal()})
	_, _, err = o.resolve("ferry://a")
	require.NoError(t, err)

	require.NoError(t, os.WriteFile(filepath.Join(dir, caFile), withCert.CA, 0o644))
	got, err = o.readCredentials()
	require.NoError(t, err)
	require.Equal(t, withCert.CA, got.CA)
	_, _, err = o.resolve("ferrys://a")
	require.NoError(t, err)

	require.NoError(t, os.Chmod(filepath.Join(dir, passwordFile), 0o644))
	_, _, err = o.resolve("ferrys://a")
	require.ErrorContains(t, err, "password has mode 0644")
}

// sampleJWT has the header {"alg":"ES256"} and the claims {"sub":"worker"}.
const sampleJWT = "eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJ3b3JrZXIifQ.c2lnbmF0dXJl"

func TestTokenFileIsALogin(t *testing.T) {
	_, _, withCert := sampleCredentials(t)
	dir := t.TempDir()
	write := func(name, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o640))
	}
	read := func(path string) Credentials {
		c, err := ReadCredentials(path)
		require.NoError(t, err)
		return c
	}
	for _, text := range []string{sampleJWT, sampleJWT + "\n", "\uFEFF" + sampleJWT + " \r\n"} {
		write(tokenFile, text)
		for _, path := range []string{dir, fileWith(t, text), fileWith(t, string(read(dir).Encode()))} {
			require.Equal(t, sampleJWT, read(path).Token.Reveal())
		}
	}
	o := options{credentials: dir}
	_, _, err := o.resolve("ferry://a")
	require.ErrorContains(t, err, "only with TLS")
	_, _, err = o.resolve("ferrys://a")
	require.NoError(t, err)

	write(caFile, string(withCert.CA))
	require.Equal(t, withCert.CA, read(dir).CA)
	write(namespaceFile, "shop")
	require.Empty(t, read(dir).CA, "it is the CA of Kubernetes")

	write(usernameFile, "ann")
	write(passwordFile, "secret")
	require.Equal(t, Credentials{Login: "ann", Password: access.NewSecret("secret"), CA: withCert.CA}, read(dir))
}

func TestCredentialsSurviveEditors(t *testing.T) {
	_, withToken, withCert := sampleCredentials(t)
	for _, want := range []Credentials{withToken, withCert, {CA: withCert.CA}} {
		text := string(want.Encode())
		for _, edited := range []string{text, "\uFEFF" + text, strings.ReplaceAll(text, "\n", "\r\n  "), strings.ReplaceAll(text, "\n", "\r"), strings.TrimSpace(text)} {
			got, err := ReadCredentials(fileWith(t, edited))
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	}
}

func TestMistakesInCredentialsAreNamedWithoutSecrets(t *testing.T) {
	_, withToken, withCert := sampleCredentials(t)
	token, key, cert := withToken.Token.Reveal(), withCert.Key.Reveal(), string(withCert.Cert)
	for _, c := range []struct{ path, want string }{
		{os.DevNull, "not a regular file"},
		{t.TempDir(), "a directory with the files username and password"},
		{directoryWith(t, "ann", "\n"), "password is empty"},
		{directoryWith(t, "ann", token+"\n"+token), "one line"},
		{filepath.Join(t.TempDir(), "missing"), "missing"},
		{token, "expected the path"},
		{sampleJWT, "expected the path"},
		{key, "expected the path"},
		{fileWith(t, ""), "empty"},
		{fileWith(t, "u\x00r\x00"), "UTF-16"},
		{fileWith(t, "# gr\xfc\xdfe\nlogin: ann\npassword: gr\xfc\xdfe"), "line 3: password is not UTF-8"},
		{directoryWith(t, "ann", "gr\xfc\xdfe"), "password is not UTF-8"},
		{fileWith(t, "\n"+token), "line 2: expected"},
		{fileWith(t, "token: "+token[:len(token)-1]), "malformed"},
		{fileWith(t, strings.Repeat("token: "+token+"\n", 2)), "token is given twice"},
		{fileWith(t, "url: ferrys://"+token+"@a"), "url: only hosts"},
		{fileWith(t, cert+key[:150]), "cut off"},
		{fileWith(t, cert[:100]+"\n"+cert), "damaged"},
		{fileWith(t, key+cert), "must follow"},
		{fileWith(t, string(withCert.CA)+key), "does not fit"},
		{fileWith(t, cert+key+"token: "+token), "remove one"},
	} {
		_, err := ReadCredentials(c.path)
		require.ErrorIs(t, err, ErrCredentials, c.want)
		require.ErrorContains(t, err, c.want)
		require.NotContains(t, err.Error(), token[20:40])
		require.NotContains(t, err.Error(), key[100:120])
	}
}

func FuzzCredentials(f *testing.F) {
	_, withToken, withCert := sampleCredentials(f)
	f.Add(string(withToken.Encode()))
	f.Add(string(withCert.Encode()))
	f.Fuzz(func(t *testing.T, text string) {
		if c, err := parseCredentials(text); err == nil && c.validate() == nil {
			again, err := parseCredentials(string(c.Encode()))
			require.NoError(t, err)
			require.Equal(t, c.Encode(), again.Encode())
		}
	})
}

func TestUnsafeUseOfCredentialsDialsNothing(t *testing.T) {
	_, withToken, withCert := sampleCredentials(t)
	public := fileWith(t, string(withToken.Encode()))
	require.NoError(t, os.Chmod(public, 0o644))
	for _, c := range []struct{ url, path, want string }{
		{"", public, "chmod 600"},
		{"ferry://localhost,a", fileWith(t, "token: "+withToken.Token.Reveal()), "a:7700 only with TLS"},
		{"ferry://localhost", fileWith(t, string(withCert.Encode())), "connect with ferrys://"},
		{"", fileWith(t, string(withCert.CA)), "has no url"},
		{"ferrys://me:pass@word@a", "", `"ferrys://[secret]@a"`},
		{"ferrys://a?token=x", "", `"ferrys://a?[secret]"`},
	} {
		_, err := Dial(t.Context(), c.url, WithCredentials(c.path), WithDialer(func(context.Context, string) (net.Conn, error) {
			t.Error("dialled")
			return nil, errors.ErrUnsupported
		}))
		require.ErrorIs(t, err, ErrInvalid)
		require.ErrorContains(t, err, c.want)
	}
}

func TestTokenDoesNotFollowALeaderOffLoopbackWithoutTLS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, withToken, _ := sampleCredentials(t)
		c := newFakeCluster(t, "remote", "localhost")
		conn := c.connect(WithCredentials(fileWith(t, "token: "+withToken.Token.Reveal())))
		defer conn.Close()
		time.Sleep(time.Minute)
		c.mu.Lock()
		defer c.mu.Unlock()
		require.Zero(t, c.nodes["remote:7700"].dials)
	})
}

// acceptTLS serves a fake node on loopback and returns its URL.
func acceptTLS(t *testing.T, n *fakeNode, ca *certs.Authority) string {
	cert, key, err := ca.IssueNode(n.name, nil, 0)
	require.NoError(t, err)
	holder, err := certs.NewHolder(certs.Files{Cert: fileWith(t, string(cert)), Key: fileWith(t, string(key)), CA: fileWith(t, string(ca.CertPEM()))}, n.name)
	require.NoError(t, err)
	_, addr, err := ports.Free()
	require.NoError(t, err)
	l, err := tls.Listen("tcp", addr, holder.ServerConfig())
	require.NoError(t, err)
	ended := make(chan struct{})
	t.Cleanup(func() {
		l.Close()
		<-ended
	})
	go func() {
		defer close(ended)
		for nc, err := l.Accept(); err == nil; nc, err = l.Accept() {
			n.serve(nc)
		}
	}()
	return tlsScheme + addr
}

func TestTokenGoesOnlyToATrustedNode(t *testing.T) {
	ca, own, _ := sampleCredentials(t)
	_, foreign, _ := sampleCredentials(t)
	c := newFakeCluster(t, "a")
	var seen atomic.Value
	c.hook = func(_ *fakeConn, f transport.Frame) bool {
		var hello transport.Hello
		if f.Op == transport.OpHello && hello.Decode(f.Payload) == nil {
			seen.Store(string(hello.AuthData))
		}
		return false
	}
	url := acceptTLS(t, c.nodes["a:7700"], ca)
	_, err := Dial(t.Context(), url, WithFollowLeader(false), WithCredentials(fileWith(t, string(foreign.Encode()))))
	require.ErrorIs(t, err, ErrHandshake)
	require.NotErrorIs(t, err, ErrTimeout)
	require.Nil(t, seen.Load())

	conn, err := Dial(t.Context(), url, WithFollowLeader(false), WithCredentials(fileWith(t, string(own.Encode()))))
	require.NoError(t, err)
	defer conn.Close()
	require.Equal(t, own.Token.Reveal(), seen.Load())
}

func TestChangeAccessSurvivesARivalAndALostAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "a")
		var stored atomic.Pointer[transport.AccessDocument]
		stored.Store(&transport.AccessDocument{Revision: 1, Document: access.Document{}.Encode()})
		c.hook = func(fc *fakeConn, f transport.Frame) bool {
			var control transport.Control
			var d transport.AccessDocument
			switch {
			case f.Op == transport.OpQuery:
				fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: stored.Load().AppendTo(nil)})
			case f.Op != transport.OpControl || control.Decode(f.Payload) != nil || d.Decode(control.Body) != nil:
				return false
			case d.Revision != stored.Load().Revision:
				fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeConflict, "another revision"))
			default:
				d.Revision++
				stored.Store(&d)
				fc.t.Close()
			}
			return true
		}
		conn := c.connect()
		defer conn.Close()
		got, err := conn.ChangeAccess(t.Context(), func(d *access.Document) error {
			if len(d.Users) == 0 {
				stored.Store(&transport.AccessDocument{Revision: 2, Document: []byte(`{"users":[{"name":"rival"}]}`)})
			}
			d.Users = append(d.Users, access.User{Name: "mine"})
			return nil
		})
		require.NoError(t, err)
		require.EqualValues(t, 3, got.Revision)
		require.JSONEq(t, `{"users":[{"name":"mine"},{"name":"rival"}]}`, string(stored.Load().Document))
	})
}

func TestAPasswordThatAFileCannotKeepIsRefused(t *testing.T) {
	secret := access.NewSecret
	for want, c := range map[string]Credentials{
		"together":   {Login: "ann"},
		"one line":   {Login: "ann", Password: secret("a\nurl: ferry://b")},
		"spaces":     {Login: "ann", Password: secret("a ")},
		"remove one": {Login: "ann", Password: secret("a"), Token: secret("b")},
	} {
		require.ErrorContains(t, c.Write(filepath.Join(t.TempDir(), "cred")), want)
	}
}
