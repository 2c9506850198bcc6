package sim

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	ferry "github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/jepsen/amqpdiff"
	"github.com/ferrymq/ferrymq/jepsen/sim/network"
	"github.com/ferrymq/ferrymq/protocols/amqp"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

var (
	programs = flag.Uint64("programs", 8, "how many AMQP programs to run")
	shrink   = flag.Int("shrink", 80, "attempts to shrink an AMQP program that differs")
)

func TestAMQPProgramsNoticeNoChangeOfLeader(t *testing.T) {
	comparePrograms(t, nil, compareWithFaults)
}

// Few random programs have this situation.
func TestAMQPConsumerOfAShortQueueStaysActiveAndLosesNothing(t *testing.T) {
	p := amqpdiff.Program{{Op: "queue", Queue: "q", Table: map[string]any{"x-max-length": 1, "x-single-active-consumer": true}}}
	for i := range 3 {
		p = append(p, amqpdiff.Step{Client: i, Op: "consume", Queue: "q", Label: fmt.Sprint("c", i)})
	}
	for i := range 8 {
		p = append(p, amqpdiff.Step{Client: 3, Op: "publish", Key: "q", Count: 5, Fault: amqpdiff.Fault{Kill: i%2 == 0, Transfer: i%2 == 1}})
	}
	want := recordCalm(t, p)
	require.Len(t, want[len(p)-1]["messages of c0"], 5)
	require.Nil(t, compareWithFaults(t, p, want))
}

func TestAMQPProgramsAvoidOnlyListedDifferences(t *testing.T) {
	for name, listed := range map[string][]string{"reference/amqp.md": amqpdiff.Listed(), "operations/upgrade.md": amqpdiff.Changed()} {
		page, err := os.ReadFile("../../docs/" + name)
		require.NoError(t, err)
		for _, words := range listed {
			require.True(t, bytes.Contains(page, []byte(words)), "%s lacks %q", name, words)
		}
	}
}

func TestAMQPProgramIsShrunkToItsDifference(t *testing.T) {
	p := amqpdiff.Program{{Op: "confirm"}, {Op: "queue", Queue: "q"}, {Op: "qos"}, {Op: "publish", Key: "q", Count: 1, Fault: amqpdiff.Fault{Kill: true}}, {Op: "close"}}
	runAMQP(t, func(calm amqpdiff.Broker) error {
		repeating := calm
		calm.Disturb, repeating.Patience = nil, 0
		repeating.Disturb = func(_ amqpdiff.Fault, step func()) {
			step()
			step()
		}
		var errs []error
		differ := func(p amqpdiff.Program) *amqpdiff.Difference {
			want, first := amqpdiff.Record(p, calm)
			d, second := amqpdiff.Compare(p, repeating, want)
			errs = append(errs, first, second)
			return d
		}
		p, _ = amqpdiff.Shrink(p, differ(p), 20, differ)
		return errors.Join(errs...)
	})
	require.Equal(t, "0 confirm\n0 publish Key=q Count=1 Fault={Kill:true Transfer:false After:0s}\n", p.String())
}

// comparePrograms records random programs on a calm cluster, and compares a second broker with that.
func comparePrograms(t *testing.T, avoided []string, compare func(*testing.T, amqpdiff.Program, []amqpdiff.View) *amqpdiff.Difference) {
	for seed := *from; seed < *from+*programs; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			differ := func(p amqpdiff.Program) *amqpdiff.Difference { return compare(t, p, recordCalm(t, p)) }
			p := amqpdiff.Generate(seed, avoided)
			if d := differ(p); d != nil {
				p, d = amqpdiff.Shrink(p, d, *shrink, differ)
				t.Errorf("the last step differs; the calm cluster is the first:\n%s%s", p, d.Text)
			}
		})
	}
}

func recordCalm(t *testing.T, p amqpdiff.Program) (views []amqpdiff.View) {
	runAMQP(t, func(b amqpdiff.Broker) (err error) {
		b.Disturb = nil
		views, err = amqpdiff.Record(p, b)
		return err
	})
	return views
}

func compareWithFaults(t *testing.T, p amqpdiff.Program, want []amqpdiff.View) (d *amqpdiff.Difference) {
	runAMQP(t, func(b amqpdiff.Broker) (err error) {
		d, err = amqpdiff.Compare(p, b, want)
		return err
	})
	return d
}

// runAMQP runs a test with three nodes. A follower serves AMQP, and is never killed.
func runAMQP(t *testing.T, test func(amqpdiff.Broker) error) {
	d := &decisions{nodes: 3, groups: 1, calm: network.Rule{Delay: 300 * time.Microsecond}, fsync: time.Millisecond}
	runCluster(t, d, func(ctx context.Context, t *testing.T, w *World, conn *client.Conn) {
		c := &amqpCluster{simulation: &simulation{w: w, ctx: ctx}, t: t, conn: conn}
		c.door = c.follower()
		c.awaitWhole()
		address := c.door.Name + ":5672"
		l, err := w.Network.Host(c.door.Name).Listen(address)
		require.NoError(t, err)
		refusals := transport.NewLimitedLog(w.logger)
		defer refusals.Close()
		defer amqp.Open(l, amqp.Options{
			Node: amqpNode{c.door.life.Load().broker}, Address: c.door.Addr(), Connections: 100,
			MessageMax: 1 << 20, BodyMax: 1 << 20, Budget: budget.New(budget.Options{}), Refusals: refusals,
		}).Close()
		require.NoError(t, test(amqpdiff.Broker{
			Dial:  func() (net.Conn, error) { return w.Network.Host(clients).Dial(ctx, address) },
			Pause: 150 * time.Millisecond, Patience: 20 * time.Second, Disturb: c.disturb,
		}))
		require.Empty(t, w.problems)
	})
}

type amqpCluster struct {
	*simulation
	t    *testing.T
	conn *client.Conn
	door *Host
}

// follower returns a follower other than the door.
func (c *amqpCluster) follower() *Host {
	return c.w.Hosts[slices.IndexFunc(c.w.Hosts, func(h *Host) bool { return h != c.door && !h.leads() })]
}

func (c *amqpCluster) awaitWhole() {
	require.NoError(c.t, c.await(wholeIn, "the cluster whole, with the newest version", func() bool {
		return c.whole() && c.door.replica(0).MachineVersion() == command.VersionCurrent
	}))
}

func (c *amqpCluster) disturb(f amqpdiff.Fault, step func()) {
	var running sync.WaitGroup
	running.Go(step)
	time.Sleep(f.After)
	if leader := c.w.leader(0); f.Kill && leader != c.door {
		leader.do(func() { leader.kill(false) })
		require.NoError(c.t, c.await(wholeIn, "a leader", func() bool { return c.w.leader(0) != nil }))
		leader.do(func() { leader.wanted = true })
	} else {
		require.NoError(c.t, c.conn.TransferShardLeader(c.ctx, api.MainShard, c.follower().Name))
	}
	running.Wait()
	c.awaitWhole()
}

// amqpNode implements amqp.Node for a cluster without users.
type amqpNode struct{ *ferry.Broker }

func (n amqpNode) Login(_ string, _ access.Secret, _ bool, remote string) (access.Principal, error) {
	return n.Authenticate(ferry.Credentials{}, ferry.ProtocolAMQP, remote)
}

func (n amqpNode) LoginWithCertificate(role certs.Role, remote string) (access.Principal, error) {
	return n.Authenticate(ferry.Credentials{Role: role}, ferry.ProtocolAMQP, remote)
}

func (n amqpNode) LoginFailed(remote string, why error) {
	n.Broker.LoginFailed("", ferry.ProtocolAMQP, remote, why)
}

func (n amqpNode) MachineVersion() int { return n.LowestVersion() }

func (n amqpNode) Dial(p access.Principal, remote string, c amqp.Client) (net.Conn, error) {
	ours, theirs := transport.Pipe()
	go n.ServeAs(theirs, p, ferry.ProtocolAMQP, remote, ferry.AMQPClient(c))
	return ours, nil
}
