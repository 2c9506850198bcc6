//go:build e2e

package cli

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// The slim build, which the image has, contains no package of the fault suite,
// and `ferry jepsen` names the build that does.
func TestSlimBuildHasNoFaultSuite(t *testing.T) {
	t.Parallel()
	const program = "github.com/ferrymq/ferrymq/cmd/ferry"
	packages, err := exec.Command("go", "list", "-deps", "-tags", "slim", program).Output()
	require.NoError(t, err)
	require.Contains(t, string(packages), program)
	require.NotContains(t, string(packages), "ferrymq/jepsen")

	ferry := filepath.Join(t.TempDir(), "ferry")
	text, err := exec.Command("go", "build", "-tags", "slim", "-o", ferry, program).CombinedOutput()
	require.NoError(t, err, string(text))
	for _, args := range [][]string{{"jepsen"}, {"jepsen", "run", "--seed", "7"}} {
		c := exec.Command(ferry, args...)
		text, err = c.CombinedOutput()
		require.Equal(t, ExitFailed, c.ProcessState.ExitCode(), "%v", err)
		require.Contains(t, string(text), "the ordinary Linux build, bin/ferry of `make build`, has it")
	}
}
