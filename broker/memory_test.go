package broker

import (
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// smallBudget gives each pool for messages 8 MiB.
func smallBudget(o *Options) { o.Budget = budget.New(budget.Options{Memory: 64 << 20}) }

// usedUp takes all the room of a pool, until the account is closed.
func usedUp(p *budget.Pool) *budget.Account {
	a := p.Open(nil)
	a.Force(int(p.Limit()))
	return a
}

func TestAConnectionWithoutMemoryIsRefusedByName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startBroker(t, "a", newLeading(t, "a"), nil, smallBudget)
		others, c := usedUp(&b.o.Budget.Connections), connectTo(t, b)
		c.send(transport.OpHello, transport.Hello{VersionMin: transport.Version, VersionMax: transport.Version})
		require.Contains(t, c.wantError(api.CodeLimit).Message, "no memory for more connections")
		others.Close()
		attached(t, b, 1).close()
		synctest.Wait()
		for name, pool := range b.o.Budget.Pools() {
			require.Zero(t, pool.Used(), name)
		}
	})
}

func TestALateHelloIsNotAnsweredByAPing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := slowNodes{newFakePeers(t, "a")}
		b := startBroker(t, "a", newLeading(t, "a"), nil, func(o *Options) { o.Peers = slow })
		ours, theirs := net.Pipe()
		defer ours.Close()
		go b.Serve(theirs, transport.Preface{Kind: transport.KindClient})
		hello := transport.Hello{VersionMin: transport.Version, VersionMax: transport.Version, HeartbeatMs: 100}
		_, err := ours.Write(transport.AppendFrame(nil, transport.Frame{Op: transport.OpHello, Payload: hello.AppendTo(nil)}))
		require.NoError(t, err)
		f, err := transport.ReadFrame(ours, nil, transport.FrameMax)
		require.NoError(t, err)
		require.Equal(t, transport.OpHelloOK, f.Op)
	})
}

type slowNodes struct{ *fakePeers }

func (p slowNodes) Nodes() []transport.NodeInfo {
	time.Sleep(time.Second)
	return p.fakePeers.Nodes()
}

func TestOnlyLargeFramesWaitForMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startBroker(t, "a", newLeading(t, "a"), nil, smallBudget)
		large, small := attached(t, b, 1), attached(t, b, 2)
		small.create("q")
		others := usedUp(&b.o.Budget.Requests)
		waiting := large.publish("q", strings.Repeat("x", 100_000))
		time.Sleep(time.Second)
		first := small.wantCode(small.publish("q", "m"), api.CodeOK)
		others.Close()
		require.Greater(t, large.wantCode(waiting, api.CodeOK).Index, first.Index)
	})
}

func TestDeliveriesThatWaitDropTheirRecordsAndFindThemAgain(t *testing.T) {
	for name, x := range map[string]struct {
		follower, empty, noAck bool
		kept                   bool
	}{
		"at the leader":         {},
		"at a follower":         {follower: true},
		"at an empty replica":   {follower: true, empty: true},
		"not without any lease": {follower: true, noAck: true, kept: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPair(t, smallBudget, leaderReports(command.VersionServed))
				at := p.a
				if x.follower {
					at = p.b
				}
				if info, _ := p.g.Leader(); x.empty {
					rebuild(t, at, info)
				}
				publisher, c := attached(t, p.a, 1), attached(t, at, 2)
				c.create("q")
				c.ok(transport.OpConsume, transport.Consume{OpHeader: c.header(), Queue: "q", Consumer: 1, NoAck: x.noAck})
				outputs := &at.o.Budget.Outputs
				usedUp(outputs)
				frames := usedUp(&at.o.Budget.Deliveries)
				bodies := []string{strings.Repeat("a", 100_000), strings.Repeat("b", 100_000)}
				publisher.wantCode(publisher.publish("q", bodies...), api.CodeOK)
				synctest.Wait()
				require.Equal(t, 1, at.o.Budget.Deliveries.Waiting())
				require.Equal(t, x.kept, outputs.Used() > outputs.Limit())

				frames.Close()
				for _, body := range bodies {
					d := c.delivery()
					require.True(t, body == bodyOf(t, d))
					again, err := at.LeasedBody(t.Context(), api.MessageID{Group: d.Group, Index: d.Index, Position: d.Position}, len(body))
					require.NoError(t, err)
					require.Equal(t, !x.noAck, body == string(again), "a door finds it while it is leased")
				}
				synctest.Wait()
				require.Equal(t, outputs.Limit(), outputs.Used())
				require.Zero(t, at.o.Budget.Deliveries.Used())
			})
		})
	}
}

func TestClientsThatDoNotReadMakeRoomForOneThatDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startBroker(t, "a", newLeading(t, "a"), nil, smallBudget)
		reader, body := attached(t, b, 1), strings.Repeat("x", 500_000)
		reader.create("stalled")
		reader.create("q")
		reader.consume("q", 1)
		for i := range byte(20) {
			c := attached(t, b, 2+i)
			c.ok(transport.OpConsume, transport.Consume{OpHeader: c.header(), Queue: "stalled", Consumer: 1, CreditMessages: 1})
			c.c.SetReadDeadline(time.Now()) // ends its reader
			reader.wantCode(reader.publish("stalled", body), api.CodeOK)
		}
		synctest.Wait()
		pool, began := &b.o.Budget.Deliveries, time.Now()
		require.LessOrEqual(t, pool.Used(), pool.Limit())
		reader.publish("q", body)
		reader.delivery()
		require.Less(t, time.Since(began), 4*budget.StallTime)
		require.NotZero(t, pool.Evictions())
	})
}

func TestMessagesWithoutAcksThatEndWithTheirConnectionAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startBroker(t, "a", newLeading(t, "a"), nil, smallBudget)
		publisher, c := attached(t, b, 1), attached(t, b, 2)
		c.create("q")
		c.ok(transport.OpConsume, transport.Consume{OpHeader: c.header(), Queue: "q", Consumer: 1, NoAck: true})
		publisher.wantCode(publisher.publish("q", "sent"), api.CodeOK)
		c.delivery()
		usedUp(&b.o.Budget.Deliveries)
		publisher.wantCode(publisher.publish("q", "a", "b"), api.CodeOK)
		synctest.Wait()
		c.close()
		synctest.Wait()
		require.Equal(t, 2, countOf(t, b.metrics.unsent))
	})
}
