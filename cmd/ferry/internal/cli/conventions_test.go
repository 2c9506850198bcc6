package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/server/config"
)

func TestEveryDurationTakesDaysAndEverySizeAUnit(t *testing.T) {
	aboutBytes := regexp.MustCompile(`\bbytes\b`)
	durations, sizes := 0, 0
	for _, c := range withSubcommands(commandTree()) {
		if c.Name() == "server" {
			continue // its flags are read together with its file: see the next test
		}
		c.Flags().VisitAll(func(f *pflag.Flag) {
			switch kind := f.Value.Type(); {
			case kind == "duration":
				durations++
				require.NoError(t, f.Value.Set("7d"), "%s --%s", c.CommandPath(), f.Name)
				require.Regexp(t, "^168h", f.Value.String())
				require.ErrorContains(t, flagError(c, c.Flags().Set(f.Name, "7")), "such as 30s, 1h30m or 7d")
			case kind == "size", strings.Contains(kind, "int") && aboutBytes.MatchString(f.Usage):
				sizes++
				require.NoError(t, f.Value.Set("1MB"), "%s --%s", c.CommandPath(), f.Name)
				require.Contains(t, []string{"1000000", "1MB"}, f.Value.String())
				require.ErrorContains(t, flagError(c, c.Flags().Set(f.Name, "1G")), "such as 64MiB or 1GB")
			}
		})
	}
	require.Greater(t, durations, 30)
	require.Greater(t, sizes, 2)
}

func TestSettingsOfANodeTakeUnits(t *testing.T) {
	r := ferry(t, map[string]string{"FERRY_SNAPSHOT_BYTES": "1GB"}, "", "server", "--print-config", "--node", "n1", "--disk-low", "5%,2GB", "--shutdown-timeout", "0.0005d")
	require.Equal(t, ExitOK, r.code, r.err)
	for _, want := range []string{"snapshot-bytes: 1GB", "5%,2GB", "shutdown-timeout: 43.2s"} {
		require.Contains(t, r.out, want)
	}
	r = ferry(t, nil, "", "server", "--print-config", "--store-deadline", "7d")
	require.Contains(t, r.err, "168h0m0s is not between "+config.TimeoutMin.String())
}

func TestEveryListIsAlsoLs(t *testing.T) {
	root, lists := commandTree(), 0
	for _, c := range withSubcommands(root) {
		if c.Name() == "list" {
			lists++
			found, _, err := root.Find(append(strings.Fields(pathOf(c.Parent())), "ls"))
			require.NoError(t, err)
			require.Same(t, c, found)
		}
	}
	require.Greater(t, lists, 5)
}

func TestTheVersionFlagPrintsTheVersion(t *testing.T) {
	require.Equal(t, ferry(t, nil, "", "version"), ferry(t, nil, "", "--version"))
}
