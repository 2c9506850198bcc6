package nodestest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// releases returns the programs of the releases, one for each machine version from 1 on. The Makefile has
// the list, and builds the programs that a target needs.
func releases(t testing.TB) []string {
	t.Helper()
	programs := filepath.SplitList(os.Getenv("FERRY_RELEASES"))
	require.NotEmpty(t, programs, "FERRY_RELEASES is not set: use make test-upgrade")
	return programs
}

// LastReleasedVersion returns the machine version of the last release.
func LastReleasedVersion(t testing.TB) int {
	t.Helper()
	return len(releases(t))
}

// Release returns the program of the last release whose newest machine version is the given one.
func Release(t testing.TB, machineVersion int) string {
	t.Helper()
	programs := releases(t)
	require.LessOrEqual(t, machineVersion, len(programs), "no release has this machine version")
	program := programs[machineVersion-1]
	require.FileExists(t, program, "make test-upgrade builds the programs of all releases")
	return program
}
