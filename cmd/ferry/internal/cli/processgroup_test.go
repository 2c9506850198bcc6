//go:build unix && e2e

package cli

import (
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell/pulse"
)

// `ferry reply` leaves no command behind: after a stop that takes too long, a second
// signal, SIGKILL, or when its output is closed.
func TestReplyEndsItsCommands(t *testing.T) {
	t.Parallel()
	caught := make(chan os.Signal, 1) // so that the processes do not ignore it, as under nohup
	signal.Notify(caught, syscall.SIGHUP)
	t.Cleanup(func() { signal.Stop(caught) })
	for _, c := range []struct {
		name, timeout string
		signals       []os.Signal
		code          int
	}{
		{"patience", "5s", []os.Signal{os.Interrupt}, ExitUnavailable},
		{"twice", "10m", []os.Signal{os.Interrupt, syscall.SIGTERM}, ExitFailed},
		{"hangup", "5s", []os.Signal{syscall.SIGHUP, syscall.SIGHUP}, ExitUnavailable},
		{"quit", "10m", []os.Signal{syscall.SIGQUIT}, 2},
		{"kill", "10m", []os.Signal{os.Kill}, -1},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n, w := newFakeNode(t), pulse.New(t)
			requested(t, n, []string{"chair"})
			p := startProgram(t, "reply", "prices", "--exec", w.Begin()+"wait", "--url", n.url, "--timeout", c.timeout)
			w.Alive()
			for _, s := range c.signals {
				require.NoError(t, p.cmd.Process.Signal(s))
			}
			require.Equal(t, c.code, p.exit(t), p.err.String())
			w.Gone()
		})
	}
	t.Run("closed output", func(t *testing.T) { // as by head, after its last line
		t.Parallel()
		n, w := newFakeNode(t), pulse.New(t)
		requested(t, n, []string{"long", "short"})
		closed := filepath.Join(t.TempDir(), "closed")
		script := `if [ "$(cat)" = short ]; then while ! [ -e ` + strconv.Quote(closed) + ` ]; do sleep 0.01; done; exit 0; fi; `
		r, out, err := os.Pipe()
		require.NoError(t, err)
		p := startProgramTo(t, out, "reply", "prices", "--exec", script+w.Begin()+"wait", "--concurrency", "2", "--url", n.url, "--timeout", "5s")
		require.NoError(t, out.Close())
		w.Alive()
		require.NoError(t, r.Close())
		require.NoError(t, os.WriteFile(closed, nil, 0o600))
		require.Equal(t, ExitUnavailable, p.exit(t), p.err.String())
		w.Gone()
	})
}
