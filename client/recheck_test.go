package client

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The report that a queue was deleted can be lost with a link or a leader. The client
// detects this when it attaches again. A consumer whose queue still exists continues.
func TestMissedEndOfAConsumer(t *testing.T) {
	for name, now := range map[string]struct {
		queueID  uint64
		failures int64 // number of queries about the queue that fail
		ends     bool
	}{
		"the queue is still there":          {queueID: 5},
		"it is there, and was hard to find": {queueID: 5, failures: 2},
		"it was deleted":                    {ends: true},
		"it was deleted and made again":     {queueID: 9, ends: true},
		"and it took two tries to know":     {queueID: 9, failures: 2, ends: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1")
				c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
					if op == transport.OpConsume {
						return &transport.Result{Value: 5}
					}
					return nil
				})
				var looks atomic.Int64
				c.setHook(func(fc *fakeConn, f transport.Frame) bool {
					if f.Op != transport.OpQuery {
						return false
					}
					switch n := looks.Add(1); {
					case n <= now.failures:
						fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeLimit, "not now"))
					case now.queueID == 0:
						fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeNotFound, "no such queue"))
					default:
						info := api.QueueInfo{Name: "q", Incarnation: now.queueID}
						fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: transport.QueueReply(info).AppendTo(nil)})
					}
					return true
				})
				conn := c.connect()
				defer conn.Close()
				k := consume(t, conn, new(gather).handle, WithPrefetch(1))
				if n := looks.Load(); n != 0 {
					t.Errorf("%d looks before anything was lost", n)
				}
				c.cut("")
				time.Sleep(10 * time.Second)
				select {
				case <-k.Done():
					if !now.ends || !errors.Is(k.Err(), ErrNotFound) {
						t.Errorf("ended with %v", k.Err())
					}
				default:
					if now.ends {
						t.Error("the consumer waits for messages of a queue that is gone")
					}
				}
				if n := looks.Load(); n != now.failures+1 {
					t.Errorf("%d looks", n)
				}
			})
		})
	}
}

// lookAt makes the cluster answer queries about queues, and new consumers, with this queue
// ID. 0 means that the queue does not exist.
func lookAt(c *fakeCluster, queueID *atomic.Uint64) {
	c.setVerdict(func(op transport.Op, _ []byte) *transport.Result {
		if op == transport.OpConsume {
			return &transport.Result{Value: queueID.Load()}
		}
		return nil
	})
	c.setHook(func(fc *fakeConn, f transport.Frame) bool {
		if f.Op == transport.OpQuery {
			info := api.QueueInfo{Name: "q", Incarnation: queueID.Load()}
			fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: transport.QueueReply(info).AppendTo(nil)})
		}
		return f.Op == transport.OpQuery
	})
}

// The answer to a Consume may be lost, and with it the report that the queue was deleted
// right after. The repeated answer is then outdated.
func TestMissedEndOfAConsumerThatWasNotAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		var queueID atomic.Uint64
		queueID.Store(5)
		lookAt(c, &queueID)
		look, lost := c.hook, false
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op == transport.OpConsume && !lost {
				lost = true
				fc.t.Close()
				fc.take(f) // applied, but not answered
				queueID.Store(9)
				return true
			}
			return look(fc, f)
		})
		conn := c.connect()
		defer conn.Close()
		k := consume(t, conn, new(gather).handle)
		time.Sleep(10 * time.Second)
		select {
		case <-k.Done():
			if !errors.Is(k.Err(), ErrNotFound) {
				t.Errorf("ended with %v", k.Err())
			}
		default:
			t.Error("the consumer waits for messages of a queue that is gone")
		}
	})
}

// A new session attaches its consumers to the current queue of that name, even if the link
// is lost several times in between.
func TestNewSessionUsesTheCurrentQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1")
		var queueID atomic.Uint64
		queueID.Store(5)
		lookAt(c, &queueID)
		conn := c.connect()
		defer conn.Close()
		k := consume(t, conn, new(gather).handle)
		look := c.hook
		var dropped atomic.Int64
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			if f.Op == transport.OpConsume && dropped.Load() < 3 {
				dropped.Add(1) // lost in transit
				time.AfterFunc(second, func() { fc.t.Close() })
				return true
			}
			return look(fc, f)
		})
		queueID.Store(9)
		c.expire()
		c.cut("")
		time.Sleep(20 * time.Second)
		select {
		case <-k.Done():
			t.Errorf("ended with %v", k.Err())
		default:
		}
		if n := dropped.Load(); n != 3 {
			t.Errorf("%d of 3 lost on the way", n)
		}
	})
}
