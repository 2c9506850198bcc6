package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestAnswersShareNoMemory: the client reuses the memory of decoded answers while callers
// still read theirs. The race detector would report shared memory.
func TestAnswersShareNoMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		conn := c.connect()
		defer conn.Close()
		var asking sync.WaitGroup
		for range 4 {
			asking.Go(func() {
				for range 50 {
					if n, err := conn.PurgeQueue(t.Context(), "q"); err != nil || n != 3 {
						t.Errorf("purged %d, %v", n, err)
					}
				}
			})
		}
		asking.Wait()
	})
}

func TestQueuesAndClusterInfo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		conn := c.connect()
		defer conn.Close()
		ctx := t.Context()
		if info, err := conn.Queue(ctx, "q"); err != nil || info.Name != "q" || info.Ready != 7 {
			t.Errorf("queue: %+v, %v", info, err)
		}
		var names []string
		for info, err := range conn.Queues(ctx, "") {
			if err != nil {
				t.Fatal(err)
			}
			names = append(names, info.Name)
		}
		equal(t, "queues", names, []string{"a", "b", "c"})
		if info, err := conn.Cluster(ctx, Stale()); err != nil || info.Groups[0].Leader != "n1" || !slices.Equal(info.Groups[0].Alarms, []string{"disk"}) {
			t.Errorf("cluster: %+v, %v", info, err)
		}
		if _, err := conn.Ping(ctx); err != nil {
			t.Error(err)
		}
		if c.view().sessions != 0 {
			t.Error("reads made a session")
		}
		if err := conn.TransferShardLeader(ctx, api.MainShard, "n2"); err != nil {
			t.Error(err)
		}
		if err := conn.CreateQueue(ctx, "q", QueueSettings{Lease: time.Minute}); err != nil {
			t.Error(err)
		}
		if err := conn.CreateQueue(ctx, "q", QueueSettings{Lease: time.Millisecond}); !errors.Is(err, ErrInvalid) {
			t.Errorf("a lease of 1 ms: %v", err)
		}
		if n, err := conn.PurgeQueue(ctx, "q"); err != nil || n != 3 {
			t.Errorf("purged %d, %v", n, err)
		}
		c.setVerdict(func(transport.Op, []byte) *transport.Result {
			return &transport.Result{Code: api.CodeInUse, Detail: "not empty"}
		})
		if err := conn.DeleteQueue(ctx, "q", IfEmpty()); !errors.Is(err, ErrInUse) {
			t.Errorf("delete: %v", err)
		}
		// A query that the node cannot answer now is repeated.
		tries := 0
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if tries++; f.Op != transport.OpQuery || tries > 2 {
				return false
			}
			fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeNoLeader, "electing"))
			return true
		})
		if _, err := conn.Queue(ctx, "q"); err != nil || tries != 3 {
			t.Errorf("after %d tries: %v", tries, err)
		}
		// A change whose answer is lost is not repeated.
		c.setHook(func(fc *fakeConn, f transport.Frame) bool { return f.Op == transport.OpControl })
		lost := make(chan error, 1)
		go func() { lost <- conn.TransferShardLeader(ctx, api.MainShard, "n2") }()
		synctest.Wait()
		c.cut("")
		if err := <-lost; !errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("lost: %v", err)
		}
	})
}

// If the answer to a removal is lost, the client repeats it with the server ID that the
// node name had at first.
func TestRemovalIsRepeatedWithTheServerID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		conn := c.connect()
		defer conn.Close()
		var asked [][2]string
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op != transport.OpControl {
				return false
			}
			var q transport.Control
			c.must(q.Decode(f.Payload))
			asked = append(asked, [2]string{q.Kind, q.Node})
			if len(asked) == 2 { // the removal is applied, but the answer is lost
				fc.t.Close()
				return true
			}
			fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: transport.Marshal(&transport.ControlReply{ServerID: "n3-00000001"})})
			return true
		})
		id, err := conn.RemoveServer(t.Context(), "n3")
		if err != nil || id != "n3-00000001" {
			t.Errorf("removed %q, %v", id, err)
		}
		remove := [2]string{"remove", "n3-00000001"}
		if want := [][2]string{{"find-server", "n3"}, remove, remove}; !slices.Equal(asked, want) {
			t.Errorf("asked %+v", asked)
		}
		// A removal without an answer has an unknown outcome.
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			var q transport.Control
			return f.Op == transport.OpControl && q.Decode(f.Payload) == nil && q.Kind == "remove"
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := conn.RemoveServer(ctx, "n3"); !errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("without an answer: %v", err)
		}
	})
}

// TestDueRequestWaitsForAConnection: a request that is due waits for a connection without a
// busy loop, which would stop the time in the bubble.
func TestDueRequestWaitsForAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		conn := c.connect()
		defer conn.Close()
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op == transport.OpQuery {
				fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeNoLeader, "electing"))
			}
			return f.Op == transport.OpQuery
		})
		answer := make(chan error, 1)
		go func() {
			_, err := conn.Queue(t.Context(), "q")
			answer <- err
		}()
		synctest.Wait()
		for _, name := range []string{"n1", "n2"} {
			c.setDown(name, true)
		}
		c.cut("")
		time.Sleep(5 * time.Second)
		c.setHook(nil)
		for _, name := range []string{"n1", "n2"} {
			c.setDown(name, false)
		}
		if err := <-answer; err != nil {
			t.Error(err)
		}
	})
}
