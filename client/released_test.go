//go:build e2e

package client

import (
	"os/exec"
	"testing"
)

// A program that compiles with a release compiles with this build. Each program in testdata/released
// uses every name that its release has for users, and the command generate wrote it. The last release's program
// has all lines of the earlier ones, except for names of the package transport that only the first release uses.
func TestProgramsOfReleasesCompile(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"a5fe9ad", "f0fe39af"} {
		build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-o", t.TempDir(), "./testdata/released/"+release)
		if out, err := build.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", release, err, out)
		}
	}
}
