package cli

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// completions returns what a shell gets for a line, without the directive.
func completions(t *testing.T, url, line string) string {
	t.Helper()
	r := ferry(t, map[string]string{"FERRY_URL": url}, "", append([]string{"__complete"}, strings.Split(line, " ")...)...)
	require.Equal(t, ExitOK, r.code, r.err)
	require.Equal(t, "Completion ended with directive: ShellCompDirectiveNoFileComp\n", r.err, line)
	return strings.Join(strings.Fields(strings.TrimSuffix(r.out, ":4\n")), " ")
}

// stopOnWrite is an output that interrupts its command.
type stopOnWrite context.CancelFunc

func (stop stopOnWrite) Write(p []byte) (int, error) {
	stop()
	return len(p), nil
}

// This test is not parallel, because completion waits only a second for names.
func TestEverydayCommands(t *testing.T) {
	url := "ferry://" + doortest.Start(t).Config.Listen
	run := func(t *testing.T, code int, in string, args ...string) ran {
		t.Helper()
		r := ferry(t, map[string]string{"FERRY_URL": url}, in, args...)
		require.Equal(t, code, r.code, "ferry %q: %s%s", args, r.out, r.err)
		return r
	}
	run(t, ExitOK, "", "queue", "create", "orders", "--ttl", "7d", "--max-bytes", "1GB", "--timeout", "1d")
	run(t, ExitOK, "", "topic", "create", "offers")
	run(t, ExitOK, "", "exchange", "create", "outside")

	t.Run("units", func(t *testing.T) {
		var q struct {
			TTLMillis int64  `json:"ttl_ms"`
			MaxBytes  uint64 `json:"max_bytes"`
		}
		require.NoError(t, json.Unmarshal([]byte(run(t, ExitOK, "", "queue", "show", "orders", "--json").out), &q))
		require.EqualValues(t, 7*24*3600*1000, q.TTLMillis)
		require.EqualValues(t, 1e9, q.MaxBytes)
	})
	t.Run("whoami", func(t *testing.T) {
		require.Regexp(t, `^User: +anonymous\nLogin: +without credentials\nRights: +all, because the cluster has no users\nNode: +\w+\n`, run(t, ExitOK, "", "whoami").out)
		require.Contains(t, run(t, ExitOK, "", "whoami", "--json").out, `"login":"none","without_users":true,"rights":{"admin":true,`)
	})
	t.Run("top", func(t *testing.T) {
		run(t, ExitOK, "a\nb\nc\n", "publish", "orders", "--lines")
		run(t, ExitOK, "", "consume", "orders", "--count", "1")
		var f view.Top
		require.NoError(t, json.Unmarshal([]byte(run(t, ExitOK, "", "top", "ord", "-n", "1", "--interval", "100ms", "--json").out), &f))
		require.Len(t, f.Nodes, 1)
		require.Len(t, f.Queues, 1)
		require.EqualValues(t, 2, f.Total.Ready)
		require.Equal(t, new(0.0), f.Total.Delivered, "the node counts deliveries")
		require.Contains(t, run(t, ExitUsage, "", "top", "--sort", "colour", "--interval", "0").err, "2 mistakes")
	})
	t.Run("a body cannot control the terminal", func(t *testing.T) {
		const body = "\x1b]52;c;aGk=\a\x1b[31m\u009b\u202e\tü"
		run(t, ExitOK, "", "queue", "create", "bodies")
		show := func(s Streams, args ...string) string {
			var out strings.Builder
			s.Out, s.Err, s.Env = &out, io.Discard, func(string) (string, bool) { return "", false }
			require.Equal(t, ExitOK, Run(t.Context(), args, s))
			return out.String()
		}
		consume := func(s Streams, flags ...string) string {
			run(t, ExitOK, "", "publish", "bodies", body)
			return show(s, append([]string{"consume", "bodies", "--count", "1", "--idle", patience, "--url", url}, flags...)...)
		}
		screen := Streams{Screen: true, Color: true}
		require.Equal(t, `\x1b]52;c;aGk=\x07\x1b[31m\u009b\u202e`+"\tü\n", consume(screen))
		require.Equal(t, body+"\n", consume(Streams{Terminal: true}), "a pipe")
		text := consume(screen, "--json")
		require.NotContains(t, text, "\u202e")
		var d struct{ Body string }
		require.NoError(t, json.Unmarshal([]byte(text), &d))
		require.Equal(t, body, d.Body)
		require.Contains(t, show(screen, "design", "q", "--rate", "10", "--handler", "1s"), "\x1b[1m")
	})
	t.Run("the command of --exec keeps only its colors and progress line", func(t *testing.T) {
		const passes, script = "\x1b[1;32mPASS\x1b[0m 10%\r50%", `body=$(cat); printf %s "$body"; printf %s "$body" >&2`
		const body, want = passes + "\x1b]0;title\a\x1b[2J", passes + `\x1b]0;title\x07\x1b[2J`
		run(t, ExitOK, "", "queue", "create", "jobs")
		work := func(ctx context.Context, out, log io.Writer, args ...string) int {
			s := Streams{Out: out, Err: log, Screen: true, Terminal: true, Env: func(string) (string, bool) { return "", false }}
			return Run(ctx, append(args, "jobs", "--exec", script, "--url", url), s)
		}
		var out, log strings.Builder
		run(t, ExitOK, "", "publish", "jobs", body)
		require.Equal(t, ExitOK, work(t.Context(), &out, &log, "consume", "--count", "1", "--idle", patience))
		require.Equal(t, want, out.String())
		require.Equal(t, want, log.String())

		log.Reset()
		run(t, ExitOK, "", "publish", "jobs", body)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		require.Equal(t, ExitOK, work(ctx, stopOnWrite(stop), &log, "reply"))
		require.Contains(t, log.String(), want)
	})
	t.Run("completion", func(t *testing.T) {
		for line, want := range map[string]string{
			"consume o": "orders orders.dlq", "publish o": "offers orders orders.dlq", "queue show orders.": "orders.dlq",
			"topic delete ": "offers", "exchange show ou": "outside", "exchange bind outside ord": "orders orders.dlq", "top or": "orders orders.dlq",
			"dlq redrive orders --to orders.": "orders.dlq", "user grant ": "anonymous",
			"queue create o": "", "topic subscribe offers o": "", "publish orders o": "", "consume orders o": "",
		} {
			require.Equal(t, want, completions(t, url, line), line)
		}
		require.Equal(t, "offers", completions(t, "nonsense", "topic show --url "+url+" o"))
	})
}

func TestCompletionIsSilentWithoutAnAnswer(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	url := "ferry://" + l.Addr().String()
	require.Empty(t, completions(t, url, "consume "), "it accepts, and says nothing")
	require.NoError(t, l.Close())
	require.Empty(t, completions(t, url, "consume "))
	require.Empty(t, completions(t, "nonsense", "consume "))
	n := newFakeNode(t)
	require.Empty(t, completions(t, n.url, "consume --credentials missing.cred "))
	n.change(func() { n.refuses = api.CodeDenied })
	require.Empty(t, completions(t, n.url, "consume "))
}

func TestCompletionOffersOnlyNamesThatMeanNothingToAShell(t *testing.T) {
	n := newFakeNode(t)
	n.replies[transport.QueryQueues] = transport.QueueList{Queues: []api.QueueInfo{{Name: "$HOME"}, {Name: "a\nb"}, {Name: "fine"}}}
	require.Equal(t, "fine", completions(t, n.url, "consume "))
}

// Cobra keeps the completions of flags in a global map, and with them all commands. Tests run thousands in one process.
func TestOnlyAShellsRequestRegistersCompletions(t *testing.T) {
	for first, want := range map[string]bool{"queue": false, "__complete": true, "__completeNoDesc": true} {
		a := &app{args: []string{first}, Streams: Streams{Env: func(string) (string, bool) { return "", false }}}
		c, _, err := a.root().Find([]string{"queue", "create"})
		require.NoError(t, err)
		for _, flag := range []string{"output", "retry", "dead-letter-to"} {
			_, registered := c.GetFlagCompletionFunc(flag)
			require.Equal(t, want, registered, "%s --%s", first, flag)
		}
	}
}
