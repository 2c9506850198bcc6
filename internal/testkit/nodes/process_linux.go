package nodes

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// dieWithParent makes the kernel kill the child when this process ends, however
// it ends, so that an interrupted run leaves no process behind.
func dieWithParent(cmd *exec.Cmd) {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig, cmd.SysProcAttr.Setpgid = syscall.SIGKILL, true
}

const (
	// pauseMax bounds the time until all threads have stopped or continued.
	pauseMax  = 5 * time.Second
	pausePoll = time.Millisecond
)

// Pause sends SIGSTOP and waits until every thread of the process has stopped.
func (p *Process) Pause() error {
	return p.signalUntil(syscall.SIGSTOP, func(stopped, threads int) bool { return stopped == threads })
}

// Resume sends SIGCONT and waits until every thread of the process continues.
func (p *Process) Resume() error {
	return p.signalUntil(syscall.SIGCONT, func(stopped, _ int) bool { return stopped == 0 })
}

func (p *Process) signalUntil(s syscall.Signal, reached func(stopped, threads int) bool) error {
	if !p.Running() {
		return fmt.Errorf("%v: %w", s, os.ErrProcessDone)
	}
	if err := p.cmd.Process.Signal(s); err != nil {
		return fmt.Errorf("%v: %w", s, err)
	}
	for deadline := time.Now().Add(pauseMax); ; time.Sleep(pausePoll) {
		stopped, threads, err := countThreads(p.Pid())
		switch {
		case err != nil:
			return fmt.Errorf("%v: %w", s, err)
		case threads > 0 && reached(stopped, threads):
			return nil
		case !p.Running():
			return fmt.Errorf("%v: %w", s, os.ErrProcessDone)
		case time.Now().After(deadline):
			return fmt.Errorf("%v: after %v %d of %d threads are stopped", s, pauseMax, stopped, threads)
		}
	}
}

// countThreads counts the threads of a process and the stopped ones among them.
// It skips threads that end meanwhile.
func countThreads(pid int) (stopped, threads int, err error) {
	paths, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	if err != nil {
		return 0, 0, err
	}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		// The state follows the name, which is in parentheses and may hold any
		// character.
		state := string(text[strings.LastIndexByte(string(text), ')')+1:])
		threads++
		if strings.HasPrefix(state, " T") {
			stopped++
		}
	}
	return stopped, threads, nil
}
