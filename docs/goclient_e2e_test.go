//go:build e2e

package docs

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestTheTestOfGoClientPasses runs the test of go-client.md.
func TestTheTestOfGoClientPasses(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"test", "-count=1", "-v"}, goClientFiles(t)...)...)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "--- PASS: Test")
}
