//go:build !linux

package nodes

import (
	"errors"
	"fmt"
	"os/exec"
)

// dieWithParent does nothing: only Linux has a death signal. Cluster.Close
// kills the processes.
func dieWithParent(*exec.Cmd) {}

var errPause = fmt.Errorf("pause a process: %w", errors.ErrUnsupported)

// Pause is available on Linux only.
func (p *Process) Pause() error { return errPause }

// Resume is available on Linux only.
func (p *Process) Resume() error { return errPause }
