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
// it says how, or record-commands.sh in the directory above.
func released(commit, name string) string { return filepath.Join("testdata", "released", commit, name) }

// releasesWithFlags are the releases whose command line is recorded.
var releasesWithFlags = []string{"80cf660b", "3b8d04a4", "0ea65b3a", "0064380b", "d99f8c0c", "88edaa1e", "3226c39e", "f0fe39af"}

// hasLargeMessages reports whether a release is 0.4.0 or later. Since then the default of --message-max
// follows the memory limit.
func hasLargeMessages(commit string) bool {
	return !slices.Contains([]string{"a5fe9ad", "80cf660b", "3b8d04a4"}, commit)
}

// hasVersion6 reports whether a release is 0.6.0 or later. Since then the default of --trace-events follows
// the memory limit too. These two are the only changed defaults, and never lower than they were.
func hasVersion6(commit string) bool {
	return hasLargeMessages(commit) && commit != "0ea65b3a" && commit != "0064380b"
}

// missingLines returns the lines of a file of a release that are not among the present ones.
func missingLines(t *testing.T, commit, name string, least int, present []string) []string {
	text, err := os.ReadFile(released(commit, name))
	require.NoError(t, err)
	recorded := strings.Split(strings.TrimSpace(string(text)), "\n")
	require.GreaterOrEqual(t, len(recorded), least, "%s is cut off", name)
	return slices.DeleteFunc(recorded, func(line string) bool { return slices.Contains(present, line) })
}

// Every command of a release keeps its arguments, and every flag its name, shorthand, type,
// default and variable. New ones may be added.
func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	for _, commit := range releasesWithFlags {
		present := describeCommands()
		for i := range present {
			if !hasVersion6(commit) {
				present[i] = strings.Replace(present[i], `--trace-events int default=""`, `--trace-events int default="100000"`, 1)
			}
			if !hasLargeMessages(commit) {
				present[i] = strings.Replace(present[i], `--message-max size default=""`, `--message-max size default="1MiB"`, 1)
			}
		}
		missing := missingLines(t, commit, "commands.txt", 500, present)
		if !hasFaultSuite() {
			missing = slices.DeleteFunc(missing, func(line string) bool { return strings.HasPrefix(line, "ferry jepsen ") })
		}
		require.Empty(t, missing, "these have changed since %s, or are gone", commit)
	}
}

// The settings of a server keep their values, whether they are defaults or come from the file that
// a release has printed.
func TestReleasedSettingsStay(t *testing.T) {
	for _, commit := range releasesWithFlags {
		given := []string{"--node", "n1", "--memory-limit", "1GiB"} // their defaults depend on the machine
		if !hasVersion6(commit) {
			given = append(given, "--trace-events", "100000")
		}
		if !hasLargeMessages(commit) {
			given = append(given, "--message-max", "1MiB")
		}
		for _, flags := range [][]string{given, {"--config", released(commit, "settings.yml")}} {
			r := ferry(t, nil, "", append([]string{"server", "--print-config"}, flags...)...)
			require.Equal(t, ExitOK, r.code, r.err)
			require.Empty(t, missingLines(t, commit, "settings.yml", 40, strings.Split(r.out, "\n")), flags)
		}
	}
}

// The list of issuers for single sign-on, which only a file can have, keeps its keys and values.
func TestReleasedIssuersStay(t *testing.T) {
	for _, commit := range []string{"88edaa1e", "3226c39e", "f0fe39af"} {
		r := ferry(t, nil, "", "server", "--print-config", "--config", released(commit, "issuers.yml"))
		require.Equal(t, ExitOK, r.code, r.err)
		require.Empty(t, missingLines(t, commit, "issuers.yml", 20, strings.Split(r.out, "\n")))
	}
}
