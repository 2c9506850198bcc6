package lab

import (
	"os/exec"
	"syscall"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/lab/wire"
)

// start runs a command with the network and the clock of a host. Its goroutine
// has its own thread until the process has ended: the child inherits the
// network from that thread, and only that thread may set its clock.
func start(h *Host, binary string, args []string, logPath string) (*nodes.Process, error) {
	cmd := exec.Command(binary, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	h.Clock.Prepare(cmd.SysProcAttr)
	return nodes.StartOn(wire.OwnThread, cmd, logPath, func() error {
		if err := h.Enter(); err != nil {
			return err
		}
		if err := cmd.Start(); err != nil {
			return err
		}
		if err := h.Clock.Install(cmd.Process.Pid); err != nil {
			_ = cmd.Process.Kill() // it may have ended by itself
			_ = cmd.Wait()         // returns that it was killed
			return err
		}
		return nil
	})
}
