//go:build e2e

package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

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

// TestTheTestOfGoClientPasses runs the test of go-client.md.
func TestTheTestOfGoClientPasses(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"test", "-count=1", "-v"}, goClientFiles(t)...)...)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "--- PASS: Test")
}
