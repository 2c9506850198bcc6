package remedy

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestUsualCommandsAreWrittenAsOneTypesThem(t *testing.T) {
	redrive := Ferry("dlq redrive", "orders.dlq")
	require.Equal(t, "ferry dlq redrive orders.dlq --all --error 'HTTP 503'", redrive.Flag("--all").Flag("--error", "HTTP 503").String())
	require.Equal(t, "ferry dlq redrive orders.dlq", redrive.String())
	require.Equal(t, "ferry dlq redrive --dry-run -- --all", Ferry("dlq redrive", "--all").Flag("--dry-run").String())
	require.Empty(t, redrive.Loss())
	require.Contains(t, redrive.Flag("--reset").Loss(), "are lost")
	require.Contains(t, Ferry("queue purge", "orders").Loss(), "permanently deletes")
}

// A real shell reads the command, and the flag parser of the program reads the arguments.
func FuzzNamesArriveUnchanged(f *testing.F) {
	for _, name := range []string{
		"orders", "", "-h", "--force", "--", "two  words", "it's", "$(echo no)", "`echo no`", "a;echo no", "*", "~", "{a,b}", "#", "!!", `a\nb`,
		"line\nbreak", "'\n;echo no;'", "\r\n", "tab\t1", "\x1b[31m", "\x017", "\xff\xfe", "a\u202eb", "a\u00a0b", "größe", "end\\\n",
	} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		if !Fits(name) {
			return
		}
		line := Ferry("resume", name, "second").Flag("--error", name).String()
		require.False(t, strings.ContainsFunc(line, isInvisible), "%q", line)
		shell := exec.Command("bash", "-c", `ferry() { printf '%s\0' "$@"; }; `+line)
		shell.Dir = t.TempDir()
		out, err := shell.Output()
		require.NoError(t, err, line)

		flags := pflag.NewFlagSet("ferry", pflag.ContinueOnError)
		value := flags.String("error", "none", "")
		require.NoError(t, flags.Parse(strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00")), line)
		require.Equal(t, []string{"resume", name, "second"}, flags.Args(), line)
		require.Equal(t, name, *value, line)
	})
}
