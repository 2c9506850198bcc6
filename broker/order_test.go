package broker

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// commitTime is how long an entry of a stage takes, at most.
const commitTime = 4 * time.Millisecond

// stage is a leader and a follower for Go clients, inside of synctest.
type stage struct {
	*pair
	t        *testing.T
	diskFull atomic.Bool
	loses    atomic.Bool // the next entries are lost, with an unknown outcome

	mu    sync.Mutex
	links []net.Conn
}

func newStage(t *testing.T, v command.Version, change ...func(*Options)) *stage {
	g := newLeading(t, "a")
	g.raise(v)
	return stageOf(t, g, change...)
}

// stageOf is like newStage, for a group that node a already leads.
func stageOf(t *testing.T, g *fakeGroup, change ...func(*Options)) *stage {
	s := &stage{t: t}
	s.pair = pairOf(t, g, append(change, func(o *Options) {
		o.Disk = func() (free, mark uint64, err error) {
			if s.diskFull.Load() {
				return 0, 1000, nil
			}
			return 1 << 30, 1000, nil
		}
	})...)
	var commits sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(func() { cancel(); commits.Wait() })
	s.g.hold()
	commits.Go(func() {
		defer s.g.release(nil)
		for ctx.Err() == nil {
			time.Sleep(commitTime)
			var err error
			if s.loses.Swap(false) {
				err = transport.Errorf(api.CodeUnknownOutcome, "planned")
			}
			s.g.finishHeld(err, true) // in a gap, any number of entries could commit while the clock stands still
		}
	})
	return s
}

// dial connects a client that stays with its node.
func (s *stage) dial(b *Broker, opts ...client.Option) *client.Conn {
	return s.dialThrough(b, func(c net.Conn) net.Conn { return c }, opts...)
}

// dialThrough is like dial, and lets wrap replace the node's end of each connection.
func (s *stage) dialThrough(b *Broker, wrap func(net.Conn) net.Conn, opts ...client.Option) *client.Conn {
	var served sync.WaitGroup
	dialer := func(context.Context, string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		s.mu.Lock()
		s.links = append(s.links, ours)
		s.mu.Unlock()
		served.Go(func() {
			if preface, err := transport.ReadPreface(theirs); err == nil {
				b.Serve(wrap(theirs), preface)
			}
		})
		return ours, nil
	}
	conn, err := client.Dial(s.t.Context(), "ferry://node:7700", append(opts, client.WithDialer(dialer), client.WithFollowLeader(false))...)
	require.NoError(s.t, err)
	s.t.Cleanup(func() {
		require.NoError(s.t, conn.Close())
		served.Wait()
	})
	return conn
}

// disturb causes one fault.
func (s *stage) disturb(r *rand.Rand) {
	switch r.IntN(5) {
	case 0:
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, l := range s.links {
			l.Close()
		}
		s.links = nil
	case 1:
		s.loses.Store(true)
	case 2:
		old, _ := s.g.Leader()
		info := s.g.elect("a", old.Term+1)
		s.a.LeaderChanged(0, info, true)
		s.b.LeaderChanged(0, info, false)
	case 3:
		s.diskFull.Store(true)
		time.Sleep(2 * sampleEvery)
		s.diskFull.Store(false)
	case 4:
		disconnect(s.pa, s.pb, s.a, s.b)
		connect(s.pa, s.pb, s.a, s.b)
	}
}

// numbered returns n messages of a caller with the numbers from first on. size gives their padding.
func numbered(caller string, first, n int, size func() int) (ms []client.Message) {
	for i := range n {
		ms = append(ms, client.Message{Body: fmt.Appendf(nil, "%s %d %s", caller, first+i, strings.Repeat("x", size()))})
	}
	return ms
}

func unpadded() int { return 0 }

// receive consumes a queue with one handler. The result returns the numbers of a caller's messages
// in the order of the queue.
func (s *stage) receive(queue string) func(caller string) []int {
	type arrival struct {
		id     client.MessageID
		number int
	}
	var mu sync.Mutex
	got := map[string][]arrival{}
	_, err := s.dial(s.a).Consume(s.t.Context(), queue, func(_ context.Context, d *client.Delivery) error {
		words := strings.Split(string(d.Body), " ")
		n, err := strconv.Atoi(words[1])
		mu.Lock()
		defer mu.Unlock()
		if a := (arrival{d.ID, n}); !slices.Contains(got[words[0]], a) { // a fault can deliver it again
			got[words[0]] = append(got[words[0]], a)
		}
		return err
	}, client.WithConcurrency(1))
	require.NoError(s.t, err)
	return func(caller string) (numbers []int) {
		mu.Lock()
		defer mu.Unlock()
		slices.SortFunc(got[caller], func(a, b arrival) int {
			return slices.Compare([]uint64{a.id.Index, uint64(a.id.Position)}, []uint64{b.id.Index, uint64(b.id.Position)})
		})
		for _, a := range got[caller] {
			numbers = append(numbers, a.number)
		}
		return numbers
	}
}

// publisher publishes numbered messages in all ways, and keeps their outcomes.
type publisher struct {
	name, to string
	conn     *client.Conn
	patient  bool // its connection has WithRetryBusy

	mu        sync.Mutex
	confirmed []int
	faults    []error
}

func (c *publisher) note(number int, waits bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err == nil:
		c.confirmed = append(c.confirmed, number)
	case waits || !errors.Is(err, client.ErrBusy):
		c.faults = append(c.faults, fmt.Errorf("%s %d: %w", c.name, number, err))
	}
}

func (c *publisher) run(ctx context.Context, r *rand.Rand, messages int) {
	size := func() int { return r.IntN(2) * r.IntN(400) }
	for next := 0; next < messages; {
		ms := numbered(c.name, next, 1+r.IntN(1<<r.IntN(8)), size)
		if r.IntN(2) == 0 {
			results, err := c.conn.PublishBatch(ctx, c.to, ms)
			for i := range ms {
				if err == nil {
					c.note(next+i, true, results[i].Err)
				} else {
					c.note(next+i, true, err)
				}
			}
			next += len(ms)
			continue
		}
		for _, m := range ms {
			number := next
			next++
			if err := c.conn.PublishAsync(ctx, c.to, m, func(_ client.Receipt, err error) { c.note(number, c.patient, err) }); err != nil {
				c.note(number, true, err)
			}
			if r.IntN(8) == 0 {
				time.Sleep(time.Duration(r.IntN(1000)) * time.Microsecond) // begins another frame
			}
		}
	}
}

// Whatever is refused and repeated, the queues get exactly the confirmed messages of each caller,
// in the order of its calls. The seed chooses the load, the limits and the faults.
func TestOrderOfConfirmedMessages(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	for seed := range uint64(24) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testOrder(t, seed) })
		})
	}
}

func testOrder(t *testing.T, seed uint64) {
	const hour = time.Hour // no call times out, so each outcome is known
	r := rand.New(rand.NewPCG(seed, 0))
	fork := func() *rand.Rand { return rand.New(rand.NewPCG(r.Uint64(), 0)) }
	version, raised := []command.Version{command.VersionCurrent, command.VersionServed, command.VersionServed}[seed%3], seed%3 == 2
	rate := []int{0, 0, 40, 500}[r.IntN(4)]
	s := newStage(t, version, func(o *Options) { o.PublishRate, o.PublishBurst = rate, rate })
	s.g.mu.Lock()
	bounds := s.g.state.Bounds()
	bounds.FanOut = 40
	s.g.state.SetBounds(bounds)
	s.g.mu.Unlock()

	ctx, cancel := context.WithTimeout(t.Context(), hour)
	defer cancel()
	admin := s.dial(s.a)
	require.NoError(t, admin.CreateQueue(ctx, "few", client.QueueSettings{MaxMessages: uint64(10 + r.IntN(100))}))
	require.NoError(t, admin.CreateQueue(ctx, "small", client.QueueSettings{MaxBytes: uint64(1000 + r.IntN(5000))}))
	require.NoError(t, admin.CreateTopic(ctx, "topic", client.TopicSettings{}))
	require.NoError(t, admin.Subscribe(ctx, client.Subscription{Topic: "topic", Queue: "sub"}))
	require.NoError(t, admin.Subscribe(ctx, client.Subscription{Topic: "topic", Queue: "other"}))
	received := map[string]func(string) []int{"few": s.receive("few"), "small": s.receive("small"), "topic": s.receive("sub")}

	var callers []*publisher
	var running, disturbing sync.WaitGroup
	for _, node := range []*Broker{s.a, s.b} {
		opts := []client.Option{client.WithRequestTimeout(hour), client.WithMaxInFlight([]int{30, 200, 8192}[r.IntN(3)], 1<<20)}
		patient := r.IntN(2) == 0
		if patient {
			opts = append(opts, client.WithRetryBusy())
		}
		conn := s.dial(node, opts...)
		for _, to := range []string{"few", "small", "topic", "topic", []string{"few", "small"}[r.IntN(2)]} {
			c, r := &publisher{name: fmt.Sprint("c", len(callers)), to: to, conn: conn, patient: patient}, fork()
			callers = append(callers, c)
			running.Go(func() { c.run(ctx, r, 200) })
		}
	}
	disturbing.Go(func() {
		for i := range 12 {
			time.Sleep(time.Duration(r.IntN(1<<r.IntN(10))) * time.Millisecond)
			s.disturb(r)
			if raised && i == 4 {
				s.g.raise(command.VersionCurrent)
			}
		}
	})
	running.Wait()
	disturbing.Wait()
	for _, c := range callers {
		require.NoError(t, c.conn.Flush(ctx))
	}
	for _, c := range callers {
		require.NoError(t, errors.Join(c.faults...))
		require.NotEmpty(t, c.confirmed)
		for len(received[c.to](c.name)) < len(c.confirmed) && ctx.Err() == nil {
			time.Sleep(100 * time.Millisecond)
		}
		require.Equal(t, slices.Sorted(slices.Values(c.confirmed)), received[c.to](c.name), "%s to %s", c.name, c.to)
	}
}

// onStage runs a test on a new stage.
func onStage(t *testing.T, test func(*testing.T, *stage), change ...func(*Options)) {
	synctest.Test(t, func(t *testing.T) { test(t, newStage(t, command.VersionServed, change...)) })
}

// A final refusal concerns only its message, and a full queue only those from the refused one on.
func TestBatchKeepsAResultForEachMessage(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		conn := s.dial(s.a, client.WithRequestTimeout(5*time.Second))
		require.NoError(t, conn.CreateQueue(t.Context(), "q", client.QueueSettings{MaxBytes: 100, Dedup: time.Hour, DedupCapacity: 10}))
		sized := func(id string, n int) client.Message { return client.Message{DedupID: id, Body: make([]byte, n)} }
		results, err := conn.PublishBatch(t.Context(), "q", []client.Message{
			sized("a", 10), sized("", 200), sized("a", 11), sized("a", 10), sized("", 60), sized("", 60), sized("", 1),
		})
		require.NoError(t, err)
		for i, want := range []error{nil, client.ErrTooLarge, client.ErrConflict, nil, nil, client.ErrQueueFull, client.ErrQueueFull} {
			require.ErrorIs(t, results[i].Err, want, "message %d", i)
		}
		require.True(t, results[3].Duplicate)
		info, err := conn.Queue(t.Context(), "q")
		require.NoError(t, err)
		require.EqualValues(t, 2, info.Ready)

		results, err = conn.PublishBatch(t.Context(), "missing", make([]client.Message, 3))
		require.NoError(t, err)
		require.ErrorIs(t, results[2].Err, client.ErrNotFound)
	})
}

// A batch that waits for a full queue holds up neither other queues nor ErrBusy of PublishAsync.
func TestNothingWaitsBehindAFullQueue(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		conn := s.dial(s.a, client.WithMaxInFlight(100, 1<<20))
		require.NoError(t, conn.CreateQueue(t.Context(), "full", client.QueueSettings{MaxMessages: 5}))
		require.NoError(t, conn.CreateQueue(t.Context(), "free", client.QueueSettings{}))
		var batch sync.WaitGroup
		defer batch.Wait()
		batch.Go(func() {
			if results, err := conn.PublishBatch(t.Context(), "full", make([]client.Message, 500)); err != nil || !errors.Is(results[5].Err, client.ErrQueueFull) {
				t.Errorf("%v, %v", results[5].Err, err)
			}
		})
		for range 20 {
			time.Sleep(100 * time.Millisecond)
			began, refused := time.Now(), make(chan error, 1)
			results, err := conn.PublishBatch(t.Context(), "free", make([]client.Message, 100))
			require.NoError(t, errors.Join(err, results[99].Err))
			require.NoError(t, conn.PublishAsync(t.Context(), "full", client.Message{}, func(_ client.Receipt, err error) { refused <- err }))
			require.ErrorIs(t, <-refused, client.ErrQueueFull)
			require.Less(t, time.Since(began), 20*commitTime)
		}
	})
}

// Whenever the deadline is, no attempt is unanswered then.
func TestFullQueueIsNoUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStage(t, command.VersionServed)
		admin := s.dial(s.a)
		require.NoError(t, admin.CreateQueue(t.Context(), "q", client.QueueSettings{MaxMessages: 1}))
		_, err := admin.Publish(t.Context(), "q", client.Message{})
		require.NoError(t, err)
		for timeout := 240 * time.Millisecond; timeout < 280*time.Millisecond; timeout += time.Millisecond {
			conn := s.dial(s.a, client.WithRequestTimeout(timeout), client.WithRetryBusy())
			_, err := conn.Publish(t.Context(), "q", client.Message{})
			require.ErrorIs(t, err, client.ErrQueueFull, "publish")
			tx := conn.NewTx()
			tx.Publish("q", client.Message{})
			_, err = tx.Commit(t.Context())
			require.ErrorIs(t, err, client.ErrQueueFull, "commit")
			refused := make(chan error, 1)
			require.NoError(t, conn.PublishAsync(t.Context(), "q", client.Message{}, func(_ client.Receipt, err error) { refused <- err }))
			require.ErrorIs(t, <-refused, client.ErrQueueFull, "asynchronous")
			require.NoError(t, conn.Close())
		}
	})
}

// WithRetryBusy waits as long as the queue takes messages. After a timeout it tries each message
// once, until the queue takes one again.
func TestRetryBusyEndsWithoutProgress(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		const timeout = 2 * time.Second
		conn := s.dial(s.a, client.WithRequestTimeout(timeout), client.WithRetryBusy())
		require.NoError(t, conn.CreateQueue(t.Context(), "q", client.QueueSettings{MaxMessages: 2, DispatchRate: 10}))
		publish := func(n int) (confirmed int, took time.Duration) {
			began := time.Now()
			for _, m := range numbered("c", 0, n, unpadded) {
				require.NoError(t, conn.PublishAsync(t.Context(), "q", m, func(_ client.Receipt, err error) {
					if err == nil {
						confirmed++
					} else if !errors.Is(err, client.ErrQueueFull) {
						t.Error(err)
					}
				}))
			}
			require.NoError(t, conn.Flush(t.Context()))
			return confirmed, time.Since(began)
		}
		confirmed, took := publish(10)
		require.Equal(t, 2, confirmed)
		require.Greater(t, took, timeout/2)
		confirmed, took = publish(10)
		require.Zero(t, confirmed)
		require.Less(t, took, timeout/10)
		s.receive("q")
		time.Sleep(time.Second)
		confirmed, _ = publish(1)
		require.Equal(t, 1, confirmed)
		confirmed, took = publish(60)
		require.Equal(t, 60, confirmed)
		require.Greater(t, took, timeout)
	})
}

// The client cuts its batches to the burst, so a batch passes at the rate and locks nothing out.
func TestBatchesAreCutToTheBurst(t *testing.T) {
	const rate = 20
	onStage(t, func(t *testing.T, s *stage) {
		conn := s.dial(s.a)
		require.NoError(t, s.dial(s.a).CreateQueue(t.Context(), "q", client.QueueSettings{}))
		began := time.Now()
		results, err := conn.PublishBatch(t.Context(), "q", make([]client.Message, 10*rate))
		require.NoError(t, errors.Join(err, results[10*rate-1].Err))
		require.InDelta(t, 9.5, time.Since(began).Seconds(), 1)
		began = time.Now()
		_, err = conn.Publish(t.Context(), "q", client.Message{})
		require.NoError(t, err)
		require.Less(t, time.Since(began), time.Second)
	}, func(o *Options) { o.PublishRate, o.PublishBurst = rate, rate })
}
