package cli

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/design"
)

// TestCommandsOfPages checks that every command in the pages for users and in the advice of
// `ferry choose` exists, and accepts the flags and arguments given there. Commands for a cluster run
// until they find that there is none. Of `ferry design`, only --try needs one.
func TestCommandsOfPages(t *testing.T) {
	var texts, lines []string
	for _, p := range design.Patterns {
		texts = append(texts, p.Command)
	}
	for _, page := range []string{"README.md", "docs/guides/choosing.md", "docs/reference/errors.md", "docs/guides/go-client.md", "docs/reference/queue-settings.md", "docs/reference/server.md", "docs/reference/first-users.md", "docs/reference/backpressure.md", "docs/reference/shards.md", "docs/operations/clustering.md", "docs/operations/scaling.md", "docs/operations/tls.md", "docs/operations/recovery.md", "docs/operations/upgrade.md", "docs/operations/systemd.md", "docs/operations/kubernetes.md", "docs/operations/storage.md", "docs/operations/monitoring.md", "docs/internals/replication.md", "docs/guides/schedules.md", "docs/reference/schedules.md", "docs/reference/retries.md", "docs/reference/exchanges.md", "docs/reference/go-client.md", "docs/reference/policies.md", "docs/reference/tracing.md", "docs/guides/work-queues.md", "docs/guides/retries.md", "docs/guides/dead-letters.md", "docs/guides/publish-subscribe.md", "docs/guides/request-reply.md", "docs/guides/ordering.md", "docs/guides/ttl-and-delays.md", "docs/guides/exactly-once.md", "docs/guides/backpressure.md", "docs/reference/semantics.md", "docs/reference/performance.md", "docs/internals/decisions.md"} {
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
