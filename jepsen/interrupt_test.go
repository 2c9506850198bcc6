//go:build linux && tools

package jepsen

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/lab"
)

// A run leaves no process and no mount behind, even if it is killed.
func TestInterruptedRunLeavesNothing(t *testing.T) {
	ferry, err := nodes.Build(t.TempDir())
	require.NoError(t, err)
	for name, how := range map[string]syscall.Signal{"killed": syscall.SIGKILL, "interrupted": syscall.SIGINT} {
		t.Run(name, func(t *testing.T) {
			// The path of the program identifies its processes.
			own := filepath.Join(t.TempDir(), "ferry")
			require.NoError(t, os.Link(ferry, own))
			before := mountsHere(t)
			report := t.TempDir()
			run := exec.Command(own, "jepsen", "run", "--nemesis", "none", "--time", "1m", "--dir", report)
			require.NoError(t, run.Start())
			require.Eventually(t, func() bool { return servers(t, own) == 3 }, time.Minute, 50*time.Millisecond,
				"a run as root, or with sudo without a password, starts three nodes")
			require.Eventually(t, func() bool { // then the nodes write to their disks
				said, err := os.ReadFile(filepath.Join(report, "001-none", "harness.log"))
				return err == nil && strings.Contains(string(said), "hurting")
			}, time.Minute, 50*time.Millisecond)
			require.NoError(t, run.Process.Signal(how))
			require.Error(t, run.Wait())
			require.Eventually(t, func() bool { return processes(t, own) == 0 }, time.Minute, 50*time.Millisecond)
			require.Equal(t, before, mountsHere(t))
		})
	}
}

// mountsHere returns the mounts of this project: those with its name in the file
// system type or in the path, and those of the lab.
func mountsHere(t *testing.T) string {
	b, err := os.ReadFile("/proc/self/mounts")
	require.NoError(t, err)
	var ours strings.Builder
	for line := range strings.Lines(string(b)) {
		if strings.Contains(line, "ferry") || strings.Contains(line, lab.Dir) { // other mounts may change during the test
			ours.WriteString(line)
		}
	}
	return ours.String()
}

// servers counts the nodes that run a program, and processes all processes that run
// it.
func servers(t *testing.T, program string) int {
	return count(t, func(args []string) bool { return args[0] == program && len(args) > 1 && args[1] == "server" })
}

func processes(t *testing.T, program string) int {
	return count(t, func(args []string) bool { return args[0] == program })
}

// count counts the processes whose command line matches, without zombies.
func count(t *testing.T, is func(args []string) bool) int {
	lines, err := filepath.Glob("/proc/[0-9]*/cmdline")
	require.NoError(t, err)
	n := 0
	for _, path := range lines {
		// A process that has just ended does not count.
		if b, err := os.ReadFile(path); err == nil && is(strings.Split(string(b), "\x00")) {
			n++
		}
	}
	return n
}
