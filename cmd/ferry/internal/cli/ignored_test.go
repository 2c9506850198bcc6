package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestEveryRepeatedTextFlagIsNamed(t *testing.T) {
	for _, c := range withSubcommands(commandTree()) {
		c.Flags().VisitAll(func(f *pflag.Flag) {
			var said strings.Builder
			a := &app{Streams: Streams{Err: &said}, args: []string{"--" + f.Name + "=a", "--" + f.Name + "=b"}}
			a.noteRepeatedFlags(c)
			if f.Value.Type() == "string" && f.Name != "timeout" && f.Name != "output" {
				require.Contains(t, said.String(), f.Name+` is given more than once, and only the last counts`, c.CommandPath())
			} else {
				require.Empty(t, said.String(), c.CommandPath())
			}
		})
	}
}

func TestInputWithoutEffectGetsANote(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	file := filepath.Join(t.TempDir(), "lines")
	require.NoError(t, os.WriteFile(file, []byte("1\n2\n3\n"), 0o600))
	lines, window := " --lines --file "+file, " --dedup-window 1h --dedup-capacity 9"
	x.ok("queue create plain", "queue create jobs --unique", "queue create window"+window, "exchange create x",
		"topic create events", "topic subscribe events once --filter u --unique",
		"topic create checked"+window, "topic subscribe checked all",
		"cron add lost m --at @yearly --to events --subject a", "cron add kept m --at @yearly --to events --subject b")
	for _, c := range [][2]string{
		{"topic subscribe events sub --filter a --filter b", "one queue for each filter"},
		{"exchange bind x plain --key a --key=b", "once for each"},
		{"exchange bind x plain --key b --key b", ""},
		{"exchange publish x m --key a --key b", ""},
		{"publish plain --group a -- --group=b", ""},

		{"publish events m --subject a", "1 message reached no queue: no subscription matches --subject a."},
		{"publish events m -o json", "1 message reached no queue: no subscription matches"},
		{"publish events --subject a" + lines, "3 messages reached no queue"},
		{"publish events m --subject a --no-confirm", "reached no queue"},
		{"publish missing --no-confirm" + lines, "no queue or topic missing"},
		{"cron run lost", "reached no queue"},
		{"cron run kept", ""},
		{"publish events m --subject b", ""},
		{"publish events --subject b" + lines, ""},
		{"publish checked m --no-confirm", ""},
		{"publish plain m --no-confirm", ""},
		{"publish plain" + lines, ""},

		{"publish plain m --dedup-id 1", "queue plain ignores --dedup-id"},
		{"publish plain m --dedup-id 1 --no-confirm", "queue plain ignores --dedup-id"},
		{"publish events m --dedup-id 1 --subject b", "topic events ignores --dedup-id"},
		{"exchange publish x m --dedup-id 1 --key b", "exchange x ignores --dedup-id"},
		{"exchange bind x jobs --key b", ""},
		{"exchange publish x m --dedup-id 2 --key b", ""},
		{"publish jobs m --dedup-id 1", ""},
		{"publish window m --dedup-id 1", ""},
		{"publish checked m --dedup-id 1", ""},
		{"publish checked m --dedup-id 1", ""},
		{"publish events m --dedup-id 1 --subject u", ""},
		{"publish events m --dedup-id 1 --subject u", "the same unique job"},
	} {
		r := x.run(ExitOK, c[0])
		assert.Contains(t, r.err, c[1], c[0])
		assert.Equal(t, c[1] == "", r.err == "", "%s: %s", c[0], r.err)
		assert.NotContains(t, r.out, "Note", c[0])
	}
	assert.Contains(t, x.run(ExitNoResponder, "request plain m --dedup-id 1").err, "queue plain ignores --dedup-id")
}
