//go:build linux && tools

package ferryfs

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Some tests need a second process: one that can be killed, or one that maps files,
// because the process that serves the mount must not do that.

// runRole is the main function of such a process. It prints its steps line by line.
func runRole(role string) (code int) {
	name, dir, _ := strings.Cut(role, " ")
	do := map[string]func(string) error{
		"hold": holdMount, "map": mapFile, "sync": syncOnce,
		"bolt": boltWrite, "bolt-nosync": boltWriteNoSync, "bolt-check": boltCheck,
		"wal": walWrite, "wal-check": walCheck, "group": groupWrite,
	}[name]
	if do == nil {
		fmt.Println("no role", role)
		return 2
	}
	// A library may panic because of the state after a power loss: raft-wal does.
	defer func() {
		if v := recover(); v != nil {
			fmt.Println("error: panic:", v)
			code = 1
		}
	}()
	if err := do(dir); err != nil {
		fmt.Println("error:", err)
		return 1
	}
	return 0
}

// actor is a process that runs a role.
type actor struct {
	cmd   *exec.Cmd
	lines chan string // closed at the end of its output
}

func act(t testing.TB, cmd *exec.Cmd, role, dir string) *actor {
	t.Helper()
	cmd.Env = append(os.Environ(), roleEnv+"="+role+" "+dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	a := &actor{cmd: cmd, lines: make(chan string, 1<<16)}
	go func() {
		defer close(a.lines)
		for s := bufio.NewScanner(out); s.Scan(); {
			a.lines <- s.Text()
		}
	}()
	t.Cleanup(func() { a.kill() })
	return a
}

func plain() *exec.Cmd {
	cmd := exec.Command("/proc/self/exe")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// next returns the next line of output; ok is false at the end.
func (a *actor) next(t testing.TB) (line string, ok bool) {
	t.Helper()
	select {
	case line, ok = <-a.lines:
		return line, ok
	case <-time.After(soon):
		require.Fail(t, "the process says nothing")
		return "", false
	}
}

// kill ends the process, and returns its lines that were not read yet.
func (a *actor) kill() (unread []string) {
	if a.cmd.Process == nil {
		return nil
	}
	if err := a.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return []string{err.Error()}
	}
	for line := range a.lines {
		unread = append(unread, line)
	}
	_ = a.cmd.Wait()
	return unread
}

// run runs a role until it ends, and returns its last line.
func run(t testing.TB, role, dir string) string {
	t.Helper()
	a := act(t, plain(), role, dir)
	last := ""
	for {
		line, ok := a.next(t)
		if !ok {
			return last
		}
		last = line
	}
}

// soon bounds waits on a busy machine.
const soon = time.Minute

// forever waits until the process is killed, or for a time limit.
func forever() error {
	time.Sleep(5 * soon)
	return errors.New("this process was not killed")
}
