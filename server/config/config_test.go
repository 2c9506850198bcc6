package config

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/sys/memory"
)

// load runs Load with arguments, an environment and a file's text ("": none).
func load(t *testing.T, args []string, env map[string]string, file string) (*Config, error) {
	t.Helper()
	if file != "" {
		path := filepath.Join(t.TempDir(), "ferry.yaml")
		require.NoError(t, os.WriteFile(path, []byte(file), 0o600))
		args = append(args, "--config", path)
	}
	set := pflag.NewFlagSet("server", pflag.ContinueOnError)
	flags := Register(set)
	require.NoError(t, set.Parse(args))
	return Load(flags, func(name string) (string, bool) { v, ok := env[name]; return v, ok })
}

func TestFileInWindows1252IsRefusedWithItsLine(t *testing.T) {
	_, err := load(t, nil, nil, "node: n1\ndata: gr\xfc\xdfe\n")
	require.ErrorContains(t, err, "ferry.yaml:2: the line is not UTF-8")
}

func TestPrecedence(t *testing.T) {
	const file = "raft-commit-timeout: 61ms\nnode: from-file\nlog-level: debug\n"
	env := map[string]string{"FERRY_NODE": "from-env", "FERRY_RAFT_COMMIT_TIMEOUT": "62ms", "FERRY_LOG_FORMAT": ""}
	c, err := load(t, []string{"--raft-commit-timeout", "63ms"}, env, file)
	require.NoError(t, err)
	require.Equal(t, 63*time.Millisecond, c.CommitTimeout, "flag")
	require.Equal(t, "from-env", c.Node, "environment")
	require.Equal(t, "debug", c.LogLevel, "file")
	require.Equal(t, "text", c.LogFormat, "default; an empty variable says nothing")
}

func TestDerivedAddresses(t *testing.T) {
	c, err := load(t, []string{"--listen", "0.0.0.0:7700", "--advertise", "one:7700", "--gossip", "10.0.0.1:7701", "--without-cluster-key"}, nil, "")
	require.NoError(t, err)
	require.Equal(t, "one:7700", c.AdvertiseClient)
	require.Equal(t, "10.0.0.1:7701", c.AdvertiseGossip)
	require.NotEmpty(t, c.Node)
}

func TestLists(t *testing.T) {
	for name, given := range map[string]struct {
		args []string
		env  map[string]string
		file string
	}{
		"repeated flag":   {args: []string{"--join", "a:1", "--join", "b:2"}},
		"commas":          {args: []string{"--join", "a:1, b:2"}},
		"environment":     {env: map[string]string{"FERRY_JOIN": "a:1,b:2"}},
		"file, sequence":  {file: "join: [\"a:1\", \"b:2\"]\n"},
		"file, one value": {file: "join: a:1,b:2\n"},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := load(t, given.args, given.env, given.file)
			require.NoError(t, err)
			require.Equal(t, []string{"a:1", "b:2"}, c.Join)
		})
	}
}

// Each mistake has an error that names the setting and the reason.
func TestMistakes(t *testing.T) {
	for _, c := range []struct {
		args []string
		env  map[string]string
		file string
		want string
	}{
		{args: []string{"--node", "a b"}, want: `--node: "a b" is not a valid name`},
		{args: []string{"--node", strings.Repeat("n", NodeNameMax+1)}, want: "--node"},
		{args: []string{"--data", ""}, want: "--data: is empty"},
		{args: []string{"--listen", "7700"}, want: `--listen: "7700" is no host:port`},
		{args: []string{"--listen", "a:99999"}, want: "--listen: \"a:99999\" has no port"},
		{args: []string{"--listen", "0.0.0.0:1"}, want: "--advertise: required"},
		{args: []string{"--listen", ":1"}, want: "--advertise: required"},
		{args: []string{"--advertise", "[::]:1"}, want: "--advertise: other machines cannot connect to [::]:1"},
		{args: []string{"--advertise-client", "x"}, want: `--advertise-client: "x" is no host:port`},
		{args: []string{"--gossip", "0.0.0.0:1"}, want: "--advertise-gossip: required"},
		{args: []string{"--http", ""}, want: "--http"},
		{args: []string{"--join", "x"}, want: "--join"},
		{args: []string{"--bootstrap-expect", "10"}, want: "--bootstrap-expect: 10 is not between"},
		{args: []string{"--bootstrap-expect", "3"}, want: "--join: required"},
		{args: []string{"--bootstrap-expect", "three"}, want: `--bootstrap-expect: "three" is not a whole number`},
		{args: []string{"--log-store", "lmdb"}, want: `--log-store: "lmdb"`},
		{args: []string{"--log-level", "loud"}, want: "--log-level"},
		{args: []string{"--log-format", "xml"}, want: "--log-format"},
		{args: []string{"--memory-limit", "1MiB"}, want: "--memory-limit: 1MiB is less than 32MiB"},
		{args: []string{"--memory-limit", "101%"}, want: `--memory-limit: "101%" is not a percentage between 1% and 100%`},
		{args: []string{"--message-max", "16385KiB"}, want: "--message-max: 16385KiB is not between 1KiB and 16MiB"},
		{args: []string{"--message-max", "16MiB", "--memory-limit", "511MiB"}, want: "--message-max: 16MiB needs a --memory-limit of at least 512MiB"},
		{args: []string{"--message-max", "1M"}, want: `--message-max: "1M" is not a size`},
		{args: []string{"--message-max", "99999999999GiB"}, want: "too large"},
		{args: []string{"--connections", "0"}, want: "--connections"},
		{args: []string{"--disk-low", "60%"}, want: `--disk-low: "60%" is not a percentage`},
		{args: []string{"--publish-rate", "-1"}, want: "--publish-rate: -1 is not between"},
		{args: []string{"--publish-burst", "5"}, want: "--publish-burst: needs --publish-rate"},
		{args: []string{"--trace-events", "-1"}, want: "--trace-events: -1 is not between"},
		{args: []string{"--snapshot-bytes", "0"}, want: "--snapshot-bytes"},
		{args: []string{"--trailing-bytes", "0"}, want: "--trailing-bytes"},
		{args: []string{"--log-file-bytes", "0"}, want: "is not between 1MiB and 64MiB"},
		{args: []string{"--log-file-bytes", "1GiB"}, want: "--log-file-bytes: 1GiB is not between"},
		{args: []string{"--gossip", "10.0.0.1:1"}, want: "--cluster-key-file: required, because other machines can reach 10.0.0.1:1"},
		{args: []string{"--without-cluster-key", "--cluster-key-file", "key"}, want: "--without-cluster-key: cannot be used"},
		{args: []string{"--shutdown-timeout", "1h"}, want: "--shutdown-timeout: 1h0m0s is not between"},
		{args: []string{"--store-deadline", "soon"}, want: `--store-deadline: "soon" is not a duration`},
		{args: []string{"--raft-leader-lease-timeout", "2s"}, want: "two nodes could lead"},
		{args: []string{"--raft-election-timeout", "100ms", "--raft-heartbeat-timeout", "300ms"}, want: "--raft-election-timeout: 100ms is shorter"},
		{args: []string{"--pprof=perhaps"}, want: `--pprof: "perhaps"`},
		{args: []string{"--config", "/nowhere.yaml"}, want: "--config"},
		{env: map[string]string{"FERRY_LOG_LEVEL": "loud"}, want: "--log-level"},
		{env: map[string]string{"FERRY_CONNECTIONS": "many"}, want: "FERRY_CONNECTIONS"},
		{file: "lissten: a:1\n", want: "ferry.yaml:1: lissten: no such setting"},
		{file: "node: a\nnode: b\n", want: "ferry.yaml:2: node: given twice"},
		{file: "node: [a]\n", want: "want one value of type string"},
		{file: "join: [[a]]\n", want: "want a list of texts"},
		{file: "node:\n", want: "has no value"},
		{file: "- node\n", want: "want `name: value` lines"},
		{file: "a: b: c\n", want: "ferry.yaml"},
		{file: "node: a\n---\nsecure: /etc/ferry\n", want: "ferry.yaml:2: `---` begins a second YAML document"},
		{file: "---\nnode: a\n---\n# none\n---\n\nsecure: /etc/ferry\n", want: "ferry.yaml:5: `---` begins a second YAML document"},
		{file: "node: a\n...\nsecure: /etc/ferry\n", want: "did not find expected <document start>"},
		{file: "node: a\n---\na: b: c\n", want: "ferry.yaml: yaml: line 3"},
	} {
		t.Run(c.want, func(t *testing.T) {
			_, err := load(t, c.args, c.env, c.file)
			require.ErrorContains(t, err, c.want)
		})
	}
}

func TestMachineVersionBeforeTheLastReleaseIsRefused(t *testing.T) {
	data := filepath.Join(t.TempDir(), "data")
	for v := range int(command.VersionCurrent) + 2 {
		_, err := load(t, []string{"--data", data, "--machine-version", strconv.Itoa(v)}, nil, "")
		switch {
		case v >= 1 && v <= 9:
			require.ErrorContains(t, err, "--machine-version: must be at least 10")
			require.ErrorContains(t, err, "upgrade to 0.10.0 first")
		case v > int(command.VersionCurrent):
			require.ErrorContains(t, err, "is not between")
		default:
			require.NoError(t, err)
		}
	}
	require.NoDirExists(t, data)
}

func TestEmptyDocumentsDoNotCount(t *testing.T) {
	for _, file := range []string{"---\nnode: a\n", "node: a\n---\n", "---\n# header\n---\nnode: a\n...\n", "node: a\r\n---\r\n# end\r\n"} {
		c, err := load(t, nil, nil, file)
		require.NoError(t, err, file)
		require.Equal(t, "a", c.Node, file)
	}
}

// One start reports all mistakes.
func TestAllMistakesAtOnce(t *testing.T) {
	_, err := load(t,
		[]string{"--node", "a b", "--connections", "many", "--log-store", "lmdb"},
		map[string]string{"FERRY_STORE_DEADLINE": "soon", "FERRY_GOSSIP": "nowhere"},
		"lissten: a:1\nmessage-max: huge\n")
	require.Error(t, err)
	for _, want := range []string{"--node", "--connections", "--log-store", "FERRY_STORE_DEADLINE", "--gossip", "lissten", "message-max"} {
		require.ErrorContains(t, err, want)
	}
	require.Len(t, strings.Split(err.Error(), "\n"), 7)
}

// --config accepts the output of --print-config.
func TestPrintIsAFile(t *testing.T) {
	first, err := load(t, []string{"--node", "a", "--join", "b:1,c:2", "--memory-limit", "1GiB", "--pprof"}, nil, "")
	require.NoError(t, err)
	second, err := load(t, nil, nil, first.Print())
	require.NoError(t, err)
	second.File = ""
	require.Equal(t, first, second)
}

// A time-out that is not set follows those that are: settings that were valid
// with shorter defaults stay valid.
func TestTimeoutsThatAreNotSet(t *testing.T) {
	type timeouts struct{ heartbeat, election, lease time.Duration }
	const ms = time.Millisecond
	for args, want := range map[string]timeouts{
		"":                               {time.Second, time.Second, time.Second},
		"--raft-heartbeat-timeout=300ms": {300 * ms, time.Second, 300 * ms},
		"--raft-heartbeat-timeout=2s":    {2 * time.Second, 2 * time.Second, time.Second},
		"--raft-election-timeout=500ms":  {500 * ms, 500 * ms, 500 * ms},
		"--raft-election-timeout=3s":     {time.Second, 3 * time.Second, time.Second},
		"--raft-heartbeat-timeout=400ms --raft-election-timeout=400ms": {400 * ms, 400 * ms, 400 * ms},
		"--raft-leader-lease-timeout=200ms":                            {time.Second, time.Second, 200 * ms},
	} {
		c, err := load(t, strings.Fields(args), nil, "")
		require.NoError(t, err, args)
		require.Equal(t, want, timeouts{c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout}, args)
	}
}

// Load turns a percentage into a size.
func TestMemoryLimit(t *testing.T) {
	most, err := memory.DefaultLimit(1)
	require.NoError(t, err)
	for text, want := range map[string]Bytes{"": Bytes(most), "80%": Bytes(most), "80%,64MiB": 64 << 20, "99GiB": 99 << 30, "0": 0} {
		var args []string
		if text != "" {
			args = []string{"--memory-limit", text}
		}
		c, err := load(t, args, nil, "")
		require.NoError(t, err, text)
		require.Equal(t, Mark{Bytes: want}, c.MemoryLimit, text)
		require.Contains(t, c.Print(), "memory-limit: "+want.String()+"\n")
	}
}

func TestTheTraceFollowsTheMemoryLimit(t *testing.T) {
	for args, want := range map[string]int{
		"32MiB": 100_000, "0": 100_000, "1GiB": 262_144, "64GiB": 400_000,
		"1GiB --trace-events 0": 0, "64GiB --trace-events 100000": 100_000,
	} {
		c, err := load(t, strings.Fields("--node n1 --memory-limit "+args), nil, "")
		require.NoError(t, err)
		require.Equal(t, want, c.TraceSize(), args)
	}
}

func TestLargestMessageFollowsTheMemoryLimit(t *testing.T) {
	const headers = 128 << 10
	for args, want := range map[string]int{
		"32MiB": 1 << 20, "127MiB": 1 << 20, "512MiB": 8<<20 + headers, "8GiB": 16<<20 + headers, "0": 16<<20 + headers,
		"512MiB --message-max 16MiB": 16<<20 + headers, "8GiB --message-max 2KiB": 2 << 10,
		"32MiB --message-max 1MiB": 1 << 20, "0 --message-max 16MiB": 16<<20 + headers,
	} {
		c, err := load(t, strings.Fields("--node n1 --memory-limit "+args), nil, "")
		if err != nil {
			t.Fatal(err)
		}
		if got := c.MessageBytes(); got != want {
			t.Errorf("%s: %d bytes, want %d", args, got, want)
		}
	}
}
