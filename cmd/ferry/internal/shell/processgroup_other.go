//go:build !unix

package shell

import (
	"context"
	"os/exec"
	"time"
)

// This system has no process groups and no SIGTERM: the command alone is killed, at once.

func detach(*exec.Cmd) {}

func killGroup(c *exec.Cmd) error { return c.Process.Kill() }

func endGroup(_ context.Context, c *exec.Cmd, _ time.Duration) error { return killGroup(c) }
