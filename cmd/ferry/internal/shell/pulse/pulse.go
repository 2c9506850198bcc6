//go:build unix

// Package pulse tells a test whether a shell script and its child processes still run. It never
// starts or signals a process.
package pulse

import (
	"bufio"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Pulse reports how long a shell and its child processes live. They keep a pipe open.
type Pulse struct {
	t    *testing.T
	path string
	Born chan struct{} // closed when the script has begun
	Dead chan error    // gets io.EOF when all have ended
}

// New returns the pulse of a script that has not begun yet.
func New(t *testing.T) *Pulse {
	t.Helper()
	w := &Pulse{t, filepath.Join(t.TempDir(), "alive"), make(chan struct{}), make(chan error, 1)}
	require.NoError(t, syscall.Mkfifo(w.path, 0o600))
	go func() {
		f, err := os.Open(w.path) // waits for the shell
		if err != nil {
			w.Dead <- err
			return
		}
		defer f.Close()
		_ = f.SetReadDeadline(time.Now().Add(time.Minute)) // of a test that fails
		r := bufio.NewReader(f)
		if _, err = r.ReadString('\n'); err == nil {
			close(w.Born)
			_, err = r.ReadByte()
		}
		w.Dead <- err
	}()
	return w
}

// Begin is the beginning of a script: it starts a child, which the shell's end
// alone does not end.
func (w *Pulse) Begin() string {
	return `exec 9>` + strconv.Quote(w.path) + `; echo begun >&9; sleep 600 & `
}

// Alive waits until the script has begun.
func (w *Pulse) Alive() {
	w.t.Helper()
	select {
	case <-w.Born:
	case err := <-w.Dead:
		require.NoError(w.t, err)
	case <-time.After(time.Minute):
		require.Fail(w.t, "it was not started")
	}
}

// Gone waits until the script and its child have ended.
func (w *Pulse) Gone() {
	w.t.Helper()
	require.ErrorIs(w.t, <-w.Dead, io.EOF, "child processes of the command are still running")
}
