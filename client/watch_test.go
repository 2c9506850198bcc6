package client

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// fakeLeader keeps the watches of a Conn until a test answers them. It answers those without a wait as empty.
type fakeLeader struct {
	t       *testing.T
	cluster *fakeCluster
	conn    *Conn

	mu      sync.Mutex
	watches []arrivedWatch
	woken   []string // outcomes of the callers, in order
}

type arrivedWatch struct {
	transport.Watch
	from   *fakeConn
	stream uint32
}

func withFakeLeader(t *testing.T, test func(t *testing.T, l *fakeLeader)) {
	synctest.Test(t, func(t *testing.T) {
		l := &fakeLeader{t: t, cluster: newFakeCluster(t, "a", "b")}
		l.cluster.hook = func(fc *fakeConn, f transport.Frame) bool {
			if f.Op != transport.OpWatch {
				return false
			}
			w := arrivedWatch{from: fc, stream: f.Stream}
			l.cluster.must(w.Decode(f.Payload))
			l.mu.Lock()
			defer l.mu.Unlock()
			l.watches = append(l.watches, w)
			if w.WaitMs == 0 {
				w.answer(transport.WatchReply{})
			}
			return true
		}
		l.conn = l.cluster.connect()
		defer l.conn.Close()
		test(t, l)
	})
}

func (w arrivedWatch) answer(r transport.WatchReply) {
	w.from.send(transport.OpQueryReply, w.stream, transport.QueryReply{Body: transport.Marshal(&r)})
}

// arrived returns the watches that have arrived since the last call, of which there must be n.
func (l *fakeLeader) arrived(n int) []arrivedWatch {
	l.t.Helper()
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.watches
	l.watches = nil
	require.Len(l.t, all, n)
	return all
}

// await starts a caller.
func (l *fakeLeader) await(ctx context.Context, caller, queue string, want int, wait time.Duration) {
	defer synctest.Wait()
	go func() {
		ready, err := l.conn.awaitMessages(ctx, queue, &TakeOptions{Max: want}, time.Now().Add(wait))
		outcome := fmt.Sprint(caller, " ", ready)
		if err != nil {
			outcome = caller + " " + asError(err).Code.String()
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		l.woken = append(l.woken, outcome)
	}()
}

func (l *fakeLeader) wantWoken(outcomes ...string) {
	l.t.Helper()
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	require.ElementsMatch(l.t, outcomes, l.woken)
	l.woken = nil
}

func TestCallersShareAWatchAndTheOldestAreWoken(t *testing.T) {
	withFakeLeader(t, func(t *testing.T, l *fakeLeader) {
		for i, want := range []int{1, 10, 10, 1} {
			l.await(t.Context(), fmt.Sprint(i), "q", want, time.Minute)
		}
		l.arrived(1)[0].answer(transport.WatchReply{Messages: 1})
		l.wantWoken("0 true")
		next := l.arrived(1)[0]
		require.EqualValues(t, 21, next.Want)
		next.answer(transport.WatchReply{Messages: 11})
		l.wantWoken("1 true", "2 true")
		l.await(t.Context(), "4", "q", 1, time.Minute)
		l.arrived(1)[0].answer(transport.WatchReply{Gone: true})
		l.wantWoken("3 true", "4 true")
		l.arrived(0)
	})
}

func TestAGatewayTakesIfAnOlderNodeHasNotCheckedTheLock(t *testing.T) {
	withFakeLeader(t, func(t *testing.T, l *fakeLeader) {
		gateway := l.cluster.connect(WithFixedSession(nil))
		defer gateway.Close()
		ready, err := gateway.awaitMessages(t.Context(), "q", &TakeOptions{}, time.Now())
		require.NoError(t, err)
		require.True(t, ready)
	})
}

func TestTakesOfALongQueueNeedNoWatch(t *testing.T) {
	withFakeLeader(t, func(t *testing.T, l *fakeLeader) {
		skips := func(want bool) {
			t.Helper()
			l.await(t.Context(), "skips", "q", 1, 0)
			l.wantWoken(fmt.Sprint("skips ", want))
		}
		l.conn.watches.took("q", true)
		skips(true)
		l.arrived(0)
		time.Sleep(backlogLife)
		skips(false)
		l.conn.watches.took("q", true)
		l.conn.watches.took("q", false)
		skips(false)
		l.await(t.Context(), "older", "q", 1, time.Minute)
		l.conn.watches.took("q", true)
		skips(false)
	})
}

func TestOnlyALongSilenceMeansThatAQueueIsEmpty(t *testing.T) {
	withFakeLeader(t, func(t *testing.T, l *fakeLeader) {
		l.await(t.Context(), "long", "q", 1, 3*time.Second)
		time.Sleep(2 * time.Second)
		l.await(t.Context(), "short", "q", 1, time.Millisecond)
		l.arrived(1)
		time.Sleep(time.Millisecond)
		l.wantWoken("short false")
		require.Zero(t, l.arrived(1)[0].WaitMs)
		time.Sleep(time.Second)
		l.wantWoken("long false")
		l.await(t.Context(), "again", "q", 1, 3*time.Second)
		time.Sleep(3 * time.Second)
		l.wantWoken("again false")
		l.arrived(0) // the first Watch has served both polls
	})
}

func TestWatchWithoutCallersIsWithdrawn(t *testing.T) {
	withFakeLeader(t, func(t *testing.T, l *fakeLeader) {
		ctx, cancel := context.WithCancel(t.Context())
		l.await(ctx, "leaves", "q", 1, time.Hour)
		require.EqualValues(t, api.MaxWatchMillis, l.arrived(1)[0].WaitMs)
		cancel()
		l.wantWoken("leaves timeout")
		time.Sleep(watchLinger)
		require.Equal(t, transport.Watch{Queue: "q"}, l.arrived(1)[0].Watch)
		require.Empty(t, l.conn.watches.queues)
	})
}

func TestWatchIsRepeatedAfterAFailover(t *testing.T) {
	withFakeLeader(t, func(t *testing.T, l *fakeLeader) {
		l.await(t.Context(), "caller", "q", 1, 20*time.Second)
		w := l.arrived(1)[0]
		w.from.send(transport.OpError, w.stream, transport.Errorf(api.CodeNoLeader, "an election"))
		time.Sleep(time.Second)
		require.NoError(t, l.arrived(1)[0].from.t.Close())
		time.Sleep(time.Second)
		l.arrived(1)[0].answer(transport.WatchReply{Messages: 1})
		l.wantWoken("caller true")
	})
}

func TestAllCallersLearnWhyTheirWatchHasEnded(t *testing.T) {
	for outcome, end := range map[string]func(*fakeLeader, arrivedWatch){
		"false": func(_ *fakeLeader, w arrivedWatch) { w.from.send(transport.OpGoAway, 0, transport.GoAway{}) },
		"denied": func(_ *fakeLeader, w arrivedWatch) {
			w.from.send(transport.OpError, w.stream, transport.Errorf(api.CodeDenied, "no right"))
		},
		codeClosed.String(): func(l *fakeLeader, _ arrivedWatch) { l.conn.Close() },
	} {
		t.Run(outcome, func(t *testing.T) {
			withFakeLeader(t, func(t *testing.T, l *fakeLeader) {
				l.await(t.Context(), "one", "q", 1, time.Minute)
				l.await(t.Context(), "two", "q", 1, time.Minute)
				end(l, l.arrived(1)[0])
				l.wantWoken("one "+outcome, "two "+outcome)
			})
		})
	}
}

func TestWatchesHaveALimitOfTheirOwn(t *testing.T) {
	withFakeLeader(t, func(t *testing.T, l *fakeLeader) {
		for i := range api.MaxWatches {
			_, err := l.conn.watches.join(fmt.Sprint("q", i), 1, "")
			require.NoError(t, err)
		}
		l.arrived(api.MaxWatches)
		l.await(t.Context(), "too many", "another", 1, time.Minute)
		l.wantWoken("too many limit")
		_, err := l.conn.Ping(t.Context())
		require.NoError(t, err)
	})
}
