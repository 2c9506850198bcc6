package shell

import (
	"errors"
	"os/exec"
	"sync"
)

// started are the running commands of this process. Each has its own session, so
// no signal of the terminal reaches it: this process kills them when it ends.
var started groups

// KillAll kills all commands of this process with their child processes. No command can be started
// afterwards.
func KillAll() { started.kill() }

var errEnding = errors.New("the program is ending")

// groups are running commands with their child processes.
type groups struct {
	mu     sync.Mutex
	closed bool
	all    map[*exec.Cmd]struct{}
	guard  guard
}

// run runs a command and waits for it. It kills the child processes after a failure.
func (g *groups) run(c *exec.Cmd) error {
	detach(c)
	if err := g.start(c); err != nil {
		return err
	}
	err := c.Wait()
	if err != nil {
		_ = killGroup(c) // usually no process is left
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.all, c)
	g.guard.ended(c)
	return err
}

// start starts a command. It holds the mutex, so that kill misses none.
func (g *groups) start(c *exec.Cmd) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return errEnding
	}
	if err := g.guard.watch(c, g.all); err != nil {
		return err
	}
	if err := c.Start(); err != nil {
		return err
	}
	if g.all == nil {
		g.all = map[*exec.Cmd]struct{}{}
	}
	g.all[c] = struct{}{}
	return nil
}

// kill kills all commands at once. No other one can be started afterwards.
func (g *groups) kill() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	for c := range g.all {
		_ = killGroup(c) // it may just have ended
	}
}
