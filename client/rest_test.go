package client

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// attachTimes notes when each session is attached from now on, for the first time.
func (c *fakeCluster) attachTimes() (at func(*Conn) time.Duration) {
	start, times := time.Now(), map[api.SessionID]time.Duration{}
	c.setHook(func(_ *fakeConn, f transport.Frame) bool {
		var a transport.Attach
		if f.Op == transport.OpAttach {
			c.must(a.Decode(f.Payload))
			c.mu.Lock()
			defer c.mu.Unlock()
			if times[a.Session] == 0 {
				times[a.Session] = max(time.Since(start), 1)
			}
		}
		return false
	})
	return func(conn *Conn) time.Duration {
		id, _ := conn.Session()
		return read(c, func() time.Duration { return times[id] })
	}
}

// TestWorkComesBackFirst: when a leader is lost, clients with something to send or
// settle attach at once, and idle ones later, at different times. This holds both when
// the links break and when the node announces a new leader.
func TestWorkComesBackFirst(t *testing.T) {
	for name, lose := range map[string]func(c *fakeCluster){
		"its links break": func(c *fakeCluster) {
			c.setLeader("n2")
			c.setDown("n1", true)
		},
		"another is elected": func(c *fakeCluster) {
			c.setLeader("n2")
			c.mu.Lock()
			defer c.mu.Unlock()
			for _, s := range c.sessions {
				s.conn.send(transport.OpReattach, 0, transport.Reattach{Handle: s.handle, Group: c.group()})
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1", "n2")
				working := c.connect()
				defer working.Close()
				done := make(chan struct{})
				consume(t, working, func(context.Context, *Delivery) error { <-done; return nil })
				c.deliver(1, 1, false, "long work")
				synctest.Wait()
				var idle []*Conn
				for range 40 {
					conn := c.connect()
					defer conn.Close()
					publish(t, conn, "a")
					idle = append(idle, conn)
				}
				waiting, publishing := c.connect(), c.connect()
				defer waiting.Close()
				defer publishing.Close()
				consume(t, waiting, new(gather).handle)
				publish(t, publishing, "a")
				synctest.Wait()

				at := c.attachTimes()
				lose(c)
				publish(t, publishing, "b")
				time.Sleep(restMax + time.Second)
				synctest.Wait()
				close(done)
				for _, conn := range []*Conn{working, publishing} {
					if after := at(conn); after == 0 || after > restMin/2 {
						t.Errorf("one with work attached after %v", after)
					}
				}
				if after := at(waiting); after < restMin || after > restWaiting+restMin/2 {
					t.Errorf("a waiting consumer attached after %v", after)
				}
				first, last := restMax, time.Duration(0)
				for _, conn := range idle {
					after := at(conn)
					first, last = min(first, after), max(last, after)
				}
				if first < restMin || last < restMax/2 || last > restMax+restMin/2 {
					t.Errorf("idle ones attached after %v to %v", first, last)
				}
			})
		})
	}
}

// TestUnusedConnectionsDialLater: connections that were never used have no session, but
// thousands of them would still keep the nodes busy.
func TestUnusedConnectionsDialLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		for range 40 {
			defer c.connect().Close()
		}
		synctest.Wait()
		start := time.Now()
		var hellos []time.Duration
		c.setHook(func(_ *fakeConn, f transport.Frame) bool {
			if f.Op == transport.OpHello {
				c.mu.Lock()
				defer c.mu.Unlock()
				hellos = append(hellos, time.Since(start))
			}
			return false
		})
		c.setLeader("n2")
		c.setDown("n1", true)
		time.Sleep(restMax + time.Second)
		synctest.Wait()
		all := read(c, func() []time.Duration { return slices.Sorted(slices.Values(hellos)) })
		if len(all) != 40 || all[0] < restMin || all[39] < restMax/2 || all[39] > restMax+restMin/2 {
			t.Errorf("%d connections dialled after %v", len(all), all)
		}
	})
}

func TestAFixedSessionWithAConsumerDoesNotRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		conn := c.connect(WithFixedSession(func(string) {}))
		defer conn.Close()
		consume(t, conn, new(gather).handle)
		synctest.Wait()
		at := c.attachTimes()
		c.setLeader("n2")
		c.setDown("n1", true)
		time.Sleep(restMax)
		if after := at(conn); after == 0 || after > restMin/2 {
			t.Errorf("it attached after %v", after)
		}
	})
}

// TestRestEndsWithWork: a resting client connects at once when the program uses it.
func TestRestEndsWithWork(t *testing.T) {
	for name, work := range map[string]func(*testing.T, *Conn){
		"publish": func(t *testing.T, conn *Conn) { publish(t, conn, "b") },
		"read": func(t *testing.T, conn *Conn) {
			if _, err := conn.Queue(t.Context(), "q"); err != nil {
				t.Error(err)
			}
		},
		"close": func(t *testing.T, conn *Conn) {
			if err := conn.Close(); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1", "n2")
				conn := c.connect()
				publish(t, conn, "a")
				c.setLeader("n2")
				c.setDown("n1", true)
				synctest.Wait()
				start := time.Now()
				work(t, conn)
				if took := time.Since(start); took >= restMin/2 {
					t.Errorf("it took %v", took)
				}
				conn.Close()
				synctest.Wait()
				if n := c.view().ended; n != 1 {
					t.Errorf("%d sessions ended", n)
				}
			})
		})
	}
}

func TestNodeDelaysTheReturnOfIdleClientsOnly(t *testing.T) {
	for name, x := range map[string]struct {
		asked, expiry, want time.Duration
	}{
		"as asked":           {asked: 5 * time.Second, expiry: time.Hour, want: 5 * time.Second},
		"with a limit":       {asked: time.Hour, expiry: time.Hour, want: restExtraMax},
		"within the session": {asked: 5 * time.Second, expiry: 4 * time.Second, want: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1", "n2")
				c.reconnectDelayMs = uint32(x.asked.Milliseconds())
				waiting, publishing := c.connect(WithSessionExpiry(x.expiry)), c.connect()
				defer waiting.Close()
				defer publishing.Close()
				consume(t, waiting, new(gather).handle)
				publish(t, publishing, "a")
				synctest.Wait()

				at := c.attachTimes()
				c.setLeader("n2")
				c.setDown("n1", true)
				synctest.Wait()
				publish(t, publishing, "b")
				time.Sleep(x.want + restMax)
				if after := at(publishing); after == 0 || after > restMin/2 {
					t.Errorf("a producer attached after %v", after)
				}
				if after := at(waiting) - x.want; after < restMin || after > restWaiting+restMin/2 {
					t.Errorf("a waiting consumer attached after %v", at(waiting))
				}
			})
		})
	}
}
