//go:build !unix

package shell

import "os/exec"

// This system has no process groups: killGroup kills the command alone.

func detach(*exec.Cmd) {}

func killGroup(c *exec.Cmd) error { return c.Process.Kill() }
