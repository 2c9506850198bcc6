//go:build e2e

package cli

import (
	"bufio"
	"context"
	"io"
	"maps"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/testlog"
)

// What `ferry dev` prints works as it is, also in a shell that was used with a secured cluster.
func TestAdviceOfDevWorksAsPrinted(t *testing.T) {
	t.Parallel()
	left := map[string]string{credentialsVariable: filepath.Join(t.TempDir(), "admin.cred"), urlVariable: "ferrys://127.0.0.1:1"}
	banner := bannerOfDev(t, left)

	page, err := http.Get(regexp.MustCompile(`console +(\S+)`).FindStringSubmatch(banner)[1])
	require.NoError(t, err)
	require.NoError(t, page.Body.Close())
	require.Equal(t, http.StatusOK, page.StatusCode)

	conn, err := amqp.Dial(regexp.MustCompile(`amqp://\S+`).FindString(banner))
	require.NoError(t, err)
	require.NoError(t, conn.Close())

	followAdvice(t, banner, left)
}

func TestAdviceOfDevWorksWhenDefinitionsHaveClosedIt(t *testing.T) {
	t.Parallel()
	banner := bannerOfDev(t, nil, "--definitions", "../../../../scripts/container/definitions.json")
	require.NotContains(t, banner, "guest")
	followAdvice(t, banner, map[string]string{})
}

// followAdvice runs the commands of a banner, in a shell that has the variables left.
func followAdvice(t *testing.T, banner string, left map[string]string) {
	_, commands, _ := strings.Cut(banner, "another terminal\n\n")
	env, printed := maps.Clone(left), ""
	env[timeoutVariable] = patience
	for line := range strings.Lines(strings.TrimSpace(commands)) {
		switch words := strings.Fields(line); words[0] {
		case "unset":
			delete(env, words[1])
		case "export":
			name, value, _ := strings.Cut(words[1], "=")
			env[name] = value
		default:
			require.Equal(t, "ferry", words[0])
			r := ferry(t, env, "", words[1:]...)
			require.Equal(t, ExitOK, r.code, "%s: %s", line, r.err)
			printed += r.out
		}
	}
	require.Regexp(t, `(?s)^queue orders created\nconfirmed \S+\nhello\n.*leader n\d`, printed)
}

// bannerOfDev runs `ferry dev` until the test ends, and returns what it prints at its start.
func bannerOfDev(t *testing.T, env map[string]string, flags ...string) (banner string) {
	ctx, stop := context.WithCancel(t.Context())
	out, w := io.Pipe()
	code, log := make(chan int, 1), testlog.Writer(t)
	go func() {
		defer w.Close()
		code <- Run(ctx, append([]string{"dev", "--port", "0"}, flags...), Streams{Out: w, Err: log,
			Env: func(name string) (string, bool) { v, ok := env[name]; return v, ok }})
	}()
	t.Cleanup(func() {
		stop()
		_, err := io.Copy(io.Discard, out)
		require.NoError(t, err)
		require.Equal(t, ExitOK, <-code)
	})
	for lines := bufio.NewScanner(out); lines.Scan(); banner += lines.Text() + "\n" {
		if strings.HasPrefix(lines.Text(), "Ctrl-C") {
			return banner
		}
	}
	t.Fatalf("ferry dev has ended: %s", banner)
	return ""
}
