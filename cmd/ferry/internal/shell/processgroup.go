//go:build unix

package shell

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// detach starts a command in a new session, and so in a new process group. Without
// a terminal it fails when it tries to read a password, for example; with one it
// would be stopped at the first read and wait for ever.
func detach(c *exec.Cmd) { c.SysProcAttr = &syscall.SysProcAttr{Setsid: true} }

// killGroup kills a started command and its child processes, except for those that
// have left the process group.
func killGroup(c *exec.Cmd) error {
	err := syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
	if errors.Is(err, syscall.ESRCH) {
		return os.ErrProcessDone
	}
	return err
}

// endGroup sends SIGTERM to the same processes, kills those that are left after grace, and waits for
// their end. Once ctx has ended, it kills them at once and does not wait.
func endGroup(ctx context.Context, c *exec.Cmd, grace time.Duration) error {
	if ctx.Err() != nil || syscall.Kill(-c.Process.Pid, syscall.SIGTERM) != nil {
		return killGroup(c)
	}
	if !groupEnds(ctx, c, grace) && killGroup(c) == nil {
		groupEnds(ctx, c, deathDelay)
	}
	return nil
}

// groupPoll is the time between two looks at a process group. No system call waits for its end.
const groupPoll = 10 * time.Millisecond

// groupEnds reports whether all processes of a command end within d, and before ctx.
func groupEnds(ctx context.Context, c *exec.Cmd, d time.Duration) bool {
	for until := time.Now().Add(d); syscall.Kill(-c.Process.Pid, 0) == nil; time.Sleep(groupPoll) {
		if ctx.Err() != nil || time.Now().After(until) {
			return false
		}
	}
	return true
}
