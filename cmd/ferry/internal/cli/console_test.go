package cli

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestConsoleNeedsTheKeyOfItsAddress(t *testing.T) {
	n := newFakeNode(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out, w := io.Pipe()
	code := make(chan int, 1)
	go func() {
		code <- Run(ctx, []string{"console", "--url", n.url, "--timeout", patience}, Streams{In: strings.NewReader(""), Out: w, Err: io.Discard,
			Env: func(string) (string, bool) { return "", false }})
		w.Close()
	}()
	address, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	address = strings.TrimSpace(address)
	plain, key, _ := strings.Cut(address, "?")
	plain += "design"

	jar, err := cookiejar.New(nil)
	require.NoError(t, err)
	browser := http.Client{Jar: jar}
	get := func(address string) int {
		r, err := browser.Get(address)
		require.NoError(t, err)
		require.NoError(t, r.Body.Close())
		return r.StatusCode
	}
	require.Equal(t, http.StatusForbidden, get(plain), "without the key")
	require.Equal(t, http.StatusForbidden, get(plain+"?key=wrong"))
	require.Equal(t, http.StatusOK, get(plain+"?"+key))
	require.Equal(t, http.StatusOK, get(plain), "with the cookie")

	cancel()
	require.Equal(t, ExitOK, <-code)
}
