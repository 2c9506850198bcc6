package broker

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// wantNoSession checks that both ways to get a session are refused with an error that the client waits out.
func (c *testClient) wantNoSession(text string) {
	c.t.Helper()
	for _, stream := range []uint32{
		c.send(transport.OpOpen, transport.Open{Session: sessionID(1)}),
		c.send(transport.OpAttach, transport.Attach{Handle: 1, Session: oldSession, Epoch: 2}),
	} {
		require.Contains(c.t, c.wantCode(stream, api.CodeNoLeader).Detail, text)
	}
}

// wantSession checks that the client gets a session, and a message through it.
func (c *testClient) wantSession(session byte) {
	c.t.Helper()
	c.ok(transport.OpOpen, transport.Open{Session: sessionID(session)})
	c.attach(session, 1)
	queue := fmt.Sprint("q", session)
	c.create(queue)
	c.consume(queue, 1)
	c.wantCode(c.publish(queue, "m"), api.CodeOK)
	require.Equal(c.t, "m", bodyOf(c.t, c.delivery()))
}

func TestNoSessionIsServedUntilTheVersionIsRaised(t *testing.T) {
	for _, v := range []command.Version{command.VersionFirst, command.VersionServed - 1} {
		synctest.Test(t, func(t *testing.T) {
			p := pairOf(t, newOldData(t, v).g, leaderReports(v))
			synctest.Wait()
			before, _ := p.g.counted()
			clients := []*testClient{connectTo(t, p.a), connectTo(t, p.b)}
			for _, c := range clients {
				require.EqualValues(t, command.VersionServed, c.hello().MachineVersion, "a client would give up at a lower one")
				c.wantNoSession("from machine version 10 on: finish the upgrade to " + api.ReleaseServed)
				c.wantCode(c.publish("q", "m"), api.CodeInvalid)
			}
			synctest.Wait()
			after, _ := p.g.counted()
			require.Equal(t, before, after, "entries")

			p.g.raise(command.VersionServed)
			for i, c := range clients {
				c.wantSession(byte(1 + i))
			}
		})
	}
}

func TestANodeThatIsBehindServesOnceTheLeaderReportsTheVersion(t *testing.T) {
	for name, replica := range map[string]func(*testing.T) *fakeGroup{
		"empty":  func(t *testing.T) *fakeGroup { return newFakeGroup(t) },
		"behind": func(t *testing.T) *fakeGroup { return newOldData(t, command.VersionServed-1).g },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, admin := newLeading(t, "a"), &fakeAdmin{}
				leader, _ := g.Leader()
				pa, pb := newFakePeers(t, "a"), newFakePeers(t, "b")
				a := startBroker(t, "a", g, pa)
				b := startBroker(t, "b", &follower{fakeGroup: replica(t), leader: leader}, pb, func(o *Options) { o.Admin = admin })
				connect(pa, pb, a, b)
				defer disconnect(pa, pb, a, b)
				c := connectTo(t, b)
				c.hello()
				answer := func(err error, groups ...transport.GroupStatus) {
					synctest.Wait()
					admin.err, admin.info.Groups = err, groups
				}

				answer(transport.Errorf(api.CodeTimeout, "planned"))
				c.wantNoSession("node b")
				answer(nil, transport.GroupStatus{MachineVersion: api.VersionServed - 1}, transport.GroupStatus{Group: 1, MachineVersion: api.VersionServed})
				c.wantNoSession("node b")
				answer(nil, transport.GroupStatus{MachineVersion: api.VersionServed})
				c.wantSession(1)

				answer(transport.Errorf(api.CodeTimeout, "planned"))
				attached(t, b, 2) // the node remembers the answer
			})
		})
	}
}

func TestAnEmptyNodeWithoutALeaderAsksForNoUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectTo(t, startBroker(t, "b", &follower{fakeGroup: newFakeGroup(t)}, nil))
		c.hello()
		r := c.wantCode(c.send(transport.OpOpen, transport.Open{Session: sessionID(1)}), api.CodeNoLeader)
		require.NotContains(t, r.Detail, "upgrade")
	})
}
