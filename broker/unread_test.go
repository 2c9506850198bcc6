package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A message that no node can read from its disk is not delivered. It waits, the attempt counts as
// no failure, and other messages are delivered.
func TestUnreadableMessageWaits(t *testing.T) {
	g := newLeading(t, "a")
	g.raise(command.VersionCurrent)
	b := startBroker(t, "a", g, nil)
	c := attached(t, b, 1)
	c.create("q")
	r := c.wantCode(c.publish("q", "unreadable"), api.CodeOK)
	id := fmt.Sprintf("0-%d-%d", r.Index, r.Position)
	var files body.MemoryFiles
	g.mu.Lock()
	_, err := g.state.Bodies().SaveAll(&files)
	g.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	files.Damage()
	c.wantCode(c.publish("q", "good"), api.CodeOK)
	c.consume("q", 10)
	if d := c.delivery(); d.Position != 0 || string(d.Record[len(d.Record)-4:]) != "good" {
		t.Fatalf("%+v", d)
	}
	waitFor(t, "the message waits", func() bool {
		var q transport.QueueReply
		c.ask(transport.Query{Kind: transport.QueryQueue, Name: "q"}, &q)
		return q.Retrying == 1 && q.Leased == 1
	})
	kinds, reply := c.explained("q")
	if !slices.Equal(kinds, []string{api.ExplainUnreadable}) {
		t.Fatalf("explained by %v", kinds)
	}
	now := b.replicas.get(0).group.Now().WallMillis
	if r := reply.Reasons[0]; r.Count != 1 || r.Name != id || r.AtMs <= now || !strings.Contains(r.Text, "node a cannot read") {
		t.Fatalf("%+v, message %s", r, id)
	}
}
