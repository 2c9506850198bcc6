//go:build e2e

package cli

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	machine "github.com/ferrymq/ferrymq/fsm/command"
)

// newestVersion is what ferry cluster status prints once the machine version is raised.
var newestVersion = fmt.Sprintf("machine version %d\n", machine.VersionCurrent)

// --if-missing changes no existing queue, topic or subscription. It refuses a name that belongs to something else.
func TestIfMissing(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	env := map[string]string{"FERRY_URL": o.url, "FERRY_TIMEOUT": patience}
	o.start(t)
	run := func(code int, args ...string) string {
		t.Helper()
		r := ferry(t, env, "", args...)
		require.Equal(t, code, r.code, "%s%s", r.out, r.err)
		return r.out + r.err
	}
	for _, c := range [][]string{{"queue", "create", "q"}, {"topic", "create", "t"}, {"topic", "subscribe", "t", "s"}} {
		create := append(c, "--if-missing")
		other := append(create, "--max-messages", "7")
		if c[1] == "create" && c[0] == "topic" {
			other = append(create, "--dedup-window", "1m", "--dedup-capacity", "9")
		}
		require.Contains(t, run(ExitOK, create...), " created\n")
		require.Contains(t, run(ExitOK, create...), " exists\n")
		require.Contains(t, run(ExitOK, other...), " exists, with other settings\n")
		require.Contains(t, run(ExitOK, append(other, "-o", "json")...), `"done":"exists","other_settings":true`)
		require.Contains(t, run(ExitOK, create...), " exists\n", "it was changed")
	}
	for want, create := range map[string]string{
		"the queue is a subscription": "queue create s",
		"the name is a topic's":       "queue create t",
		"the name is a queue's":       "topic create q",
		"(not a subscription)":        "topic subscribe t q",
		"(another filter)":            "topic subscribe t s --filter a",
		"cannot be used with":         "topic subscribe t new --session",
	} {
		code := ExitRefused
		if strings.Contains(create, "--session") {
			code = ExitUsage
		}
		require.Contains(t, run(code, append(strings.Fields(create), "--if-missing")...), want)
	}
	run(ExitOK, "topic", "create", "other")
	require.Contains(t, run(ExitRefused, "topic", "subscribe", "other", "s", "--if-missing"), "(another topic)")
	testOneCreates(t, o.url)
}

// testOneCreates: if many services create a queue at the same time, exactly one call returns
// Created.
func testOneCreates(t *testing.T, url string) {
	var created atomic.Int32
	var all sync.WaitGroup
	for i := range 16 {
		all.Go(func() {
			conn, err := client.Dial(t.Context(), url)
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			found, err := conn.CreateQueueIfMissing(t.Context(), "together", client.QueueSettings{MaxMessages: uint64(i / 8)})
			if err != nil {
				t.Error(err)
			}
			if found == client.Created {
				created.Add(1)
			}
		})
	}
	all.Wait()
	require.EqualValues(t, 1, created.Load())
}

// TestExistsHelp: if a queue, topic or subscription exists with differences, the error names
// the difference and says what to do.
func TestExistsHelp(t *testing.T) {
	t.Parallel()
	d := startDev(t)
	require.Eventually(t, func() bool {
		return strings.Contains(d.run(t, ExitOK, "", "cluster", "status").out, newestVersion)
	}, time.Minute, 20*time.Millisecond)
	for _, create := range []string{"topic create t", "topic create other", "queue create q", "topic subscribe t s"} {
		d.run(t, ExitOK, "", strings.Fields(create)...)
	}
	for create, want := range map[string]string{
		"queue create q --max-messages 7":                     "`ferry queue update q` changes them, --if-missing accepts them",
		"topic create t --dedup-window 1m --dedup-capacity 9": "`ferry topic show t` shows them, --if-missing accepts them",
		"topic subscribe t s --max-messages 7":                "`ferry queue update s` changes them, --if-missing accepts them",
		"topic subscribe t s --filter a":                      "subscribe another queue",
		"topic subscribe other s":                             "subscribe a queue with another name",
		"topic subscribe t q":                                 "subscribe a queue with another name",
	} {
		r := d.run(t, ExitRefused, "", strings.Fields(create)...)
		require.Contains(t, r.err, want)
		t.Log(r.err)
	}
}
