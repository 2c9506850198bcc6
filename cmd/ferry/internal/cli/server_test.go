package cli

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestServerHelpHasEveryFlagInAGroupAndFitsATerminal(t *testing.T) {
	help := ferry(t, nil, "", "server", "--help").out
	var heading string
	groups := map[string][]string{}
	for line := range strings.SplitSeq(help, "\n") {
		assert.LessOrEqual(t, len(line), 80, line)
		if rest, ok := strings.CutPrefix(line, "  --"); ok {
			name := strings.Fields(rest)[0]
			groups[name] = append(groups[name], heading)
		} else if !strings.HasPrefix(line, " ") {
			heading = line
		}
	}
	assert.Contains(t, help, "[flags]\n\nCommon:\n")
	unwrapped := strings.Join(strings.Fields(help), " ")
	new(app).server().Flags().VisitAll(func(f *pflag.Flag) {
		assert.Len(t, groups[f.Name], 1, f.Name)
		assert.Contains(t, unwrapped, f.Usage)
		if f.Name != "print-config" {
			assert.NotContains(t, groups[f.Name], "Other:", f.Name)
		}
	})
}

func TestDiskLowOfAFewBytesIsAcceptedWithAWarning(t *testing.T) {
	for mark, warns := range map[string]bool{"2,5%": true, "5": true, "0": false, "5%": false, "5%,1GiB": false, "8MiB": false} {
		r := ferry(t, nil, "", "server", "--bootstrap-expect", "1", "--disk-low", mark, "--print-config")
		require.Equal(t, ExitOK, r.code, r.err)
		require.Equal(t, warns, strings.Contains(r.err, "Warning: --disk-low"), "%s: %s", mark, r.err)
	}
}
