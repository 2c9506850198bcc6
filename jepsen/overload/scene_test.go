//go:build e2e && linux

package overload

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

const (
	limitMiB = 256
	// patience is the time for a load, and again for what follows it.
	patience = 90 * time.Second
	// parallelMax limits the clients that connect or publish at the same time.
	parallelMax = 150

	exchange = "events"
)

type fields = map[string]any

// scene is the cluster of a cell, with its clients.
type scene struct {
	t        *testing.T
	cluster  nodestest.Cluster
	admin    *client.Conn
	protocol protocol
	at       addresses
	all      []addresses // by node
	patience time.Duration

	checkMemory func() // ends the watchMemory of a cell

	ctx     context.Context // of the clients; it also ends when one of them fails
	cancel  context.CancelCauseFunc
	clients sync.WaitGroup
}

func newScene(t *testing.T, binary string, c cell) *scene {
	o := nodes.Options{Binary: binary, Nodes: 1, Args: []string{"--memory-limit", fmt.Sprint(limitMiB, "MiB")}}
	if c.via == "follower" {
		o.Nodes = 3
	}
	if c.overload.mixed {
		old := releasedProgram(t)
		o.Start = func(name, binary string, args []string, log string) (*nodes.Process, error) {
			if name == "n1" {
				binary = old
			}
			return nodes.StartProcess(name, binary, args, log)
		}
	}
	if c.overload.confined {
		cgroups := &nodes.Cgroups{MiB: limitMiB}
		t.Cleanup(func() { assert.NoError(t, cgroups.Close()) })
		o.Start = cgroups.Start
	}
	s := startScene(t, o, max(patience, c.overload.patience))
	s.protocol = c.protocol
	if !c.overload.mixed {
		s.awaitNewestVersion()
	}
	return s
}

// releasedProgram returns the program of the last release.
func releasedProgram(t *testing.T) string {
	return nodestest.Release(t, nodestest.LastReleasedVersion(t))
}

func startScene(t *testing.T, o nodes.Options, patience time.Duration) *scene {
	free := func() string {
		_, address, err := ports.Free()
		require.NoError(t, err)
		return address
	}
	s := &scene{t: t, patience: patience}
	for range o.Nodes {
		s.all = append(s.all, addresses{amqp: free(), api: free()})
	}
	o.ArgsOf = func(i int) []string { return []string{"--amqp", s.all[i].amqp, "--api", s.all[i].api} }
	s.cluster = nodestest.Start(t, o)
	for i, n := range s.cluster.Nodes() {
		s.all[i].native = n.Addr
	}
	s.admin = s.cluster.Dial(t, client.WithRetryBusy())
	s.at = s.all[(slices.Index(s.cluster.Nodes(), s.cluster.SettledLeader(t, s.admin))+1)%o.Nodes]
	s.admitClients()
	t.Cleanup(s.clients.Wait)
	return s
}

// awaitNewestVersion waits until a new cluster has raised its machine version.
func (s *scene) awaitNewestVersion() {
	require.Eventually(s.t, func() bool {
		_, g, err := s.cluster.Leader(s.ctx, s.admin)
		return err == nil && g.VersionNote == ""
	}, patience, 20*time.Millisecond)
}

func (s *scene) admitClients() {
	ctx, cancel := context.WithTimeout(s.t.Context(), s.patience)
	s.t.Cleanup(cancel)
	s.ctx, s.cancel = context.WithCancelCause(ctx)
}

// dismissClients closes all connections of the load.
func (s *scene) dismissClients() {
	assert.NoError(s.t, context.Cause(s.ctx))
	s.cancel(nil)
	s.clients.Wait()
	s.admitClients()
}

// background runs a client until dismissClients. An earlier error fails the cell.
func (s *scene) background(run func() error) {
	s.clients.Go(func() {
		if err := run(); err != nil {
			s.cancel(err)
		}
	})
}

// each calls run n times in parallel, and waits for the calls.
func (s *scene) each(n int, run func(i int) error) {
	s.t.Helper()
	var all errgroup.Group
	all.SetLimit(parallelMax)
	for i := range n {
		all.Go(func() error { return run(i) })
	}
	require.NoError(s.t, all.Wait())
}

// connect returns a connection that lasts until dismissClients.
func (s *scene) connect(d dialer) (link, error) { return s.connectThrough(s.protocol, d) }

func (s *scene) connectThrough(p protocol, d dialer) (link, error) {
	l, err := p.connect(s.ctx, s.at, d)
	if err == nil {
		s.clients.Add(1)
		context.AfterFunc(s.ctx, func() {
			defer s.clients.Done()
			l.close()
		})
	}
	return l, err
}

// fanout creates queues that are bound to one exchange. settings are those of a file of definitions.
func (s *scene) fanout(n int, settings fields) (names []string) {
	var queues, bindings []fields
	for i := range n {
		names = append(names, fmt.Sprint("q", i))
		queues = append(queues, fields{"name": names[i]})
		maps.Copy(queues[i], settings)
		bindings = append(bindings, fields{"source": exchange, "destination": names[i]})
	}
	text := encode(fields{"exchanges": []fields{{"name": exchange, "type": "fanout"}}, "queues": queues, "bindings": bindings})
	d, err := definitions.Read("fanout.json", text)
	require.NoError(s.t, err)
	_, err = definitions.Apply(s.ctx, s.admin, d, definitions.Options{})
	require.NoError(s.t, err)
	return names
}

func (s *scene) broadcast(messages, size int) {
	s.each(messages, func(int) error {
		_, err := s.admin.Route(s.ctx, client.Route{Exchange: exchange, Message: client.Message{Body: bodyOf(size)}})
		return err
	})
}

func bodyOf(size int) []byte { return bytes.Repeat([]byte("x"), size) }

// consume starts a consumer with its own connection for each queue, and returns the count of their messages.
func (s *scene) consume(queues []string) *atomic.Int64 {
	received := new(atomic.Int64)
	s.each(len(queues), func(i int) error {
		l, err := s.connect(dial)
		if err == nil {
			s.background(func() error { return l.consume(s.ctx, queues[i], func([]byte) { received.Add(1) }) })
		}
		return err
	})
	return received
}

func (s *scene) await(received *atomic.Int64, want int) {
	s.t.Helper()
	for received.Load() < int64(want) {
		require.NoError(s.t, context.Cause(s.ctx), "%d of %d messages have arrived", received.Load(), want)
		time.Sleep(10 * time.Millisecond)
	}
}

// pass lets each publisher send messages through a new queue, and waits until a consumer has them all.
func (s *scene) pass(queue string, publishers, messages, size int) {
	s.t.Helper()
	require.NoError(s.t, s.admin.CreateQueue(s.ctx, queue, client.QueueSettings{}))
	received, body := s.consume([]string{queue}), bodyOf(size)
	s.each(publishers, func(int) error {
		l, err := s.connect(dial)
		if err != nil {
			return err
		}
		return l.publish(s.ctx, queue, body, messages)
	})
	s.await(received, publishers*messages)
}

// repeat calls step with pauses, and a last time when the returned function is called.
func repeat(pause time.Duration, step func()) (stop func()) {
	var stopping atomic.Bool
	var running sync.WaitGroup
	running.Go(func() {
		for ; !stopping.Load(); time.Sleep(pause) {
			step()
		}
		step()
	})
	return func() {
		stopping.Store(true)
		running.Wait()
	}
}

// anonMiB returns the memory of a node, or 0 if it has ended. Mapped files, such as the program, do not count:
// the kernel can drop their pages.
func anonMiB(n *nodes.Node) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Pid()))
	return int(numberAfter(string(status), "RssAnon:")) >> 10
}

// numberAfter returns the number that follows a label in a text, or 0.
func numberAfter(text, label string) (n float64) {
	_, rest, _ := strings.Cut(text, label)
	_, _ = fmt.Sscan(rest, &n)
	return n
}

// watchMemory measures the nodes until check is called.
func watchMemory(t *testing.T, limitMiB int, all ...*nodes.Node) (check func()) {
	peaks := make([]int, len(all))
	stop := repeat(10*time.Millisecond, func() {
		for i, n := range all {
			peaks[i] = max(peaks[i], anonMiB(n))
		}
	})
	return func() {
		stop()
		t.Logf("peaks in MiB: %v", peaks)
		for i, n := range all {
			assert.True(t, n.Running(), "%s has ended", n.Name)
			assert.Positive(t, peaks[i])
			assert.LessOrEqual(t, peaks[i], limitMiB, "MiB of %s", n.Name)
		}
	}
}
