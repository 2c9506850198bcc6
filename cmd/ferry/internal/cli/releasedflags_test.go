package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// released returns the path of a file that a released build has written. The record.sh beside
// it says how, or a script in the directory above.
func released(commit, name string) string { return filepath.Join("testdata", "released", commit, name) }

// lastRelease is the commit of the only release whose command line and client are recorded.
const lastRelease = "c39d8892"

// missingLines returns the lines of a file of the last release that are not among the present ones.
func missingLines(t *testing.T, name string, least int, present []string) []string {
	text, err := os.ReadFile(released(lastRelease, name))
	require.NoError(t, err)
	recorded := strings.Split(strings.TrimSpace(string(text)), "\n")
	require.GreaterOrEqual(t, len(recorded), least, "%s is cut off", name)
	return slices.DeleteFunc(recorded, func(line string) bool { return slices.Contains(present, line) })
}

// removedFlags assigned a user to a shard.
var removedFlags = regexp.MustCompile(`^ferry (shard (create|assign|unassign)|backup split) --user `)

// Every command of the last release keeps its arguments, and every flag its name, shorthand, type,
// default and variable. New ones may be added.
func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	present := describeCommands()
	for i := range present {
		// The release printed a default that `ferry design` no longer used.
		present[i] = strings.Replace(present[i], `--throughput number default="11800"`, `--throughput number default="66600"`, 1)
	}
	missing := missingLines(t, "commands.txt", 500, present)
	missing = slices.DeleteFunc(missing, removedFlags.MatchString)
	if !hasFaultSuite() {
		missing = slices.DeleteFunc(missing, func(line string) bool { return strings.HasPrefix(line, "ferry jepsen ") })
	}
	require.Empty(t, missing, "these have changed since the last release, or are gone")
}

// The settings of a server keep their values, whether they are defaults or come from the file that
// the last release has printed.
func TestReleasedSettingsStay(t *testing.T) {
	given := []string{"--node", "n1", "--memory-limit", "1GiB"} // their defaults depend on the machine
	for _, flags := range [][]string{given, {"--config", released(lastRelease, "settings.yml")}} {
		r := ferry(t, nil, "", append([]string{"server", "--print-config"}, flags...)...)
		require.Equal(t, ExitOK, r.code, r.err)
		require.Empty(t, missingLines(t, "settings.yml", 40, strings.Split(r.out, "\n")), flags)
	}
}

// The list of issuers for single sign-on, which only a file can have, keeps its keys and values.
func TestReleasedIssuersStay(t *testing.T) {
	r := ferry(t, nil, "", "server", "--print-config", "--config", released(lastRelease, "issuers.yml"))
	require.Equal(t, ExitOK, r.code, r.err)
	require.Empty(t, missingLines(t, "issuers.yml", 20, strings.Split(r.out, "\n")))
}
