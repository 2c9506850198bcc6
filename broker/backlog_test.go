package broker

import (
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// stuckDisk has body files whose reads wait until resumed is closed.
type stuckDisk struct {
	body.MemoryFiles
	stuck   atomic.Bool
	fails   atomic.Bool // the next read
	reads   atomic.Int64
	resumed chan struct{}
}

type stuckFile struct {
	body.File
	reader io.ReaderAt
	disk   *stuckDisk
}

func (d *stuckDisk) Create() (body.File, error) {
	f, err := d.MemoryFiles.Create()
	return &stuckFile{File: f, disk: d}, err
}

func (f *stuckFile) Close(name string) (_ io.ReaderAt, err error) {
	f.reader, err = f.File.Close(name)
	return f, err
}

func (f *stuckFile) ReadAt(p []byte, from int64) (int, error) {
	if f.disk.stuck.Load() {
		f.disk.reads.Add(1)
		<-f.disk.resumed
	}
	if f.disk.fails.Swap(false) {
		return 0, errors.New("bad sector")
	}
	return f.reader.ReadAt(p, from)
}

// reportingFollower reports the applied index that the test sets, and counts its Views.
type reportingFollower struct {
	*follower
	applied atomic.Uint64
	views   atomic.Int64
}

func (f *reportingFollower) Applied() uint64 { return f.applied.Load() }

func (f *reportingFollower) View(look func(fsm.View)) {
	f.views.Add(1)
	f.follower.View(look)
}

// coldBacklog is a pair whose queue q has small messages on a stuckDisk. Both clients are at the follower.
type coldBacklog struct {
	*pair
	replica       *reportingFollower
	disk          *stuckDisk
	resume        func()
	worker, other *testClient
	entries       []uint64 // of the messages
}

const coldMessages = 20

func newColdBacklog(t *testing.T) *coldBacklog {
	s := &coldBacklog{disk: &stuckDisk{resumed: make(chan struct{})}}
	s.pair = newPair(t, smallBudget, func(o *Options) {
		if f, ok := o.Groups[0].(*follower); ok {
			s.replica = &reportingFollower{follower: f}
			o.Groups[0] = s.replica
		}
	})
	s.worker, s.other = attached(t, s.b, 1), attached(t, s.b, 2)
	s.other.create("q")
	s.other.create("other")
	for i := range coldMessages {
		s.entries = append(s.entries, s.other.wantCode(s.other.publish("q", fmt.Sprint(i)), api.CodeOK).Index)
	}
	s.g.mu.Lock()
	_, err := s.g.state.Bodies().SaveAll(s.disk)
	s.g.mu.Unlock()
	require.NoError(t, err)
	s.disk.stuck.Store(true)
	s.resume = sync.OnceFunc(func() { close(s.disk.resumed) })
	t.Cleanup(func() {
		s.resume()
		synctest.Wait()
		require.Zero(t, s.a.o.Budget.LargeReads.Used())
	})
	s.pb.refuse(errors.New("no message may need a request"))
	s.pa.record()
	return s
}

func (s *coldBacklog) startConsumer(c *testClient, credit uint32, noAck bool) {
	c.send(transport.OpConsume, transport.Consume{OpHeader: c.header(), Consumer: 1, Queue: "q", CreditMessages: credit, NoAck: noAck})
	time.Sleep(100 * time.Millisecond) // group commit may delay the entry
}

func (s *coldBacklog) wantConfirm() { s.other.wantCode(s.other.publish("other", "x"), api.CodeOK) }

func (s *coldBacklog) wantBacklog(t *testing.T) {
	for i := range coldMessages {
		require.Equal(t, fmt.Sprint(i), bodyOf(t, s.worker.delivery()))
	}
}

func TestBacklogInFilesHoldsUpNoOtherClient(t *testing.T) {
	for name, c := range map[string]struct {
		has     int // messages that the follower reports
		noAck   bool
		leftOut int // records
	}{
		"follower":         {coldMessages, false, coldMessages},
		"lagging follower": {5, false, 5},
		"no replica":       {0, false, 0},
		"without acks":     {coldMessages, true, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newColdBacklog(t)
				if c.has > 0 {
					s.replica.applied.Store(s.entries[c.has-1])
				}
				s.startConsumer(s.worker, 100, c.noAck)
				require.EqualValues(t, 1, s.disk.reads.Load())
				s.other.wantCode(s.other.publish("q", "in memory"), api.CodeOK)
				deleted := s.worker.send(transport.OpQueueDelete, transport.QueueDelete{OpHeader: s.worker.header(), Queue: "other"})
				time.Sleep(100 * time.Millisecond)

				views := s.replica.views.Load()
				s.resume()
				for n, answered := 0, false; !answered; {
					e := s.worker.events()
					for _, r := range e.Results {
						answered = answered || r.Stream == deleted
					}
					require.False(t, answered && n <= coldMessages, "a result has overtaken deliveries")
					for _, d := range e.Deliveries {
						want := fmt.Sprint(n)
						if n++; n > coldMessages {
							want = "in memory"
						}
						require.Equal(t, want, bodyOf(t, d))
					}
				}
				require.LessOrEqual(t, s.replica.views.Load()-views, int64(1))
				leftOut := 0
				for _, e := range recorded[transport.PeerEvents](s.pa, transport.OpPeerEvents) {
					for _, d := range e.Deliveries {
						if len(d.Delivery.Record) == 0 {
							leftOut++
						}
					}
				}
				require.Equal(t, c.leftOut, leftOut)
			})
		})
	}
}

func TestResponseInAFileHoldsUpNoOtherClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newColdBacklog(t)
		s.g.mu.Lock()
		ref, err := s.g.state.Bodies().Get(s.entries[3], 0)
		s.g.also = []fsm.Effect{{Kind: fsm.EffectAnswer, Node: "b", Session: sessionID(1), Epoch: 1, Body: ref}}
		s.g.mu.Unlock()
		require.NoError(t, err)
		s.wantConfirm() // of the same entry
		s.resume()
		e := s.worker.eventsWith(func(e *transport.Events) bool { return len(e.Answers) > 0 })
		require.Equal(t, "3", bodyOf(t, transport.Delivery{Record: e.Answers[0].Record}))
	})
}

func TestConsumerIsClosedAfterItsDeliveriesFromFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newColdBacklog(t)
		s.startConsumer(s.worker, 100, true)
		s.other.wantCode(s.other.send(transport.OpQueueDelete, transport.QueueDelete{OpHeader: s.other.header(), Queue: "q"}), api.CodeOK)
		s.resume()
		require.Len(t, s.worker.events().Deliveries, coldMessages)
		require.Len(t, s.worker.events().Closed, 1)
	})
}

func TestReadsForAnotherNodeAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newColdBacklog(t)
		others := usedUp(&s.a.o.Budget.LargeReads)
		var workers []*testClient
		for i := range byte(5) {
			workers = append(workers, attached(t, s.b, 10+i))
			s.startConsumer(workers[i], 1, false)
		}
		require.Zero(t, s.disk.reads.Load(), "without memory")
		s.wantConfirm()
		others.Close()
		synctest.Wait()
		require.EqualValues(t, 2, s.disk.reads.Load())
		s.resume()
		for i, w := range workers {
			require.Equal(t, fmt.Sprint(i), bodyOf(t, w.delivery()))
		}
	})
}

func TestLostLinkEndsItsReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newColdBacklog(t)
		s.startConsumer(s.worker, 100, false)
		go s.a.PeerDown("b")
		synctest.Wait()
		s.resume()
		synctest.Wait()
		require.EqualValues(t, 1, s.disk.reads.Load())
		require.Empty(t, recorded[transport.PeerEvents](s.pa, transport.OpPeerEvents))
	})
}

func TestFollowerReadsItsFilesWithoutALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newColdBacklog(t)
		s.replica.applied.Store(math.MaxUint64)
		s.startConsumer(s.worker, 100, false)
		s.b.PeerDown("a")
		s.disk.fails.Store(true) // that record is looked up again
		s.resume()
		s.wantBacklog(t)
	})
}
