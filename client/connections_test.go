package client

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestConnectionsAndConsumers reads both lists over two pages, and closes a connection.
func TestConnectionsAndConsumers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		fault := []transport.NodeFault{{Node: "n3", Code: api.CodeTimeout, Text: "node n3 does not answer"}}
		work := transport.Workload{Settled: 5, Failed: 2, PerKilosecond: 1500}
		var closed transport.Control
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			var q transport.Query
			var body []byte
			switch {
			case f.Op == transport.OpControl:
				c.must(closed.Decode(f.Payload))
			case f.Op != transport.OpQuery:
				return false
			default:
				c.must(q.Decode(f.Payload))
			}
			switch {
			case q.Kind == transport.QueryConnections && q.After == "":
				body = transport.ConnectionList{More: true, Faults: fault, Connections: []transport.ConnectionInfo{{Node: "n1", Number: 7, Name: "a"}}}.AppendTo(nil)
			case q.Kind == transport.QueryConnections && q.After == "n1/7":
				body = transport.ConnectionList{Faults: fault, Connections: []transport.ConnectionInfo{{Node: "n2", Number: 1, Name: "b",
					Client: "x/1", Addr: "h:1", SinceMs: 5, Sessions: 1, Consumers: 2, Held: 3, HeldSinceMs: 6, Published: 4, PublishedPerKilosecond: 250, Work: work}}}.AppendTo(nil)
			case q.Kind == transport.QueryConsumers && q.Name == "q" && q.After == "":
				body = transport.ConsumerList{More: true, Consumers: []transport.ConsumerInfo{{ID: 90, Queue: "q", Node: "n3"}}}.AppendTo(nil)
			case q.Kind == transport.QueryConsumers && q.Name == "q" && q.After == "90":
				body = transport.ConsumerList{Consumers: []transport.ConsumerInfo{{ID: 91, Queue: "q", Node: "n2", Connection: 1, Name: "b", Held: 3, HeldSinceMs: 6, Work: work}}}.AppendTo(nil)
			}
			fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: body})
			return true
		})
		ctx := t.Context()
		var missing []MissingNode
		var conns []ConnectionInfo
		for i, err := range conn.Connections(ctx, MissingNodes(&missing)) {
			if err != nil {
				t.Fatal(err)
			}
			conns = append(conns, i)
		}
		equal(t, "connections", conns, []ConnectionInfo{{ID: "n1/7", Node: "n1", Name: "a"}, {ID: "n2/1", Node: "n2", Name: "b",
			Client: "x/1", Addr: "h:1", Since: time.UnixMilli(5), Sessions: 1, Consumers: 2, Held: 3, HeldSince: time.UnixMilli(6),
			Published: 4, PublishSpeed: 0.25, Workload: Workload{5, 2, 1.5}}})
		equal(t, "missing nodes", missing, []MissingNode{{"n3", "node n3 does not answer"}})
		var consumers []ConsumerInfo
		for i, err := range conn.Consumers(ctx, "q") {
			if err != nil {
				t.Fatal(err)
			}
			consumers = append(consumers, i)
		}
		equal(t, "consumers", consumers, []ConsumerInfo{{ID: 90, Queue: "q", Node: "n3"},
			{ID: 91, Queue: "q", Node: "n2", Connection: "n2/1", Name: "b", Held: 3, HeldSince: time.UnixMilli(6), Workload: Workload{5, 2, 1.5}}})
		if err := conn.CloseConnection(ctx, "n/2/4000000000"); err != nil {
			t.Error(err)
		}
		var number transport.ConnectionClose
		if err := number.Decode(closed.Body); err != nil || closed.Kind != "close-connection" || closed.Node != "n/2" || number.Number != 4_000_000_000 {
			t.Errorf("%+v, %+v, %v", closed, number, err)
		}
		for _, id := range []string{"", "7", "/7", "n1/", "n1/x", "n1/5000000000"} {
			if err := conn.CloseConnection(ctx, id); !errors.Is(err, ErrInvalid) {
				t.Errorf("%q: %v", id, err)
			}
		}
	})
}
