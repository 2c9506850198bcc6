package doors

import (
	"fmt"
	"html"
	"net/url"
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
// the files, types the commands into one shell, and opens the links in a browser.
func TestTutorial(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../docs/guides/tutorial.md")
	require.NoError(t, err)
	page, dir := withFreePorts(t, string(text)), t.TempDir()
	for _, file := range regexp.MustCompile("(?s)Save this as `(\\S+)`:\n\n```\\w+\n(.*?)```").FindAllStringSubmatch(page, -1) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, file[1]), []byte(file[2]), 0o600))
	}
	// A block of text after a link is what that page shows.
	blocks := regexp.MustCompile("(?s)(?:```console|<(http://\\S+)>[^\n]*\n\n```text)\n(.*?)```").FindAllStringSubmatch(page, -1)
	require.Greater(t, len(blocks), 12, "the commands were not found")

	shell := openTerminal(t, dir)
	var links []string
	for i, block := range blocks {
		if i == len(blocks)-1 { // before the nodes are stopped
			require.Len(t, links, 2, "the flow and the timeline")
			orderWithMarkup(t, shell, strings.TrimSuffix(links[0], "flow"))
		}
		if link := block[1]; link != "" {
			links = append(links, link)
			awaitPage(t, link, block[2])
		} else {
			shell.follow(t, block[2])
		}
	}
	require.NotContains(t, shell.output(), "Traceback")
}

// orderWithMarkup runs a copy of the shop whose queue, connection and order have markup in their names.
func orderWithMarkup(t *testing.T, shell *terminal, console string) {
	shell.run(t, `sed -e 's/"orders"/"<b>queue"/; s/sys.argv\[1\]}  /"<i>client"}  /' \
		-e 's/step(channel)/channel.queue_declare("<b>queue"); &/' shop.py >markup.py
		python3 markup.py order '"><u>order'`)
	awaitPage(t, console+"flow", "<b>queue\n1 message")
	awaitPage(t, console+"trace?find="+url.QueryEscape(`"><u>order`), "published … <b>queue … <i>client\n<u>order")
}

// awaitPage loads a page in Chromium until its text has the lines of an example.
func awaitPage(t *testing.T, link, example string) {
	t.Helper()
	tags := regexp.MustCompile(`<(?:"[^"]*"|[^">])*>`)
	for end := time.Now().Add(patience); ; time.Sleep(time.Second) {
		browser := start(t, nil, "chromium", "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage",
			"--disable-background-networking", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--dump-dom", link)
		require.NoError(t, browser.wait(t))
		_, page, _ := strings.Cut(browser.output(), "</header>")
		text := strings.Join(strings.Fields(html.UnescapeString(tags.ReplaceAllString(page, " "))), " ")
		if patternOf(example).MatchString(text) {
			return
		}
		require.True(t, time.Now().Before(end), "%s shows\n%s\ninstead of\n%s", link, text, example)
	}
}

// patternOf matches the lines of an example in their order. Other output may come in between.
func patternOf(example string) *regexp.Regexp {
	var pattern string
	for line := range strings.Lines(example) {
		pattern += regexp.QuoteMeta(strings.TrimSpace(line)) + "(?s:.*)"
	}
	return regexp.MustCompile(regexp.MustCompile(" *… *").ReplaceAllString(pattern, ".*"))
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

// follow types the commands of an example, and waits for its output.
func (s *terminal) follow(t *testing.T, example string) {
	t.Helper()
	var commands, output string
	for line := range strings.Lines(example) {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			commands += command
		} else {
			output += line
		}
	}
	// A reader is slower than this test, so commands that only look may be repeated.
	looks := regexp.MustCompile("^(ferry message browse|ferry trace|wc) ").MatchString(commands)
	want, from := patternOf(output), len(s.output())
	s.run(t, commands)
	for end := time.Now().Add(patience); !want.MatchString(s.output()[from:]); time.Sleep(poll) {
		require.True(t, time.Now().Before(end), "the output differs from\n%s", example)
		if looks {
			s.run(t, commands)
		}
	}
}
