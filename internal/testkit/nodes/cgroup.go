package nodes

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const cgroupRoot = "/sys/fs/cgroup"

// Cgroups starts each node in a cgroup of its own, of version 1 or 2, that limits its memory as a container
// does. It needs Linux and root, and is used from one goroutine.
type Cgroups struct {
	MiB int // the limit of each node, which gets no swap

	dirs map[string]string // by node
}

// Start is a Starter. The process is in its cgroup before the program begins, so it sees the limit.
func (c *Cgroups) Start(name, binary string, args []string, logPath string) (*Process, error) {
	if c.dirs[name] == "" {
		if err := c.create(name); err != nil {
			return nil, fmt.Errorf("cannot limit the memory of %s: this needs root, and cgroups with the controller memory: %w", name, err)
		}
	}
	shell := []string{"-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(c.dirs[name], "cgroup.procs"), binary}
	return Start(exec.Command("sh", append(shell, args...)...), logPath)
}

func (c *Cgroups) create(name string) error {
	parent, memory, swap := filepath.Join(cgroupRoot, "memory"), "memory.limit_in_bytes", "memory.swappiness"
	if _, err := os.Stat(filepath.Join(parent, memory)); err != nil { // version 2
		parent, memory, swap = cgroupRoot, "memory.max", "memory.swap.max"
	}
	dir, err := os.MkdirTemp(parent, "ferry-"+name+"-")
	if err != nil {
		return err
	}
	if err = setControl(dir, memory, fmt.Sprint(c.MiB<<20)); err == nil {
		if err = setControl(dir, swap, "0"); errors.Is(err, os.ErrNotExist) { // a kernel without swap
			err = nil
		}
	}
	if err != nil {
		return errors.Join(err, os.Remove(dir))
	}
	if c.dirs == nil {
		c.dirs = map[string]string{}
	}
	c.dirs[name] = dir
	return nil
}

// setControl writes to a file of a cgroup, and never creates one.
func setControl(dir, name, value string) error {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(value)
	return errors.Join(err, f.Close())
}

// Killed reports whether the kernel has killed a node for lack of memory.
func (c *Cgroups) Killed(name string) bool {
	for _, file := range []string{"memory.oom_control", "memory.events"} {
		text, _ := os.ReadFile(filepath.Join(c.dirs[name], file)) // each version has only one of them
		if _, count, found := strings.Cut(string(text), "\noom_kill "); found {
			return !strings.HasPrefix(count, "0")
		}
	}
	return false
}

// Close removes the cgroups. Their processes must have ended.
func (c *Cgroups) Close() (err error) {
	for _, dir := range c.dirs {
		err = errors.Join(err, os.Remove(dir))
	}
	c.dirs = nil
	return err
}
