//go:build unix

package shell

import (
	"context"
	"errors"
	"io"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/shell/pulse"
)

// A command and its child processes end with the lease, before the next attempt.
func TestCommandEndsWithItsLease(t *testing.T) {
	t.Parallel()
	w := pulse.New(t)
	ctx, lose := context.WithCancelCause(t.Context())
	lost := errors.New("lease lost")
	go func() {
		<-w.Born
		lose(lost)
	}()
	_, err := Command{Line: w.Begin() + "wait", Log: io.Discard}.Run(ctx, &client.Delivery{})
	require.ErrorIs(t, err, lost)
	w.Gone()

	w = pulse.New(t)
	_, err = Command{Line: w.Begin() + "exit 75", Log: io.Discard}.Run(t.Context(), &client.Delivery{})
	require.Error(t, err)
	w.Gone()
}

func TestBackgroundProcessThatKeepsTheOutputIsNamed(t *testing.T) {
	t.Parallel()
	w := pulse.New(t)
	_, err := Command{Line: w.Begin() + "echo done", Log: io.Discard}.Run(t.Context(), &client.Delivery{})
	require.ErrorIs(t, err, errBackground)
	w.Gone()
}

// stuckWriter ends a context at its first write, and blocks until it is released.
type stuckWriter struct {
	end      func()
	released <-chan struct{}
}

func (s stuckWriter) Write(p []byte) (int, error) {
	s.end()
	<-s.released
	return len(p), nil
}

// The output stays open like this if a child has left the process group.
func TestKilledCommandDoesNotWaitForItsOutput(t *testing.T) {
	t.Parallel()
	w := pulse.New(t)
	ctx, end := context.WithCancelCause(t.Context())
	log := stuckWriter{func() { end(client.ErrTimeLimit) }, t.Context().Done()}
	_, err := Command{Line: w.Begin() + "echo working >&2; wait", Log: log}.Run(ctx, &client.Delivery{})
	require.ErrorIs(t, err, client.ErrTimeLimit)
	w.Gone()
}

func TestTimeLimitLetsACommandCleanUp(t *testing.T) {
	t.Parallel()
	for name, line := range map[string]string{
		"it exits with 0":                  `trap 'touch "$FILE"; exit 0' TERM; sleep 600`,
		"a child prints after outputDelay": `(trap 'sleep 1.2; echo bye && touch "$FILE"' TERM; sleep 600) & wait`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			file := filepath.Join(t.TempDir(), "cleaned")
			c := Command{Line: "FILE=" + strconv.Quote(file) + "; " + line, Log: io.Discard, TimeLimit: time.Second}
			_, err := c.Run(t.Context(), &client.Delivery{})
			require.EqualError(t, err, "the handler exceeded its time limit of 1s")
			require.FileExists(t, file)
		})
	}
}

func TestCommandThatIgnoresSIGTERMIsKilled(t *testing.T) {
	t.Parallel()
	for name, grace := range map[string]time.Duration{"after its grace": time.Millisecond, "with its lease": time.Hour} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := pulse.New(t)
			ctx, lose := context.WithCancel(t.Context())
			defer lose()
			c := Command{Line: "trap '' TERM; " + w.Begin() + "trap 'echo no >&2' TERM; wait; wait", Log: io.Discard, TimeLimit: time.Second, grace: grace}
			if grace == time.Hour {
				c.Log = stuckWriter{lose, ctx.Done()}
			}
			_, err := c.Run(ctx, &client.Delivery{})
			require.ErrorIs(t, err, errTimeLimit)
			w.Gone()
		})
	}
}

// A command that reads from the terminal fails instead of waiting for ever.
func TestCommandHasNoTerminal(t *testing.T) {
	c := exec.Command("cat")
	in, err := c.StdinPipe()
	require.NoError(t, err)
	detach(c)
	require.NoError(t, c.Start())
	session, err := unix.Getsid(c.Process.Pid)
	require.NoError(t, in.Close())
	require.NoError(t, c.Wait())
	require.NoError(t, err)
	require.Equal(t, c.Process.Pid, session)
}

// The guard kills only running commands. A guard that was killed is replaced.
func TestGuardKillsRunningCommands(t *testing.T) {
	running, ended := pulse.New(t), pulse.New(t)
	all := map[*exec.Cmd]struct{}{}
	var g guard
	start := func(w *pulse.Pulse) *exec.Cmd {
		c := exec.Command("sh", "-c", w.Begin()+"wait")
		detach(c)
		require.NoError(t, g.watch(c, all))
		require.NoError(t, c.Start())
		all[c] = struct{}{}
		w.Alive()
		return c
	}
	first := start(running)
	require.NoError(t, g.shell.Process.Kill())
	_, err := g.shell.Process.Wait()
	require.NoError(t, err)
	second := start(ended)
	g.ended(second)
	g.close()
	running.Gone()
	select {
	case <-ended.Dead:
		require.Fail(t, "the guard killed a command that had ended")
	default:
	}
	require.NoError(t, killGroup(second))
	ended.Gone()
	require.Error(t, first.Wait())
	require.Error(t, second.Wait())
}
