//go:build e2e && long

package cli

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// memory returns a size in the status of the process, in bytes.
func (p *program) memory(t *testing.T, field string) (bytes int) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	require.NoError(t, err)
	_, value, _ := strings.Cut(string(status), field+":")
	_, err = fmt.Sscan(value, &bytes)
	require.NoError(t, err)
	return bytes << 10
}

// The steps are those of "Out of memory" in docs/operations/recovery.md. The test kills in place of the kernel.
func TestANodeThatWasKilledForMemoryStartsAgain(t *testing.T) {
	const queues, messages, container = 400, 1000, 80 << 20 // the letters of so small queues are not packed
	o := newOneNode(t)
	start := func(memoryLimit string) *program {
		return startProgram(t, append(o.args, "--memory-limit", memoryLimit)...)
	}
	p := start("512MiB")
	awaitReady(t, o.http)
	run := func(in string, args ...string) ran {
		r := o.ferry(t, in, append(args, "--timeout", patience)...)
		require.Equal(t, ExitOK, r.code, r.err)
		return r
	}
	apply := func(limit int) {
		file := "queues:\n"
		for i := range queues {
			file += fmt.Sprintf("  - {name: jobs%d, max-ready: %d}\n", i, limit)
		}
		run(file, "apply", "-")
	}
	killWhenTooLarge := func() {
		require.Eventually(t, func() bool { return p.memory(t, "RssAnon") > container }, time.Minute, 10*time.Millisecond)
		require.NoError(t, p.cmd.Process.Kill())
		p.exit(t)
	}
	run("", "queue", "create", "q")
	run("", "publish", "q", "of a neighbour")
	apply(messages)
	for i := range queues {
		run(strings.Repeat("x\n", messages), "publish", fmt.Sprint("jobs", i), "--lines")
	}
	require.Less(t, p.memory(t, "RssAnon"), container)
	apply(1)
	for i := range queues {
		require.Eventually(t, func() bool {
			return strings.Contains(o.ferry(t, "", "queue", "show", fmt.Sprint("jobs", i), "-o", "json").out, `"ready":1,`)
		}, time.Minute, 10*time.Millisecond)
	}
	killWhenTooLarge() // the container is made smaller
	p = start("64MiB")
	killWhenTooLarge()

	p = start("256MiB")
	awaitReady(t, o.http)
	for i := range queues {
		require.Contains(t, run("", "queue", "purge", fmt.Sprintf("jobs%d.dlq", i)).out, fmt.Sprint(messages-1))
	}
	const snapshots = `ferry_cluster_snapshots_total{group="0"}`
	before := metric(t, o.http, snapshots)
	require.Eventually(t, func() bool { return metric(t, o.http, snapshots) > before }, 2*time.Minute, time.Second)
	require.NoError(t, p.cmd.Process.Signal(os.Interrupt))
	require.Equal(t, ExitOK, p.exit(t))

	p = start("64MiB")
	awaitReady(t, o.http)
	run("", "publish", "q", "and another")
	require.Equal(t, "of a neighbour\nand another\n", run("", "consume", "q", "--count", "2").out)
	require.Less(t, p.memory(t, "VmHWM")-p.memory(t, "RssFile"), container)
}
