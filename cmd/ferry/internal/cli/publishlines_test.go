package cli

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// published returns the bodies that have arrived at the node, including refused ones.
func (n *fakeNode) published() (bodies []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, o := range n.ops {
		if o.op != transport.OpPublish {
			continue
		}
		var p transport.Publish
		require.NoError(n.t, p.Decode(o.payload))
		require.NoError(n.t, transport.EachRecord(p.Records, p.Count, func(b []byte) error {
			v, err := record.Parse(b)
			bodies = append(bodies, string(v.Body()))
			return err
		}))
	}
	return bodies
}

// TestLinesWaitForRoom: if the queue is full, the lines are published again until it has
// room.
func TestLinesWaitForRoom(t *testing.T) {
	n := newFakeNode(t)
	n.results[transport.OpPublish] = transport.Result{Index: 9, Code: api.CodeBusy, Cause: api.CauseMessages}
	ended := make(chan ran, 1)
	go func() {
		ended <- ferry(t, map[string]string{"FERRY_URL": n.url}, "one\ntwo", "publish", "q", "--lines", "-o", "json")
	}()
	require.Eventually(t, func() bool { return len(n.published()) >= 6 }, time.Minute, time.Millisecond, "it does not try again")
	n.change(func() { delete(n.results, transport.OpPublish) })
	r := <-ended
	require.Equal(t, ExitOK, r.code, r.err)
	require.JSONEq(t, `{"queue":"q","sent":2,"confirmed":2,"dropped":0,"failed":0}`, r.out)
}

// TestLinesEndWithTheirSignal: an interrupt ends the command also while there is no leader.
// It prints which lines are not stored.
func TestLinesEndWithTheirSignal(t *testing.T) {
	t.Parallel()
	n := newFakeNode(t)
	n.results[transport.OpAttach] = transport.Result{Code: api.CodeNoLeader}
	// The signal comes later each time, until the command has read all lines before it.
	for after := time.Millisecond; ; after *= 2 {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(after, cancel)
		began := time.Now()
		r := ferryContext(ctx, map[string]string{"FERRY_URL": n.url, "FERRY_TIMEOUT": "1h"}, "one\ntwo\nthree", "publish", "q", "--lines")
		require.Equal(t, ExitInterrupted, r.code, r.err)
		if !testing.Short() {
			require.Less(t, time.Since(began), 30*time.Second)
		}
		if r.out == "confirmed 0 of 3 messages\nnot stored: lines 1-3\n" {
			return
		}
		require.Regexp(t, `^(confirmed 0 of [0-2] messages?\nnot stored: lines 1-\n)?$`, r.out)
	}
}

// TestLinesEndWithTheirTimeout: the command does not wait for ever for a cluster that has stopped
// answering.
func TestLinesEndWithTheirTimeout(t *testing.T) {
	if testing.Short() {
		t.Skip("depends on real time")
	}
	t.Parallel()
	n := newFakeNode(t)
	n.silent = true
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	r := ferryContext(ctx, map[string]string{"FERRY_URL": n.url, "FERRY_TIMEOUT": "3s"}, "one", "publish", "q", "--lines")
	require.NoError(t, ctx.Err())
	require.Equal(t, ExitUnknown, r.code, r.err)
	require.Contains(t, r.out, "unknown, may be stored: lines 1\n")
}

// TestSomeLines: --only publishes the selected lines, and no others.
func TestSomeLines(t *testing.T) {
	n := newFakeNode(t)
	n.run(ExitOK, "1\n2\n3\n4\n5\n6\n", "publish", "q", "--lines", "--only", "2-3,5-")
	require.Equal(t, "2 3 5 6", strings.Join(n.published(), " "))
	require.Contains(t, n.run(ExitUsage, "", "publish", "q", "--lines", "--only", "x").err, `--only: "x" is no line`)
	require.Contains(t, n.run(ExitUsage, "", "publish", "q", "m", "--raw").err, "--only and --raw need --lines")
	require.Contains(t, n.run(ExitFailed, "1\n2", "publish", "q", "--lines", "--only", "3").err, "there is no line 3, the input has 2")
}

// TestPermanentRefusal: a command does not retry when no protocol version is common.
func TestPermanentRefusal(t *testing.T) {
	n := newFakeNode(t)
	n.refuses = api.CodeVersion
	r := ferry(t, map[string]string{"FERRY_URL": n.url}, "", "publish", "q", "m")
	require.Equal(t, ExitRefused, r.code)
	require.Contains(t, r.err, "no common protocol version")
}

func TestLinesThatEndInCRAreReadOrNamed(t *testing.T) {
	n := newFakeNode(t)
	require.Contains(t, n.run(ExitOK, "a\rb\r", "publish", "q", "--lines").err, "each CR ended a line")
	require.Contains(t, n.run(ExitOK, "c\r\nd\re\n", "publish", "q", "--lines").err, "Line 2 is the first with a CR")
	require.Empty(t, n.run(ExitOK, "f\rg", "publish", "q", "--lines", "--raw").err)
	require.Equal(t, []string{"a", "b", "c", "d\re", "f\rg"}, n.published())

	var a app
	a.In = strings.NewReader("\ufeff0-1-0\r0-2-0\r\n\n0-3-0")
	refs, err := a.refsOf([]string{"-"})
	require.NoError(t, err)
	require.Len(t, refs, 3)
}

func TestBlankLinesAreCountedOrSkipped(t *testing.T) {
	const input = "\ufeff\r\none\r\n \t\r\n two \n\n"
	n := newFakeNode(t)
	r := n.run(ExitOK, input, "publish", "q", "--lines")
	require.Equal(t, "confirmed 5 of 5 messages\n", r.out)
	require.Equal(t, "Sent 3 blank lines. --skip-blank leaves such lines out.\n", r.err)
	require.Equal(t, []string{"", "one", " \t", " two ", ""}, n.published())
	require.JSONEq(t, `{"queue":"q","sent":5,"blank":3}`, n.run(ExitOK, input, "publish", "q", "--lines", "--no-confirm", "-o", "json").out)

	n = newFakeNode(t)
	require.Equal(t, "Skipped 3 blank lines.\n", n.run(ExitOK, input, "publish", "q", "--lines", "--skip-blank").err)
	r = n.run(ExitOK, input, "publish", "q", "--lines", "--skip-blank", "--only", "3-4", "-o", "json")
	require.JSONEq(t, `{"queue":"q","sent":1,"confirmed":1,"dropped":0,"failed":0,"skipped":1}`, r.out)
	require.Equal(t, []string{"one", " two ", " two "}, n.published())

	n.change(func() { n.results[transport.OpPublish] = transport.Result{Index: 9, Code: api.CodeInvalid} })
	require.Contains(t, n.run(ExitRefused, input, "publish", "q", "--lines", "--skip-blank").out, "not stored: lines 2,4\n")
}
