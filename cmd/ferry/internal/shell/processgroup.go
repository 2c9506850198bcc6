//go:build unix

package shell

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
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
