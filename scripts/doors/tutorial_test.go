package doors

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

// TestTutorial does what a reader of docs/guides/tutorial.md does, with free ports and Debian's pika: it saves
// the files, and types the commands into one shell.
func TestTutorial(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../docs/guides/tutorial.md")
	require.NoError(t, err)
	page, dir := withFreePorts(t, string(text)), t.TempDir()
	for _, file := range regexp.MustCompile("(?s)Save this as `(\\S+)`:\n\n```\\w+\n(.*?)```").FindAllStringSubmatch(page, -1) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, file[1]), []byte(file[2]), 0o600))
	}
	blocks := regexp.MustCompile("(?s)```console\n(.*?)```").FindAllStringSubmatch(page, -1)
	require.Greater(t, len(blocks), 8, "the commands were not found")

	shell := openTerminal(t, dir)
	for _, block := range blocks {
		var commands, output string
		for line := range strings.Lines(block[1]) {
			if command, ok := strings.CutPrefix(line, "$ "); ok {
				commands += command
			} else { // the output of other programs may come in between
				output += strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(line)), "…", ".*") + "(?s:.*)"
			}
		}
		// A reader is slower than this test, so commands that only look may be repeated.
		looks := strings.HasPrefix(commands, "ferry message browse ") || strings.HasPrefix(commands, "wc ")
		want, from := regexp.MustCompile(output), len(shell.output())
		shell.run(t, commands)
		for end := time.Now().Add(patience); !want.MatchString(shell.output()[from:]); time.Sleep(poll) {
			require.True(t, time.Now().Before(end), "the output differs from\n%s", block[1])
			if looks {
				shell.run(t, commands)
			}
		}
	}
	require.NotContains(t, shell.output(), "Traceback")
}

// withFreePorts replaces the ports from 7700 to 7799 in a text.
func withFreePorts(t *testing.T, text string) string {
	free := map[string]string{}
	return regexp.MustCompile(`\b77\d\d\b`).ReplaceAllStringFunc(text, func(usual string) string {
		if free[usual] == "" {
			port, _, err := ports.Free()
			require.NoError(t, err)
			free[usual] = strconv.Itoa(port)
		}
		return free[usual]
	})
}

// terminal is a shell that ends, with all its background jobs, when a command fails or the test ends.
type terminal struct {
	program
	keyboard *os.File
	prompts  int
}

// openTerminal starts a shell, through the command in launcher if there is one.
func openTerminal(t *testing.T, dir string, launcher ...string) *terminal {
	bin := t.TempDir()
	require.NoError(t, os.Symlink(nodestest.Binary(t), filepath.Join(bin, "ferry")))
	require.NoError(t, os.Symlink(python, filepath.Join(bin, "python3")))
	pipe := filepath.Join(bin, "keyboard")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	keyboard, err := os.OpenFile(pipe, os.O_RDWR, 0)
	require.NoError(t, err)
	t.Cleanup(func() { keyboard.Close() })
	env := []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "FOLDER=" + dir}
	command := append(launcher, "bash", "-e", pipe)
	shell := &terminal{program: start(t, env, command[0], command[1:]...), keyboard: keyboard}
	shell.run(t, `trap 'kill -9 -$$' EXIT; cd "$FOLDER"`)
	return shell
}

// run types commands, and waits for the next prompt.
func (s *terminal) run(t *testing.T, commands string) {
	t.Helper()
	s.prompts++
	prompt := fmt.Sprintf("(prompt %d)", s.prompts)
	_, err := fmt.Fprintf(s.keyboard, "%s\necho '%s'\n", commands, prompt)
	require.NoError(t, err)
	s.await(t, prompt)
}
