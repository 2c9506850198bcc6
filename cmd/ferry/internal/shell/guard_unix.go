//go:build unix

package shell

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
)

// A process that is killed with SIGKILL cannot kill its commands. So it also starts
// a guard: a shell that reads the process groups of the commands from a pipe, and
// kills the remaining ones when the pipe is closed.
const guardScript = `groups=" "
while read -r what group; do
	case $what in
	started) groups="$groups$group " ;;
	ended) case $groups in *" $group "*) groups="${groups%%" $group "*} ${groups#*" $group "}" ;; esac ;;
	esac
done
for group in $groups; do kill -s KILL -- "-$group"; done 2>/dev/null`

// guardedScript reports the process group of a command before it starts it. It closes the pipe in a separate
// step: otherwise bash 3.2, the sh of macOS, passes a copy to the command, and the guard never sees its end.
const guardedScript = `echo "started $$" >&3 && exec 3>&- && exec "$@"`

// guard is the shell that kills the commands of this process after its end.
type guard struct {
	shell *exec.Cmd
	in    *os.File // nil: not started
}

// watch prepares a command that is about to start. If the guard was killed, watch
// starts a new one and reports the running commands to it.
func (g *guard) watch(c *exec.Cmd, running map[*exec.Cmd]struct{}) error {
	if g.in == nil || g.send("ready", 0) != nil {
		if err := g.start(); err != nil {
			return fmt.Errorf("guard of the commands: %w", err)
		}
		for other := range running {
			if err := g.send("started", other.Process.Pid); err != nil {
				return fmt.Errorf("guard of the commands: %w", err)
			}
		}
	}
	c.Args = append([]string{"sh", "-c", guardedScript, "sh"}, c.Args...)
	c.ExtraFiles = []*os.File{g.in} // 3
	return nil
}

func (g *guard) start() error {
	g.close()
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	g.shell = exec.Command("sh", "-c", guardScript)
	g.shell.Stdin = r
	detach(g.shell)
	if err := g.shell.Start(); err != nil {
		return errors.Join(err, r.Close(), w.Close())
	}
	g.in = w
	return r.Close()
}

// ended removes a command from the guard's list.
func (g *guard) ended(c *exec.Cmd) {
	if g.in != nil {
		_ = g.send("ended", c.Process.Pid) // after an error the next watch starts a new guard
	}
}

func (g *guard) send(what string, group int) error {
	_, err := fmt.Fprintln(g.in, what, group)
	return err
}

// close ends the guard, which kills the commands on its list.
func (g *guard) close() {
	if g.in == nil {
		return
	}
	_ = g.in.Close()
	_ = g.shell.Wait() // kill fails if no group is left
	g.in = nil
}
