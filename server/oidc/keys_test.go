package oidc

import (
	"context"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/oidctest"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
)

const issuerURL = "https://id.example"

// inMemory answers requests without a network, so that the clock can be fake.
type inMemory struct{ http.Handler }

func (h inMemory) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

func settingsOf(url string) Settings {
	return Settings{Issuer: url, Audience: oidctest.Audience, Users: []string{"ops:sub=" + oidctest.Subject}}
}

type running struct {
	*Verifier
	t    *testing.T
	stop func()
}

func runVerifier(t *testing.T, dir string, h http.Handler, all ...Settings) running {
	v, err := New(all, dir, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	for _, i := range v.issuers {
		i.client.Transport = inMemory{h}
	}
	ctx, stop := context.WithCancel(t.Context())
	var run sync.WaitGroup
	run.Go(func() { v.Run(ctx) })
	t.Cleanup(run.Wait)
	synctest.Wait()
	return running{v, t, stop}
}

// judge returns "accepted", "undecided" or the cause of the refusal.
func (v running) judge(token string) string {
	switch _, err := v.Verify(v.t.Context(), access.NewSecret(token)); err.(type) {
	case nil:
		return "accepted"
	case *transport.Error:
		return "undecided"
	default:
		return err.Error()
	}
}

func (v running) problem() string { return v.Statuses()[0].Problem }

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestKeysFollowTheIssuer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := oidctest.New(t, issuerURL)
		v, old := runVerifier(t, t.TempDir(), id, settingsOf(id.URL)), id.Token(nil)
		id.Rotate()
		require.Equal(t, "undecided", v.judge(id.Token(nil)), "a new key right after a fetch is no wrong password")
		pass(fetchPause)
		require.Equal(t, "accepted", v.judge(old))
		require.Equal(t, "accepted", v.judge(id.Token(nil)))
		require.Contains(t, v.judge(old), "has withdrawn the key")

		old = id.Token(nil)
		id.Rotate()
		pass(fetchEvery)
		require.Contains(t, v.judge(old), "has withdrawn the key", "although no login has had the new key")

		unknown, before := oidctest.New(t, id.URL).Token(nil), id.Requests.Load()
		pass(fetchPause)
		for range 20 {
			require.Contains(t, v.judge(unknown), "matches no key")
			pass(fetchPause / 10)
		}
		require.EqualValues(t, 4, id.Requests.Load()-before, "two fetches")

		id.Rotate()
		require.Equal(t, "accepted", v.judge(id.SignWith(jose.ES256, id.Key().Key, nil)), "a new key, and no kid")
	})
}

func TestKnownKeysOutlastAnOutageAndARestartForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, dir := oidctest.New(t, issuerURL), t.TempDir()
		runVerifier(t, dir, id, settingsOf(id.URL)).stop()
		id.Down.Store(true)
		pass(staleAfter - time.Minute)
		v := runVerifier(t, dir, id, settingsOf(id.URL))
		require.Equal(t, "accepted", v.judge(id.Token(nil)))
		require.Equal(t, "undecided", v.judge(oidctest.New(t, id.URL).Token(nil)))
		require.Empty(t, v.problem())
		pass(time.Minute)
		require.Regexp(t, "uses the old ones until 2000-01-02T00:00:00Z.*answers 503", v.problem())
		pass(dropAfter - staleAfter - time.Second)
		require.Equal(t, "accepted", v.judge(id.Token(nil)))
		pass(time.Second)
		require.Equal(t, "undecided", v.judge(id.Token(nil)))
		require.Contains(t, v.problem(), "has no keys")
		id.Down.Store(false)
		pass(fetchPause)
		require.Equal(t, "accepted", v.judge(id.Token(nil)))
		require.Empty(t, v.problem())

		v.stop()
		require.NoError(t, os.WriteFile(v.issuers[0].saved, []byte("{"), 0o600))
		require.Equal(t, "accepted", runVerifier(t, dir, id, settingsOf(id.URL)).judge(id.Token(nil)), "a damaged file stops no start")
	})
}

func TestAHangingIssuerHoldsUpOnlyAFewOfItsOwnLogins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, hung, began := oidctest.New(t, issuerURL), oidctest.New(t, "https://hung.example"), time.Now()
		id.Mux.HandleFunc("hung.example/", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		v := runVerifier(t, t.TempDir(), id, settingsOf(hung.URL), settingsOf(id.URL))
		var logins sync.WaitGroup
		var undecided atomic.Int64
		for range waitersMax + 5 {
			logins.Go(func() {
				if v.judge(hung.Token(nil)) == "undecided" {
					undecided.Add(1)
				}
			})
		}
		synctest.Wait()
		require.EqualValues(t, 5, undecided.Load())
		require.Equal(t, "accepted", v.judge(id.Token(nil)))
		require.Zero(t, time.Since(began))
		logins.Wait()
		require.EqualValues(t, waitersMax+5, undecided.Load())
		require.Equal(t, loginWait, time.Since(began))
		pass(requestTimeout - loginWait + fetchPause)
		require.Equal(t, "undecided", v.judge(hung.Token(nil)))
		require.Equal(t, requestTimeout+fetchPause, time.Since(began), "no login waits for the second attempt")
	})
}

func slowly(h http.Handler, delay time.Duration) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-time.After(delay):
			h.ServeHTTP(w, r)
		case <-r.Context().Done():
		}
	}
}

func TestASlowFetchGoesOnWithoutItsLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := oidctest.New(t, issuerURL)
		v := runVerifier(t, t.TempDir(), slowly(id, 1600*time.Millisecond), settingsOf(id.URL))
		require.Equal(t, "undecided", v.judge(id.Token(nil)))
		require.Equal(t, "accepted", v.judge(id.Token(nil)))
	})
}

func TestAFileOfKeysIsReadAgainAndTheIssuerIsNotContacted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, s := oidctest.New(t, issuerURL), settingsOf(issuerURL)
		s.Keys = filepath.Join(t.TempDir(), "jwks")
		write := func(text string) {
			require.NoError(t, os.WriteFile(s.Keys, []byte("\ufeff"+text+"\r\n"), 0o600))
			pass(fetchPause)
		}
		write(`{"keys":[{"kty":"oct","k":"c2VjcmV0"}]}`)
		_, err := New([]Settings{s}, t.TempDir(), slog.Default())
		require.ErrorContains(t, err, "--oidc-keys")
		write(strings.Replace(string(id.Keys()), "[", `[{"kty":"future"},`, 1))
		v, old := runVerifier(t, t.TempDir(), id, s), id.Token(nil)
		write("{")
		require.Equal(t, "accepted", v.judge(old))
		id.Rotate()
		write(string(id.Keys()))
		require.Contains(t, v.judge(old), "has withdrawn")
		require.Equal(t, "accepted", v.judge(id.Token(nil)))
		write(`{"keys":[]}`)
		require.Contains(t, v.judge(id.Token(nil)), "has withdrawn")
		require.Zero(t, id.Requests.Load())
	})
}

func TestBadAnswersOfAnIssuerAreNamed(t *testing.T) {
	says := func(text string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprint(w, text) }
	}
	for want, h := range map[string]http.Handler{
		"too many redirects":      http.RedirectHandler("/again", http.StatusFound),
		`/plain" needs https`:     http.RedirectHandler("http://id.example/plain", http.StatusFound),
		"more than 1048576 bytes": says(strings.Repeat(" ", documentBytesMax+1)),
		"calls itself":            says(`{"issuer":"https://id.example/"}`),
		"jwks_uri":                says(`{"issuer":"https://id.example","jwks_uri":"http://id.example"}`),
		"no JSON Web Key Set":     says(`{"issuer":"https://id.example","jwks_uri":"https://id.example"}`),
		"--oidc-keys":             http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }),
	} {
		synctest.Test(t, func(t *testing.T) {
			require.Contains(t, runVerifier(t, t.TempDir(), h, settingsOf(issuerURL)).problem(), want)
		})
	}
}

func TestAPrivateIssuerNeedsItsCA(t *testing.T) {
	web := httptest.NewUnstartedServer(nil)
	s := settingsOf("https://" + web.Listener.Addr().String())
	web.Config.Handler = oidctest.New(t, s.Issuer)
	web.StartTLS()
	defer web.Close()
	discover := func() error {
		i, err := newIssuer(s, t.TempDir(), slog.Default())
		if err == nil {
			_, err = i.discover(t.Context())
		}
		return err
	}
	require.ErrorContains(t, discover(), "certificate")
	s.CA = filepath.Join(t.TempDir(), "ca")
	require.ErrorContains(t, discover(), "--oidc-ca")
	text := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw}))
	require.NoError(t, os.WriteFile(s.CA, []byte("\ufeff"+strings.ReplaceAll(text, "\n", "\r\n")), 0o600))
	require.NoError(t, discover())
}
