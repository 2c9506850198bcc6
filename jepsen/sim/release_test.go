//go:build e2e && upgrade

package sim

import (
	"flag"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/jepsen/amqpdiff"
	"github.com/ferrymq/ferrymq/transport/table"
)

var avoid = flag.Bool("avoid", true, "the AMQP programs avoid the changes that the upgrade notes list")

// shrunkMax is how many programs are shrunk, which takes long in real time.
const shrunkMax = 3

func TestAMQPProgramsRunAsOnTheLastRelease(t *testing.T) {
	c := &comparison{t: t}
	last = c
	t.Cleanup(func() {
		require.LessOrEqual(t, c.unsteady.Load(), 1+c.programs.Load()/20, "too many programs differ in some runs: look for a new race")
	})
	released := os.Getenv("FERRY_RELEASED")
	require.NotEmpty(t, released, "run make test-programs")
	var avoided []string
	if *avoid {
		avoided = amqpdiff.Changed()
	}
	release, build := startNode(t, released), startNode(t, nodestest.Binary(t))
	c.release, c.build = release.broker(t), build.broker(t)
	for seed := *from; seed < *from+*programs; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			c.run(t, amqpdiff.GenerateLong(seed, avoided))
		})
	}
}

// comparison runs programs on two real nodes.
type comparison struct {
	t              *testing.T
	release, build amqpdiff.Broker

	programs, steps, loops, unsteady, different atomic.Int64
}

func (c *comparison) run(t *testing.T, p amqpdiff.Program) {
	want, err := amqpdiff.Record(p, c.release)
	require.NoError(t, err)
	c.programs.Add(1)
	c.steps.Add(int64(len(want)))
	for _, s := range p[:len(want)] {
		if s.Body != nil {
			c.loops.Add(1)
		}
	}
	first, err := amqpdiff.Compare(p, c.build, want)
	require.NoError(t, err)
	if first == nil {
		return
	}
	// Some results depend on a race in the broker, so a difference must come again in slower runs.
	d := c.differ(t, p, time.Millisecond, 5*time.Millisecond, 20*time.Millisecond)
	if d == nil {
		c.unsteady.Add(1)
		fmt.Printf("%s: this step differed, but not in every run:\n%s%s", t.Name(), p[first.Step:first.Step+1], first.Text)
		return
	}
	attempts := *shrink
	if c.different.Add(1) > shrunkMax {
		attempts = 0
	}
	p, d = amqpdiff.Shrink(p, d, attempts, func(p amqpdiff.Program) *amqpdiff.Difference { return c.differ(t, p, 0, 2*time.Millisecond) })
	t.Errorf("the last step differs; the release is the first:\n%s%s", p, d.Text)
}

// differ runs a program on both nodes with each pause, until they agree.
func (c *comparison) differ(t *testing.T, p amqpdiff.Program, pauses ...time.Duration) (d *amqpdiff.Difference) {
	release, build := c.release, c.build
	for _, pause := range pauses {
		release.Pause, build.Pause = pause, pause
		want, err := amqpdiff.Record(p, release)
		require.NoError(t, err)
		d, err = amqpdiff.Compare(p, build, want)
		require.NoError(t, err)
		if d == nil {
			break
		}
	}
	return d
}

// String is the last line of make test-programs.
func (c *comparison) String() string {
	verdict := "ok"
	if c.t.Failed() {
		verdict = "FAILED"
	}
	return fmt.Sprintf("test-programs: programs=%d steps=%d loops=%d unsteady=%d different=%d %s",
		c.programs.Load(), c.steps.Load(), c.loops.Load(), c.unsteady.Load(), c.different.Load(), verdict)
}

// realNode is a cluster of one process.
type realNode struct {
	nodestest.Cluster
	conn *client.Conn
}

func startNode(t *testing.T, binary string) realNode {
	c := nodestest.Start(t, nodes.Options{Binary: binary, Nodes: 1, Addresses: nodes.LoopbackWithAMQP})
	conn := c.Dial(t)
	for ctx := nodestest.Step(t); ; time.Sleep(20 * time.Millisecond) {
		require.NoError(t, ctx.Err(), "the node has not raised its machine version")
		if _, g := c.AwaitLeader(t, conn); len(g.Members) > 0 && g.MachineVersion == g.Members[0].MachineVersion {
			return realNode{c, conn}
		}
	}
}

// broker sets the policy protect, as the manual has it.
func (n realNode) broker(t *testing.T) amqpdiff.Broker {
	for ending, backoff := range map[string]string{amqpdiff.SlowRetries: "1h", amqpdiff.QuickRetries: "1ms"} {
		keys := policy.Protection.With("retry-base", table.Text(backoff)).With("retry-max", table.Text(backoff))
		n.Ferry(t, "", "policy", "set", "protect-"+backoff, ".*"+ending+"$", keys.String(), "--operator")
	}
	return amqpdiff.Broker{
		Dial:     func() (net.Conn, error) { return net.Dial("tcp", n.Nodes()[0].AMQP()) },
		Patience: 10 * time.Second,
		Inspect: func(prefix string) (queues []client.QueueInfo, _ error) {
			for q, err := range n.conn.Queues(t.Context(), prefix) {
				if err != nil {
					return nil, err
				}
				queues = append(queues, q)
			}
			return queues, nil
		},
	}
}
