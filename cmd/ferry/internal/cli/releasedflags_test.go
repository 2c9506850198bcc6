package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// released returns the path of a file that a released build has written. The record.sh beside
// it says how, or record-commands.sh in the folder above.
func released(commit, name string) string { return filepath.Join("testdata", "released", commit, name) }

// missingLines returns the lines of a file of the last release that are not among the present ones.
func missingLines(t *testing.T, name string, least int, present []string) []string {
	text, err := os.ReadFile(released("80cf660b", name))
	require.NoError(t, err)
	recorded := strings.Split(strings.TrimSpace(string(text)), "\n")
	require.GreaterOrEqual(t, len(recorded), least, "%s is cut off", name)
	return slices.DeleteFunc(recorded, func(line string) bool { return slices.Contains(present, line) })
}

// Every command of the last release keeps its arguments, and every flag its name, shorthand, type,
// default and variable. New ones may be added.
func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	require.Empty(t, missingLines(t, "commands.txt", 500, describeCommands()), "these have changed, or are gone")
}

// The settings of a server keep their values, whether they are defaults or come from the file that
// the last release has printed.
func TestReleasedSettingsStay(t *testing.T) {
	for _, flags := range [][]string{
		{"--node", "n1", "--memory-limit", "1GiB"}, // their defaults depend on the machine
		{"--config", released("80cf660b", "settings.yml")},
	} {
		r := ferry(t, nil, "", append([]string{"server", "--print-config"}, flags...)...)
		require.Equal(t, ExitOK, r.code, r.err)
		require.Empty(t, missingLines(t, "settings.yml", 40, strings.Split(r.out, "\n")), flags)
	}
}
