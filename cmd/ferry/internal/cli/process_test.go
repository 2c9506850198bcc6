//go:build e2e

package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/image"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// itself is the program that tests signal and kill.
var itself string

func TestMain(m *testing.M) {
	itself = nodestest.Itself(func() { os.Exit(Main()) })
	m.Run()
}

// program is the program as a process.
type program struct {
	cmd *exec.Cmd
	err bytes.Buffer
}

func startProgram(t *testing.T, args ...string) *program {
	t.Helper()
	return startProgramTo(t, nil, args...)
}

// startProgramTo starts the program with its standard output; nil discards it.
func startProgramTo(t *testing.T, out io.Writer, args ...string) *program {
	t.Helper()
	p := &program{cmd: exec.Command(itself, args...)}
	p.cmd.Stdout, p.cmd.Stderr = out, &p.err
	require.NoError(t, p.cmd.Start())
	t.Cleanup(func() {
		if p.cmd.ProcessState == nil {
			_ = p.cmd.Process.Kill() // it may just have ended
			_ = p.cmd.Wait()         // the test has failed already
		}
	})
	return p
}

// exit waits for the process and returns its code, -1 if a signal ended it.
func (p *program) exit(t *testing.T) int {
	t.Helper()
	ended := make(chan error, 1)
	go func() { ended <- p.cmd.Wait() }()
	select {
	case err := <-ended:
		if _, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
			t.Fatal(err)
		}
	case <-time.After(time.Minute):
		require.NoError(t, p.cmd.Process.Kill())
		<-ended
		t.Fatalf("it did not end:\n%s", p.err.String())
	}
	return p.cmd.ProcessState.ExitCode()
}

// oneNode is a cluster of one `ferry server` process, whose arguments, signals and exit code the test controls.
type oneNode struct {
	args      []string
	url, http string
}

func newOneNode(t *testing.T) *oneNode {
	t.Helper()
	data := filepath.Join(t.TempDir(), "data") // the node creates it
	n := nodestest.New(t, nodes.Options{Binary: itself, Nodes: 1, Data: func(string) string { return data }}).Nodes()[0]
	return &oneNode{args: append(n.Arguments(), "--node", "one"), url: n.URL(), http: n.HTTP()} // as in the recorded sessions
}

func (o *oneNode) start(t *testing.T) *program {
	t.Helper()
	p := startProgram(t, o.args...)
	awaitReady(t, o.http)
	return p
}

// awaitReady waits until the node with an HTTP address is ready.
func awaitReady(t *testing.T, addr string) {
	t.Helper()
	require.Eventually(t, func() bool {
		_, err := image.AskReady(t.Context(), "http://"+addr+"/readyz")
		return err == nil
	}, time.Minute, 50*time.Millisecond, "the node is not ready")
}

// TestServerProcess: a clean stop, a kill, and the lock on the data directory.
func TestServerProcess(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	env := map[string]string{"FERRY_URL": o.url, "FERRY_TIMEOUT": patience}
	p := o.start(t)
	require.Equal(t, ExitOK, ferry(t, nil, "", "health", "--http", o.http).code)
	require.Equal(t, ExitOK, ferry(t, env, "", "queue", "create", "q").code)
	require.Equal(t, ExitOK, ferry(t, env, "", "publish", "q", "before the stop").code)

	second := startProgram(t, o.args...)
	require.Equal(t, ExitLocked, second.exit(t), second.err.String())
	require.Contains(t, second.err.String(), "another process uses the data directory")

	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Equal(t, ExitOK, p.exit(t), p.err.String())

	p = o.start(t)
	require.Equal(t, ExitOK, ferry(t, env, "", "publish", "q", "before the kill").code)
	require.NoError(t, p.cmd.Process.Kill())
	require.Equal(t, -1, p.exit(t))

	p = o.start(t)
	require.Equal(t, "before the stop\nbefore the kill\n", ferry(t, env, "", "consume", "q", "--count", "2").out)
	require.NoError(t, p.cmd.Process.Signal(os.Interrupt))
	require.Equal(t, ExitOK, p.exit(t), p.err.String())
}

// smallNode starts a node with a memory limit of 64 MiB and an empty queue "q". The function that
// it returns fails the test if the node uses more memory than a container of this size allows.
func smallNode(t *testing.T, args ...string) (o *oneNode, p *program, check func()) {
	t.Helper()
	const limit, container = 64 << 20, 80 << 20
	o = newOneNode(t)
	o.args = append(append(o.args, "--memory-limit", strconv.Itoa(limit)), args...)
	p = o.start(t)
	require.Equal(t, ExitOK, o.ferry(t, "", "queue", "create", "q").code)
	require.EqualValues(t, limit, metric(t, o.http, "ferry_server_memory_limit_bytes"))
	return o, p, func() {
		t.Helper()
		used := metric(t, o.http, "go_memstats_sys_bytes") - metric(t, o.http, "go_memstats_heap_released_bytes")
		require.Less(t, used, float64(container))
	}
}

func (o *oneNode) ferry(t *testing.T, in string, args ...string) ran {
	return ferry(t, map[string]string{"FERRY_URL": o.url}, in, args...)
}

// A node accepts a backlog that is larger than its memory, and has it after a restart.
func TestBacklogIsLargerThanMemory(t *testing.T) {
	t.Parallel()
	o, p, check := smallNode(t)
	const messages = 80
	conn, err := client.Dial(t.Context(), o.url, client.WithRequestTimeout(time.Minute))
	require.NoError(t, err)
	body := bytes.Repeat([]byte("x"), 1000<<10)
	for i := range messages { // as fast as one connection can
		copy(body, fmt.Sprint(i, " "))
		_, err := conn.Publish(t.Context(), "q", client.Message{Body: body})
		require.NoError(t, err)
		check()
	}
	require.NoError(t, conn.Close())
	for range 2 {
		require.NoError(t, p.cmd.Process.Signal(os.Interrupt))
		require.Equal(t, ExitOK, p.exit(t), p.err.String())
		p = o.start(t)
		check()
	}
	out, w, err := os.Pipe()
	require.NoError(t, err)
	defer out.Close()
	consumer := startProgramTo(t, w, "consume", "q", "--count", strconv.Itoa(messages), "--url", o.url, "--timeout", patience, "--idle", patience)
	require.NoError(t, w.Close())
	line := make([]byte, len(body)+1)
	for i := range messages {
		_, err := io.ReadFull(out, line)
		require.NoError(t, err)
		require.True(t, bytes.HasPrefix(line, fmt.Append(nil, i, " xxx")), "message %d: %.20s", i, line)
	}
	require.Equal(t, ExitOK, consumer.exit(t), consumer.err.String())
	_, err = out.Read(line)
	require.ErrorIs(t, err, io.EOF, "output after the last message")
	check()
	require.NoError(t, p.cmd.Process.Signal(os.Interrupt))
	require.Equal(t, ExitOK, p.exit(t), p.err.String())
}

// A node holds a queue that has too many messages for its memory, although their
// bodies are on disk. Consumers go on, and publishes too when the backlog is smaller.
func TestTooManyMessagesForTheMemory(t *testing.T) {
	t.Parallel()
	o, p, check := smallNode(t, "--trace-events", "0")
	conn, err := client.Dial(t.Context(), o.url, client.WithRequestTimeout(time.Minute))
	require.NoError(t, err)
	defer conn.Close()
	// The heap of so small a node decides, and it varies. So a hold may end again until the queue has grown further.
	var refused ran
	for round := 0; !strings.Contains(refused.err, "queue q is held"); round++ {
		require.Less(t, round, 300, refused.err)
		batch := make([]client.Message, 500)
		for i := range batch { // a message group takes more memory than its messages, so that few are enough
			batch[i].GroupKey = strconv.Itoa(round*len(batch) + i)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		results, err := conn.PublishBatch(ctx, "q", batch)
		cancel()
		if err != nil || results[0].Err != nil {
			refused = o.ferry(t, "x", "publish", "q", "--timeout", "500ms")
		}
	}
	require.NotEqual(t, ExitOK, refused.code)
	check()
	require.Contains(t, o.ferry(t, "", "explain", "q").out, "too large for the memory")
	q, err := conn.Queue(t.Context(), "q")
	require.NoError(t, err)

	require.Equal(t, ExitOK, o.ferry(t, "", "consume", "q", "--count", strconv.FormatUint(q.Ready/6, 10)).code)
	require.Equal(t, ExitOK, o.ferry(t, "x", "publish", "q").code)
	require.NoError(t, p.cmd.Process.Signal(os.Interrupt))
	require.Equal(t, ExitOK, p.exit(t), p.err.String())
}

// metric returns the value of a metric without labels.
func metric(t *testing.T, addr, name string) float64 {
	t.Helper()
	r, err := http.Get("http://" + addr + "/metrics")
	require.NoError(t, err)
	page, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	require.NoError(t, r.Body.Close())
	for line := range strings.Lines(string(page)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			v, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			require.NoError(t, err)
			return v
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}

// Stores that cannot be opened have their own exit code.
func TestServerStorage(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	data := o.args[4]
	require.NoError(t, os.MkdirAll(data, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(data, "group-0"), nil, 0o600))
	p := startProgram(t, o.args...)
	require.Equal(t, ExitStorage, p.exit(t), p.err.String())
}

// A second signal ends the program at once.
func TestSecondSignal(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { require.NoError(t, l.Close()) }()
	// The address never answers, so the command waits until its timeout.
	p := startProgram(t, "publish", "q", "m", "--url", "ferry://"+l.Addr().String(), "--timeout", "10m")
	conn, err := l.Accept()
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close()) }()
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	code := p.exit(t)
	require.Contains(t, []int{ExitInterrupted, ExitFailed}, code, strconv.Itoa(code))
}

// With --no-ack and --count, a consumer gets no further messages, which would be lost.
func TestCountWithoutAcks(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	env := map[string]string{"FERRY_URL": o.url, "FERRY_TIMEOUT": patience}
	o.start(t)
	require.Equal(t, ExitOK, ferry(t, env, "", "queue", "create", "q").code)
	var all []string
	for i := range 60 {
		all = append(all, strconv.Itoa(i)+"\n")
	}
	require.Equal(t, ExitOK, ferry(t, env, strings.Join(all, ""), "publish", "q", "--lines").code)
	for _, n := range []int{1, 4, 30, 25} {
		r := ferry(t, env, "", "consume", "q", "--no-ack", "--count", strconv.Itoa(n))
		require.Equal(t, ExitOK, r.code, r.err)
		require.Equal(t, strings.Join(all[:n], ""), r.out)
		all = all[n:]
	}
}

// TestRemovedNode: a node that an operator has removed ends with this reason.
func TestRemovedNode(t *testing.T) {
	t.Parallel()
	d := startDev(t)
	var follower string
	require.Eventually(t, func() bool {
		follower = ""
		for _, m := range status(t, d).Members {
			if !m.Leader && m.Healthy {
				follower = m.Node
			}
		}
		return follower != ""
	}, time.Minute, 50*time.Millisecond)
	d.run(t, ExitOK, "", "cluster", "remove", follower)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	select {
	case r := <-d.ended:
		require.Equal(t, ExitRemoved, r.code, r.err)
		require.Contains(t, r.err, fmt.Sprintf("%s: ", follower))
	case <-ctx.Done():
		t.Fatal("the removed node goes on")
	}
}

// The subscription of a session is deleted soon after its command was killed. Until then
// another command gets the reason why it cannot create it.
func TestKilledSubscriber(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	env := map[string]string{"FERRY_URL": o.url, "FERRY_TIMEOUT": patience}
	o.start(t)
	require.Equal(t, ExitOK, ferry(t, env, "", "topic", "create", "events").code)
	p := startProgram(t, "topic", "subscribe", "events", "watch", "--session", "--session-expiry", "1s", "--url", o.url)
	shows := func(code int) func() bool {
		return func() bool { return ferry(t, env, "", "queue", "show", "watch").code == code }
	}
	require.Eventually(t, shows(ExitOK), time.Minute, 10*time.Millisecond)
	r := ferry(t, env, "", "topic", "subscribe", "events", "watch", "--session")
	require.Equal(t, ExitRefused, r.code)
	require.Contains(t, r.err, "it belongs to another session")
	require.NoError(t, p.cmd.Process.Kill())
	require.Equal(t, -1, p.exit(t))
	require.Eventually(t, shows(ExitNotFound), time.Minute, 50*time.Millisecond)
}

// TestKilledConsumerIsDetached: a killed consumer is still counted, but as a disconnected
// one.
func TestKilledConsumerIsDetached(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	env := map[string]string{"FERRY_URL": o.url, "FERRY_TIMEOUT": patience}
	o.start(t)
	require.Equal(t, ExitOK, ferry(t, env, "", "queue", "create", "jobs").code)
	killed := startProgram(t, "consume", "jobs", "--follow", "--url", o.url)
	startProgram(t, "consume", "jobs", "--follow", "--url", o.url)
	counts := func(consumers, detached int) {
		t.Helper()
		require.Eventually(t, func() bool {
			r := ferry(t, env, "", "queue", "show", "jobs", "-o", "json")
			return strings.Contains(r.out, fmt.Sprintf(`"consumers":%d,`, consumers)) &&
				strings.Contains(r.out, fmt.Sprintf(`"consumers_detached":%d,`, detached))
		}, time.Minute, 50*time.Millisecond)
	}
	counts(2, 0)
	require.NoError(t, killed.cmd.Process.Kill())
	require.Equal(t, -1, killed.exit(t))
	counts(2, 1)
	require.Contains(t, ferry(t, env, "", "queue", "list").out, "1 (+1 detached)")
	require.Regexp(t, `Consumers: +1 \(\+1 detached\)`, ferry(t, env, "", "queue", "show", "jobs").out)
}

// TestLaterWorkersGetJobs: a worker with slow handlers prefetches only a few messages, so
// that workers that start later get some.
func TestLaterWorkersGetJobs(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	env := map[string]string{"FERRY_URL": o.url, "FERRY_TIMEOUT": patience}
	o.start(t)
	require.Equal(t, ExitOK, ferry(t, env, "", "queue", "create", "jobs").code)
	require.Equal(t, ExitOK, ferry(t, env, strings.Repeat("job\n", 24), "publish", "jobs", "--lines").code)
	const workers = 3
	var mu sync.Mutex
	ids := map[string]bool{}
	begun, done, goOn := make(chan int, 24), make(chan bool, 24), make(chan struct{})
	for i := range workers {
		conn, err := client.Dial(t.Context(), o.url)
		require.NoError(t, err)
		defer conn.Close()
		_, err = conn.Consume(t.Context(), "jobs", func(_ context.Context, d *client.Delivery) error {
			begun <- i
			<-goOn
			mu.Lock()
			defer mu.Unlock()
			ids[d.ID.String()] = true
			done <- true
			return nil
		})
		require.NoError(t, err)
		select {
		case at := <-begun:
			require.Equal(t, i, at)
		case <-time.After(time.Minute):
			require.Fail(t, "a worker has nothing to do")
		}
	}
	close(goOn)
	for range 24 {
		<-done
	}
	require.Len(t, ids, 24)
}

// closedPipe returns a pipe whose reader has gone.
func closedPipe(t *testing.T) *os.File {
	t.Helper()
	r, w, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, r.Close())
	t.Cleanup(func() { w.Close() })
	return w
}

func TestServerOutlivesTheReaderOfItsLog(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	cmd := exec.CommandContext(t.Context(), itself, o.args...)
	cmd.Stderr = closedPipe(t)
	require.NoError(t, cmd.Start())
	awaitReady(t, o.http)
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(t, cmd.Wait())
}

func TestDevOutlivesTheReaderOfItsOutput(t *testing.T) {
	t.Parallel()
	tmp, log := t.TempDir(), filepath.Join(t.TempDir(), "log")
	start := func(out, errs io.Writer) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), itself, "dev", "--port", "0", "--log-level", "info")
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), "TMPDIR="+tmp), out, errs
		require.NoError(t, cmd.Start())
		return cmd
	}
	for closed, ready := range map[string]string{"stdout": "ready for clients", "stderr": "ferry://"} {
		kept, err := os.Create(log)
		require.NoError(t, err)
		defer kept.Close()
		out, errs := closedPipe(t), kept
		if closed == "stderr" {
			out, errs = errs, out
		}
		cmd, ended := start(out, errs), make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		require.Eventually(t, func() bool {
			text, _ := os.ReadFile(log)
			return len(ended) > 0 || bytes.Count(text, []byte(ready)) >= devNodes || (closed == "stderr" && bytes.Contains(text, []byte(ready)))
		}, time.Minute, 50*time.Millisecond, closed)
		select {
		case err := <-ended:
			t.Fatalf("with a closed %s, it ended by itself: %v", closed, err)
		case <-time.After(2 * time.Second): // for the banner
		}
		require.NoError(t, cmd.Process.Signal(os.Interrupt))
		require.NoError(t, <-ended, closed)
		left, err := os.ReadDir(tmp)
		require.NoError(t, err)
		require.Empty(t, left, closed)
	}
}
