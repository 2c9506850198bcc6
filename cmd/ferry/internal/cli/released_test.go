//go:build e2e

package cli

import (
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// recording is a cluster with what a released build has recorded.
type recording struct {
	t             *testing.T
	commit, store string
	folder        string // with the data folder, and the credentials of the users
	node          *oneNode
}

func unpack(t *testing.T, commit, store string) *recording {
	r := &recording{t: t, commit: commit, store: store, folder: t.TempDir(), node: newOneNode(t)}
	out, err := exec.Command("tar", "-xzf", released(commit, store+".tar.gz"), "--no-same-owner", "-C", r.folder).CombinedOutput()
	require.NoError(t, err, string(out))
	return r
}

// hasUsers reports whether the recording has users and a backlog in files.
func (r *recording) hasUsers() bool { return r.commit != "a5fe9ad" }

// as runs a command as a user; "": without credentials.
func (r *recording) as(user string, args ...string) ran {
	env := map[string]string{"FERRY_URL": r.node.url, "FERRY_TIMEOUT": patience}
	if user != "" && r.hasUsers() {
		env["FERRY_CREDENTIALS"] = filepath.Join(r.folder, user+".cred")
	}
	return ferry(r.t, env, "", args...)
}

// ok runs a command as an administrator, and returns its output.
func (r *recording) ok(args ...string) string {
	r.t.Helper()
	got := r.as("ops", args...)
	require.Equal(r.t, ExitOK, got.code, got.err)
	return got.out
}

// requireLists compares the lists of queues, topics and users with those of the released build.
func (r *recording) requireLists() {
	r.t.Helper()
	lists := []string{"queue", "topic"}
	if r.hasUsers() {
		lists = append(lists, "user")
	}
	for _, what := range lists {
		text, err := os.ReadFile(released(r.commit, r.store+"-"+what+"s.json"))
		require.NoError(r.t, err)
		was := lasting(r.t, text, nil)
		require.Equal(r.t, was, lasting(r.t, []byte(r.ok(what, "list", "-o", "json")), was))
	}
}

// requireContents consumes the messages, and tries the rights of the users.
func (r *recording) requireContents() {
	r.t.Helper()
	require.Equal(r.t, "last one\n", lastLine(r.ok("consume", "work")))
	require.Equal(r.t, "now\ngrouped\n", r.ok("consume", "full"))
	if !r.hasUsers() {
		return
	}
	var backlog strings.Builder
	for i := 501; i <= 9000; i++ {
		fmt.Fprintf(&backlog, "message %04d\n", i)
	}
	require.Equal(r.t, backlog.String(), r.ok("consume", "backlog", "--count", "8500"))
	require.Equal(r.t, "paid\n", r.as("billing", "consume", "bills", "--count", "1").out)
	require.Equal(r.t, ExitRefused, r.as("billing", "queue", "purge", "bills").code)
	require.Equal(r.t, ExitRefused, r.as("", "queue", "list").code)
}

// A data folder of a released build opens completely: every queue and topic has its settings
// and counts, its messages can be consumed, and its users have their rights. This holds after the
// machine version was raised, and for a cluster that is recovered from the folder.
func TestReleasedDataFoldersOpen(t *testing.T) {
	t.Parallel()
	for _, commit := range []string{"a5fe9ad", "80cf660b"} {
		for _, store := range []string{"wal", "boltdb"} {
			t.Run(commit+" "+store, func(t *testing.T) { openReleased(unpack(t, commit, store)) })
			t.Run(commit+" "+store+" recovered", func(t *testing.T) {
				r := unpack(t, commit, store)
				got := ferry(t, nil, "", "cluster", "recover", "--force", "--data", filepath.Join(r.folder, store))
				require.Equal(t, ExitOK, got.code, got.err)
				openReleased(r)
			})
		}
	}
}

func openReleased(r *recording) {
	t := r.t
	r.node.args = append(r.node.args, "--node", "n1", "--data", filepath.Join(r.folder, r.store), "--log-store", r.store)
	for _, check := range []func(){r.requireLists, r.requireContents} { // the second start reads what this build has written
		p := r.node.start(t)
		require.Eventually(t, func() bool { return strings.Contains(r.as("ops", "cluster", "status").out, newestVersion) },
			time.Minute, 20*time.Millisecond)
		check()
		require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
		require.Equal(t, ExitOK, p.exit(t), p.err.String())
	}
}

// A backup of a released build is restored with its queues, topics, messages and users.
func TestReleasedBackupIsRestored(t *testing.T) {
	t.Parallel()
	r := unpack(t, "80cf660b", "wal")
	packed, err := os.Open(released(r.commit, "wal.ferry.gz"))
	require.NoError(t, err)
	defer packed.Close()
	z, err := gzip.NewReader(packed)
	require.NoError(t, err)
	content, err := io.ReadAll(z)
	require.NoError(t, err)
	path := filepath.Join(r.folder, "backup.ferry")
	require.NoError(t, os.WriteFile(path, content, 0o600))

	r.node.start(t)
	for _, args := range [][]string{{"backup", "show", path}, {"backup", "restore", path, "--access"}} {
		got := ferry(t, map[string]string{"FERRY_URL": r.node.url, "FERRY_TIMEOUT": patience}, "", args...)
		require.Equal(t, ExitOK, got.code, got.err)
	}
	r.requireLists()
	r.requireContents()
}

// lasting returns the fields of a list that do not change with time, by name: all, or
// those that the released build had.
func lasting(t *testing.T, list []byte, known map[string]map[string]any) map[string]map[string]any {
	t.Helper()
	var all []map[string]any
	require.NoError(t, json.Unmarshal(list, &all))
	out := map[string]map[string]any{}
	for _, x := range all {
		name := x["name"].(string)
		if ready, some := x["ready"].(float64); some { // leases of a consumer that is gone return
			x["held"] = ready + x["leased"].(float64)
		}
		for _, passing := range []string{"ready", "leased", "consumers", "consumers_detached", "dedup_ids"} {
			delete(x, passing)
		}
		for field := range x {
			if _, some := known[name][field]; known != nil && !some {
				delete(x, field)
			}
		}
		out[name] = x
	}
	return out
}

func lastLine(text string) string {
	for i := len(text) - 2; i >= 0; i-- {
		if text[i] == '\n' {
			return text[i+1:]
		}
	}
	return text
}
