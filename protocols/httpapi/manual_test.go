//go:build e2e

package httpapi_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

const manual = "../../docs/guides/http.md"

// The examples with curl run in the order of their page, and print what it shows. It needs bash, curl and jq.
func TestTheExamplesWithCurlRun(t *testing.T) {
	t.Parallel()
	t.Run("without users", func(t *testing.T) {
		runExamples(t, manual, "http://127.0.0.1:7703", doortest.Start(t).URL, t.TempDir())
	})
	t.Run("with a token", func(t *testing.T) {
		node, dir := doortest.StartSecure(t), t.TempDir()
		token := node.AddUser(&access.User{Name: "shop", Publish: []string{"orders"}})
		ca, err := os.ReadFile(node.Config.TLSCA)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "shop.cred"), append([]byte("token: "+token+"\n"), ca...), 0o600))
		runExamples(t, manual, "https://localhost:7703", node.URL, dir)
	})
}

// runExamples runs the blocks of a page that are for a node at the address shown, as one script.
// A block is for plain HTTP unless it names another address.
func runExamples(t *testing.T, path, shown, actual, dir string) {
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	var script, want strings.Builder
	for _, block := range regexp.MustCompile("(?s)```console\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		if !strings.Contains(block[1], "curl ") || strings.Contains(block[1], "https://") != strings.HasPrefix(shown, "https://") {
			continue
		}
		for line := range strings.Lines(block[1]) {
			if command, ok := strings.CutPrefix(line, "$ "); ok || strings.HasPrefix(line, "    ") {
				script.WriteString(strings.ReplaceAll(command, shown, actual))
			} else {
				want.WriteString(line)
			}
		}
	}
	require.Contains(t, script.String(), actual)
	require.NotContains(t, script.String(), ":7703")
	bash := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", script.String())
	bash.Dir, bash.Env = dir, []string{"PATH=" + os.Getenv("PATH")}
	var stderr strings.Builder
	bash.Stderr = &stderr
	got, err := bash.Output()
	require.NoError(t, err, "%s%s", got, &stderr)
	ids := regexp.MustCompile(`\b0-\d+-\d+\b`)
	pattern := regexp.QuoteMeta(ids.ReplaceAllString(want.String(), "…"))
	require.Regexp(t, "^"+strings.ReplaceAll(pattern, "…", "[^\n]*")+"$", string(got))
}
