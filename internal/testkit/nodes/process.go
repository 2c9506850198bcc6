package nodes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
)

// Process is one run of a command. It is signalled only through its own
// handle, never by name.
type Process struct {
	cmd  *exec.Cmd
	done chan struct{}
	err  error // of Wait; read after done
}

// Starter starts the program of a node. The output is appended to the file at
// logPath.
type Starter func(name, binary string, args []string, logPath string) (*Process, error)

// StartProcess is the Starter of processes that share the network, the disk and
// the clock of this machine.
func StartProcess(_, binary string, args []string, logPath string) (*Process, error) {
	return Start(exec.Command(binary, args...), logPath)
}

// Start starts a command. Standard output, unless cmd sets it, and standard
// error are appended to the file at logPath.
func Start(cmd *exec.Cmd, logPath string) (*Process, error) {
	return StartOn(lockedThread, cmd, logPath, cmd.Start)
}

// StartOn is Start for a command that needs preparation: start prepares and
// starts it. onThread runs its argument in a goroutine that keeps its thread.
// The goroutine lasts as long as the process, because Linux kills the child
// when the thread that started it ends.
func StartOn(onThread func(func()), cmd *exec.Cmd, logPath string, start func() error) (*Process, error) {
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	if cmd.Stdout == nil {
		cmd.Stdout = log
	}
	cmd.Stderr = log
	dieWithParent(cmd)
	p := &Process{cmd: cmd, done: make(chan struct{})}
	started := make(chan error, 1)
	onThread(func() {
		defer close(p.done)
		err := start()
		started <- err
		if err == nil {
			err = cmd.Wait()
		}
		p.err = errors.Join(err, log.Close())
	})
	if err := <-started; err != nil {
		<-p.done
		return nil, fmt.Errorf("start %s: %w", cmd.Path, err)
	}
	return p, nil
}

func lockedThread(f func()) {
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		f()
	}()
}

// Pid returns the process ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process has ended.
func (p *Process) Done() <-chan struct{} { return p.done }

// Running reports whether the process has not ended yet.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Err waits until the process has ended and returns nil for exit status 0.
func (p *Process) Err() error {
	<-p.done
	return p.err
}

// Kill sends SIGKILL and waits until the process has ended.
func (p *Process) Kill() error {
	if err := p.signal(syscall.SIGKILL); err != nil {
		return err
	}
	<-p.done
	return nil
}

// Stop sends SIGTERM and waits for exit status 0. If ctx ends first, Stop kills
// the process and returns an error.
func (p *Process) Stop(ctx context.Context) error {
	if err := p.signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return errors.Join(fmt.Errorf("did not stop on SIGTERM: %w", ctx.Err()), p.Kill())
	}
}

func (p *Process) signal(s os.Signal) error {
	if err := p.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}
