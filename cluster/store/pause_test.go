//go:build unix

package store

import (
	"bytes"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A process is paused in the middle of a write, for longer than the deadline. The write succeeds
// after the process is resumed.
func TestPauseIsNoHungDisk(t *testing.T) {
	if testing.Short() {
		t.Skip("depends on real time")
	}
	const (
		deadline = 3 * time.Second
		isChild  = "FERRY_TEST_PAUSES_ITSELF"
	)
	if os.Getenv(isChild) != "" {
		g := newWriteGuard(newPoison(Options{}.withDefaults()), deadline)
		require.NoError(t, g.do("write", func() error {
			err := syscall.Kill(os.Getpid(), syscall.SIGSTOP)
			time.Sleep(deadline / 10) // timers that ended during the pause fire first
			return err
		}))
		require.NoError(t, g.close())
		return
	}
	t.Parallel()
	self, err := os.Executable()
	require.NoError(t, err)
	var out bytes.Buffer
	child := exec.CommandContext(t.Context(), self, "-test.run=^"+t.Name()+"$", "-test.timeout=1m")
	child.Env = append(os.Environ(), isChild+"=1")
	child.Stdout, child.Stderr = &out, &out
	require.NoError(t, child.Start())

	var status syscall.WaitStatus
	_, err = syscall.Wait4(child.Process.Pid, &status, syscall.WUNTRACED, nil)
	require.NoError(t, err)
	require.False(t, status.Exited(), "the process ended before its pause")
	time.Sleep(deadline + deadline/10)
	require.NoError(t, child.Process.Signal(syscall.SIGCONT))
	require.NoError(t, child.Wait(), "%s", &out)
}
