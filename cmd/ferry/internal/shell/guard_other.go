//go:build !unix

package shell

import "os/exec"

// guard does nothing on this system: the commands of a killed process continue.
type guard struct{}

func (*guard) watch(*exec.Cmd, map[*exec.Cmd]struct{}) error { return nil }

func (*guard) ended(*exec.Cmd) {}
