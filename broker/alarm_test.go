package broker

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// awaitSample waits until heap, disk and lag were sampled once more. Use it only in a
// bubble of testing/synctest. Elsewhere a sample that began before a change may end after
// it.
func awaitSample() {
	time.Sleep(sampleEvery)
	synctest.Wait()
}

// TestDiskAlarm: while the leader's disk is nearly full, publishes of all clients are
// refused, and operations that free space are accepted. A full disk of another node has no
// effect.
func TestDiskAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const mark = 1000
		var free, elsewhere atomic.Uint64
		free.Store(mark)
		elsewhere.Store(2 * mark)
		p := newPair(t, func(o *Options) {
			free := map[string]*atomic.Uint64{"a": &free, "b": &elsewhere}[o.Node]
			o.Disk = func() (uint64, uint64, error) { return free.Load(), mark, nil }
		})
		near, far := attached(t, p.a, 1), attached(t, p.b, 2)
		near.create("q")
		far.consume("q", 1)
		far.wantCode(far.publish("q", "1", "2", "3"), api.CodeOK)

		free.Store(mark - 1)
		awaitSample()
		for _, c := range []*testClient{near, far} {
			r := c.wantCode(c.publish("q", "x"), api.CodeBusy)
			if r.Cause != api.CauseDisk || r.RetryAfterMs == 0 {
				t.Fatalf("%+v", r)
			}
		}
		far.wantCode(far.commit([]transport.Delivery{far.delivery()}, "q", "more", "than it settles"), api.CodeBusy)
		if names := p.a.Alarms(0); !slices.Equal(names, []string{"disk"}) {
			t.Fatalf("alarms %v", names)
		}
		if names := p.b.Alarms(0); names != nil {
			t.Fatalf("alarms of a node without any: %v", names)
		}
		d := far.delivery()
		far.wantCode(far.settle(api.ActionAck, d), api.CodeOK)
		near.create("another")

		free.Store(mark + 1) // not well above the mark yet
		awaitSample()
		near.wantCode(near.publish("q", "x"), api.CodeBusy)
		free.Store(2 * mark)
		awaitSample()
		for _, c := range []*testClient{near, far} {
			c.wantCode(c.publish("q", "x"), api.CodeOK)
		}
		elsewhere.Store(0)
		awaitSample()
		for _, c := range []*testClient{near, far} {
			c.wantCode(c.publish("q", "x"), api.CodeOK)
		}
	})
}

// TestHeapAlarm: if three quarters of the leader's memory are used, it refuses publishes
// and accepts operations that free memory.
func TestHeapAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 800
		var live atomic.Int64
		b := startBroker(t, "a", newLeading(t, "a"), nil, func(o *Options) {
			o.Heap = func(int64, int64) (int64, int64) { return live.Load(), limit }
		})
		c := attached(t, b, 1)
		c.create("q")
		c.consume("q", 1)
		at := func(bytes int64, code api.Code) transport.Result {
			t.Helper()
			live.Store(bytes)
			awaitSample()
			return c.wantCode(c.publish("q", "x"), code)
		}
		at(599, api.CodeOK)
		if r := at(600, api.CodeBusy); r.Cause != api.CauseMemory || r.RetryAfterMs == 0 {
			t.Fatalf("%+v", r)
		}
		if names := b.Alarms(0); !slices.Equal(names, []string{"memory"}) {
			t.Fatalf("alarms %v", names)
		}
		c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK)
		at(550, api.CodeBusy) // not well below the mark yet
		at(549, api.CodeOK)
	})
}

// TestLagAlarm: a leader whose state is far behind its log refuses publishes.
func TestNoLargeSubscriptionUnderTheMemoryAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var live atomic.Int64
		g := newLeading(t, "a")
		c := attached(t, startBroker(t, "a", g, nil, func(o *Options) {
			o.Heap = func(int64, int64) (int64, int64) { return live.Load(), 800 }
		}), 1)
		g.raise(command.VersionLargeTopics)
		topic := api.Exchange{Type: api.ExchangeDirect, Labels: []api.Label{{Name: snstopic.Label, Value: "true"}}}
		c.ok(transport.OpExchangeCreate, transport.ExchangeCreate{OpHeader: c.header(), Name: "t", Exchange: topic})
		subscribe := func(revision int64, bytes int) api.Code {
			b := api.Binding{Source: "t", Destination: "q", Key: snstopic.Key("t", "q")}
			b.Arguments = table.Append(table.Append(nil, snstopic.Revision, table.Int(revision)), snstopic.FilterPolicy, table.Text(`{"a":["`+strings.Repeat("x", bytes)+`"]}`))
			return c.outcome(transport.OpBind, transport.Bind{OpHeader: c.header(), Binding: b})
		}
		require.Equal(t, api.CodeOK, subscribe(1, 5000))
		live.Store(600)
		awaitSample()
		require.Equal(t, api.CodeBusy, subscribe(2, 6000))
		require.Equal(t, api.CodeOK, subscribe(2, 1000))
	})
}

func TestLagAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newLeading(t, "a")
		b := startBroker(t, "a", g, nil, func(o *Options) { o.LagMax = 100 })
		c := attached(t, b, 1)
		c.create("q")
		lag := func(n uint64) {
			g.mu.Lock()
			g.lag = n
			g.mu.Unlock()
			awaitSample()
		}
		lag(101)
		if r := c.wantCode(c.publish("q", "x"), api.CodeBusy); r.Cause != api.CauseLag {
			t.Fatalf("%+v", r)
		}
		lag(100)
		c.wantCode(c.publish("q", "x"), api.CodeBusy)
		lag(50)
		c.wantCode(c.publish("q", "x"), api.CodeOK)
	})
}
