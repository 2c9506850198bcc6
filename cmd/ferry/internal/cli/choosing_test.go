package cli

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// TestCommandsOfPages checks that every command in the pages for users exists,
// and accepts the flags and arguments given there. Commands for a cluster run
// until they find that there is none. Of `ferry design`, only --try needs one.
func TestCommandsOfPages(t *testing.T) {
	var texts, lines []string
	for _, page := range []string{"README.md", "docs/guides/concepts.md", "docs/guides/choosing.md", "docs/reference/errors.md", "docs/guides/go-client.md", "docs/reference/queue-settings.md", "docs/reference/server.md", "docs/reference/image.md", "docs/operations/clustering.md", "docs/operations/scaling.md", "docs/operations/tls.md", "docs/operations/recovery.md", "docs/operations/upgrade.md", "docs/operations/older-releases.md", "docs/operations/systemd.md", "docs/operations/kubernetes.md", "docs/operations/storage.md", "docs/operations/monitoring.md", "docs/internals/replication.md", "docs/guides/schedules.md", "docs/reference/retries.md", "docs/guides/exchanges.md", "docs/reference/policies.md", "docs/guides/tracing.md", "docs/guides/work-queues.md", "docs/guides/retries.md", "docs/guides/dead-letters.md", "docs/guides/publish-subscribe.md", "docs/guides/request-reply.md", "docs/guides/ordering.md", "docs/guides/ttl-and-delays.md", "docs/guides/exactly-once.md", "docs/guides/backpressure.md", "docs/reference/semantics.md", "docs/reference/performance.md", "docs/internals/decisions.md"} {
		text, err := os.ReadFile("../../../../" + page)
		require.NoError(t, err)
		texts = append(texts, string(text))
	}
	for _, text := range texts {
		joined := strings.ReplaceAll(text, "\\\n", "")
		for _, m := range regexp.MustCompile("(?m)^(?:\\$ )?(?:bin/)?(ferry .*?)(?: +#.*)?$|`(ferry [^`]*)`").FindAllStringSubmatch(joined, -1) {
			if line := m[1] + m[2]; !strings.HasSuffix(line, " --help") {
				lines = append(lines, line)
			}
		}
	}
	require.Greater(t, len(lines), 50, "commands were not found")
	for _, line := range lines {
		args := shellWords(line)[1:]
		a := &app{Streams: Streams{Env: func(string) (string, bool) { return "", false }}}
		c, rest, err := a.root().Find(args)
		if !assert.NoError(t, err, line) || !assert.True(t, c.HasParent(), line) {
			continue
		}
		if !assert.NoError(t, c.ParseFlags(rest), line) {
			continue
		}
		if c.HasSubCommands() || len(rest) == 0 {
			continue // the name of a command, in the text
		}
		assert.NoError(t, c.ValidateArgs(c.Flags().Args()), line)
		if c.Flag("url") != nil && c.Parent().Name() != "secure" {
			if c.CommandPath() == "ferry apply" { // its file is an example
				args[1] = "-"
			}
			r := ferry(t, map[string]string{"FERRY_URL": "ferry://127.0.0.1:1"}, "", append(args, "--timeout", "1ms")...)
			want := ExitUnavailable
			if try := c.Flag("try"); try != nil && !try.Changed {
				want = ExitOK
			}
			assert.Equal(t, want, r.code, "%s: %s", line, r.err)
		}
	}
}

func TestEachRowOfChooseWorksOnAnEmptyCluster(t *testing.T) {
	t.Parallel()
	for _, p := range design.Patterns {
		if len(p.Commands()) == 0 {
			continue
		}
		t.Run(p.Need, func(t *testing.T) {
			t.Parallel()
			pasteRow(t, amqptest.Start(t), p)
		})
	}
}

func TestTheRowsOfChooseWorkOneAfterAnother(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	for _, p := range design.Patterns {
		pasteRow(t, n, p)
	}
}

// pasteRow runs the commands of a row as a shell would, and then interrupts its workers.
func pasteRow(t *testing.T, n *amqptest.Node, p design.Pattern) {
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	await := func(queue string, is func(client.QueueInfo) bool) {
		require.Eventually(t, func() bool {
			q, err := n.Conn.Queue(ctx, queue)
			return err == nil && is(q)
		}, time.Minute, 10*time.Millisecond, p.Command)
	}
	files := map[string]string{} // paths, by the name in the row
	for i, line := range p.Commands() {
		command, background := strings.CutSuffix(line, " & sleep 1")
		command, file, redirected := strings.Cut(command, " > ")
		args := throughShell(t, command)
		for j, arg := range args {
			args[j] = cmp.Or(files[arg], arg)
		}
		if i := slices.Index(args, "--timeout"); i >= 0 {
			args[i+1] = "1m" // a busy machine can need longer than a user would wait
		}
		run := func() {
			r := ferryContext(ctx, map[string]string{urlVariable: n.NativeURL}, "", args...)
			assert.Equal(t, ExitOK, r.code, "%s: %s", line, r.err)
			assert.NotContains(t, r.err, "Warning", line)
			if redirected {
				files[file] = filepath.Join(t.TempDir(), file)
				assert.NoError(t, os.WriteFile(files[file], []byte(r.out), 0o600))
			}
		}
		switch {
		case background:
			workers.Go(run)
			await(args[1], func(q client.QueueInfo) bool { return q.Consumers > 0 })
		case args[0] == "consume", args[0] == "reply":
			require.Len(t, p.Commands(), i+1, "%s blocks the next command", line)
			paste(t, n, "ferry publish "+args[1]+" work")
			workers.Go(run)
			await(args[1], func(q client.QueueInfo) bool { return q.Acked == q.Published })
		default:
			run()
		}
	}
}

// shellWords splits a line like a shell that knows only single quotes.
func shellWords(line string) (all []string) {
	for i, part := range strings.Split(line, "'") {
		if i%2 == 1 {
			all = append(all, part)
			continue
		}
		all = append(all, strings.Fields(part)...)
	}
	return all
}
