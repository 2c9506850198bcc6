//go:build e2e

package client

import (
	"os/exec"
	"testing"
)

// A program that compiles with a release compiles with this build. testdata/released has a program
// for each release that uses every name of its packages for users, and the command that wrote them.
func TestProgramsOfReleasesCompile(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"a5fe9ad", "80cf660b", "3b8d04a4", "0ea65b3a", "0064380b", "d99f8c0c", "88edaa1e", "3226c39e", "f0fe39af"} {
		build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-o", t.TempDir(), "./testdata/released/"+release)
		if out, err := build.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", release, err, out)
		}
	}
}
