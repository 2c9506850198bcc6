package release

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The README's commands run word for word, so this test needs the default ports of `ferry dev`.
func TestFirstScreenInFreshClone(t *testing.T) {
	t.Parallel()
	screen, clone := firstScreen(t), t.TempDir()
	run(t, "../clone.sh", clone)
	shell := func(script string) string {
		return run(t, "env", "-C", clone, "-u", "FERRY_URL", "-u", "FERRY_CREDENTIALS", "bash", "-euo", "pipefail", "-c", script)
	}
	commands := strings.Split(strings.TrimSpace(strings.Join(blocks(t, screen, "sh"), "")), "\n")
	require.Len(t, commands, 3)
	start, test, demo := commands[0], commands[1], commands[2]
	require.Regexp(t, `^make test +#`, test, "CI runs this target by itself")

	banner, interrupt := startNodes(t, clone, start)
	checkBanner(t, banner)
	for _, block := range blocks(t, screen, "console") {
		script, output := splitBlock(block)
		require.Regexp(t, output, shell(script))
	}
	for _, program := range blocks(t, screen, "python") {
		require.Contains(t, program, ")  # "+strings.TrimSpace(run(t, "/usr/bin/python3", "-c", program))+"\n")
	}
	console := regexp.MustCompile(`http://\S+/console/`).FindString(screen)
	require.Contains(t, run(t, "curl", "-sSfL", "--noproxy", "*", console), "FerryMQ")
	require.Regexp(t, `(?m)^demo: .* lost=0 .* ok$`, shell(demo))

	data := regexp.MustCompile(`data +(\S+)`).FindStringSubmatch(banner)
	require.NotNil(t, data, banner)
	require.DirExists(t, data[1])
	interrupt()
	require.NoDirExists(t, data[1])
}

// startNodes runs a command until it has printed the banner of `ferry dev`. interrupt does what Ctrl-C
// does in a terminal, and waits for the end.
func startNodes(t *testing.T, dir, command string) (banner string, interrupt func()) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	c := exec.CommandContext(ctx, "bash", "-c", command)
	c.Dir, c.Stderr, c.SysProcAttr = dir, os.Stderr, &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGINT) }
	out, err := c.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, c.Start())
	interrupt = func() {
		cancel()
		io.Copy(io.Discard, out)
		c.Wait()
	}
	t.Cleanup(interrupt)
	for lines := bufio.NewScanner(out); !strings.Contains(banner, "Ctrl-C stops."); banner += lines.Text() + "\n" {
		require.True(t, lines.Scan(), "%s has ended:\n%s", command, banner)
	}
	return banner, interrupt
}

// checkBanner checks that `ferry dev` has printed the addresses in the README's table.
func checkBanner(t *testing.T, banner string) {
	require.Contains(t, banner, "three nodes are ready")
	rows := regexp.MustCompile("`(\\w+://\\S+)` \\|").FindAllStringSubmatch(firstScreen(t), -1)
	require.Len(t, rows, 3)
	for _, row := range rows {
		require.Contains(t, strings.Fields(banner), row[1])
	}
}

// source returns a file of the repository.
func source(t *testing.T, path string) string {
	text, err := os.ReadFile("../../" + path)
	require.NoError(t, err)
	return string(text)
}

func firstScreen(t *testing.T) string {
	_, screen, _ := strings.Cut(source(t, "README.md"), "\n## Try it\n")
	screen, _, _ = strings.Cut(screen, "\n## ")
	return screen
}

// blocks returns the code blocks of a text that are in a language. There must be one.
func blocks(t *testing.T, text, language string) (all []string) {
	for _, m := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	require.NotEmpty(t, all, language)
	return all
}

// splitBlock returns the commands of a block, and a pattern for its output. Message IDs may
// differ, and "…" stands for any text.
func splitBlock(block string) (script, output string) {
	for line := range strings.Lines(block) {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			script += command
		} else {
			output += line
		}
	}
	output = regexp.MustCompile(`\b0-\d+-\d+\b`).ReplaceAllString(output, "…")
	return script, "^" + strings.ReplaceAll(regexp.QuoteMeta(output), "…", "(?s:.*)") + "$"
}
