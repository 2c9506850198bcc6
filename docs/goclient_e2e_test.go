//go:build e2e

package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// TestTheTestOfGoClientPasses runs the test of go-client.md, which reads the output of ferry dev.
func TestTheTestOfGoClientPasses(t *testing.T) {
	program, err := nodes.Build(t.TempDir())
	require.NoError(t, err)
	bin := t.TempDir()
	require.NoError(t, os.Symlink(program, filepath.Join(bin, "ferry")))
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"test", "-count=1", "-v"}, goClientFiles(t)...)...)
	cmd.Env = append(os.Environ(), "PATH="+bin+string(os.PathListSeparator)+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "--- PASS: Test")
}
