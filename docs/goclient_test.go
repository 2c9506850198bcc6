package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// goClientFiles writes the Go code of go-client.md to main.go and main_test.go, and returns their
// paths. A block without a package clause continues the file before it.
func goClientFiles(t *testing.T) (paths []string) {
	var sources []string
	for _, block := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(read(t, "guides/go-client.md"), -1) {
		if strings.HasPrefix(block[1], "package ") {
			sources = append(sources, "")
		}
		require.NotEmpty(t, sources, "the first block has no package clause")
		sources[len(sources)-1] += block[1]
	}
	require.Len(t, sources, 2, "the page has a program and its test")
	dir := t.TempDir()
	for i, name := range []string{"main.go", "main_test.go"} {
		paths = append(paths, filepath.Join(dir, name))
		require.NoError(t, os.WriteFile(paths[i], []byte(sources[i]), 0o600))
	}
	return paths
}

func TestCodeOfGoClientCompiles(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", append([]string{"vet"}, goClientFiles(t)...)...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// TestGoNamesOfPagesExist checks the names of package client in the text of pages.
func TestGoNamesOfPagesExist(t *testing.T) {
	names := declared(t, "../client")
	of := map[string]string{"client": "", "conn": "Conn.", "consumer": "Consumer.", "d": "Delivery."}
	for _, page := range []string{"../README.md", "guides/go-client.md", "reference/queue-settings.md", "reference/semantics.md", "guides/work-queues.md", "guides/retries.md", "guides/dead-letters.md", "guides/publish-subscribe.md", "guides/request-reply.md", "guides/ordering.md", "guides/ttl-and-delays.md", "guides/exactly-once.md", "guides/backpressure.md", "reference/errors.md"} {
		uses := regexp.MustCompile(`\b(client|conn|consumer|d)\.([A-Z]\w+)`).FindAllStringSubmatch(read(t, page), -1)
		require.NotEmpty(t, uses, page)
		for _, use := range uses {
			embedded := use[1] == "d" && names["Message."+use[2]]
			assert.True(t, names[of[use[1]]+use[2]] || embedded, "%s: there is no %s", page, use[0])
		}
	}
}
