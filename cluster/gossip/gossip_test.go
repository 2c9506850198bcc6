package gossip

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
)

func TestThreeNodesSeeEachOther(t *testing.T) {
	a, b, c := trio(t)
	require.Equal(t, "meta of b", string(find(a, "b").meta))
	require.Equal(t, c.addr, find(b, "c").addr)
	require.Len(t, b.Members(), 3)
	<-b.Changed()
}

func TestMetaIsUpdated(t *testing.T) {
	a, b, _ := trio(t)
	require.NoError(t, a.UpdateMeta([]byte("news")))
	eventually(t, "b has the new metadata", func() bool { return string(find(b, "a").meta) == "news" })
	require.ErrorIs(t, a.UpdateMeta(make([]byte, MetaBytesMax+1)), ErrMetaTooLong)
	require.NoError(t, a.UpdateMeta(make([]byte, MetaBytesMax)))
}

func TestNodeThatLeavesStaysListed(t *testing.T) {
	a, _, c := trio(t)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	require.NoError(t, c.Leave(ctx))
	require.NoError(t, c.Close())
	eventually(t, "c is gone", func() bool { return sees(a, map[string]bool{"a": true, "b": true, "c": false}) })
	require.Equal(t, "meta of c", string(find(a, "c").meta))
}

func TestNodeThatDiesStaysListedAndComesBack(t *testing.T) {
	a, b, c := trio(t)
	addr := c.addr
	require.NoError(t, c.Close())
	for _, g := range []*Gossip{a, b} {
		eventually(t, "c is dead", func() bool { return sees(g, map[string]bool{"a": true, "b": true, "c": false}) })
	}

	// The node returns without join addresses, and the other nodes find it.
	o := options("c")
	o.BindAddr = addr
	back := run(t, o)
	for _, g := range []*Gossip{a, back} {
		eventually(t, "all three are alive", func() bool { return sees(g, map[string]bool{"a": true, "b": true, "c": true}) })
	}
}

func TestMassRestartInAnotherOrder(t *testing.T) {
	a, b, c := trio(t)
	addrs := map[string]string{"a": a.addr, "b": b.addr, "c": c.addr}
	all := []string{a.addr, b.addr, c.addr}
	for _, g := range []*Gossip{a, b, c} {
		require.NoError(t, g.Close())
	}
	var nodes []*Gossip
	for _, id := range []string{"c", "a", "b"} {
		o := options(id, all...)
		o.BindAddr = addrs[id]
		nodes = append(nodes, run(t, o)) // the first nodes find no other node and try again
	}
	for _, g := range nodes {
		eventually(t, "all three again", func() bool { return sees(g, map[string]bool{"a": true, "b": true, "c": true}) })
	}
}

func TestNodeThatStartsFirstIsFoundLater(t *testing.T) {
	spare := run(t, options("spare"))
	addr := spare.addr
	require.NoError(t, spare.Close())

	b := run(t, options("b", addr))
	time.Sleep(50 * time.Millisecond)
	require.True(t, b.alone())

	o := options("a")
	o.BindAddr = addr
	a := run(t, o)
	for _, g := range []*Gossip{a, b} {
		eventually(t, "both", func() bool { return sees(g, map[string]bool{"a": true, "b": true}) })
	}
}

func TestWrongKeyIsRefused(t *testing.T) {
	keyed := func(id string, fill byte, join ...string) Options {
		o := options(id, join...)
		o.Keys = [][]byte{bytes.Repeat([]byte{fill}, KeyBytes)}
		return o
	}
	a := run(t, keyed("a", 1))
	b := run(t, keyed("b", 1, a.addr))
	wrong := run(t, keyed("wrong", 2, a.addr))
	none := run(t, options("none", a.addr))
	eventually(t, "the right key", func() bool { return sees(b, map[string]bool{"a": true, "b": true}) })
	for _, g := range []*Gossip{wrong, none} {
		time.Sleep(300 * time.Millisecond)
		require.Len(t, g.Members(), 1)
	}
	eventually(t, "only the right key", func() bool { return sees(a, map[string]bool{"a": true, "b": true}) })
}

func TestSecondAddressIsLoggedOnce(t *testing.T) {
	if testing.Short() {
		t.Skip("depends on real time")
	}
	var said logs
	o := options("a")
	o.Logger = slog.New(slog.NewTextHandler(&said, nil))
	a := run(t, o)
	b := run(t, options("b", a.addr))
	eventually(t, "both", func() bool { return sees(a, map[string]bool{"a": true, "b": true}) })
	twin := run(t, options("b", a.addr))
	eventually(t, "the second address", func() bool { return find(a, "b").otherAddr == twin.addr })
	eventually(t, "a line in the log", func() bool { return strings.Contains(said.String(), "at a second address") })
	require.Equal(t, b.addr, find(a, "b").addr, "the one that was there first stays")
	eventually(t, "its own view", func() bool { return find(twin, "b").otherAddr == b.addr })
	require.Equal(t, 1, strings.Count(said.String(), "at a second address"))
	require.NotContains(t, said.String(), "level=ERROR")
}

func TestCloseEndsEverything(t *testing.T) {
	g := run(t, options("a", "127.0.0.1:1"))
	require.NoError(t, g.Close())
	require.NoError(t, g.Close())
	require.ErrorIs(t, g.UpdateMeta(nil), ErrClosed)
	require.ErrorIs(t, g.Leave(context.Background()), ErrClosed)
}

// Bad packets do not fill the log, and silent connections do not keep nodes out.
func TestBadPackets(t *testing.T) {
	var out logs
	o := options("a")
	o.Keys, o.StreamsMax = [][]byte{bytes.Repeat([]byte{1}, KeyBytes)}, 2
	o.Refusals = transport.NewLimitedLog(slog.New(slog.NewTextHandler(&out, nil)))
	o.tune = func(c *memberlist.Config) { fast(c); c.TCPTimeout = 10 * time.Minute }
	a := run(t, o)
	packets, err := net.Dial("udp", a.addr)
	require.NoError(t, err)
	defer packets.Close()
	eventually(t, "250 packets are refused", func() bool { // some may be lost
		for range 50 {
			_, err := packets.Write([]byte("this is no message of gossip"))
			require.NoError(t, err)
		}
		return o.Refusals.Totals()["gossip"] >= 250
	})
	var silent []net.Conn
	for range 5 {
		c, err := net.Dial("tcp", a.addr)
		require.NoError(t, err)
		defer c.Close()
		silent = append(silent, c)
	}
	_, err = silent[0].Read(make([]byte, 1))
	require.Error(t, err, "the oldest is closed")

	b := options("b", a.addr)
	b.Keys = o.Keys
	run(t, b)
	eventually(t, "a sees b", func() bool { return sees(a, map[string]bool{"a": true, "b": true}) })
	require.NoError(t, a.Close())
	o.Refusals.Close()
	require.LessOrEqual(t, strings.Count(out.String(), "Decrypt packet failed"), 2, out.String())
	require.Contains(t, out.String(), "repeated=")
	require.Contains(t, out.String(), "from=127.0.0.1 ")
}

func TestNodeWithoutMetadataIsAskedAgain(t *testing.T) {
	g := &Gossip{table: newTable()}
	g.table.members["a"] = member{id: "a", addr: "a:1", alive: true, meta: []byte("known")}
	g.table.members["b"] = member{id: "b", addr: "b:1", alive: true}
	require.Equal(t, []string{"b:1"}, g.missing())
}
