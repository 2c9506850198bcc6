//go:build linux && access

package access

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// producer publishes numbered messages one at a time, until it is stopped or a publish fails.
type producer struct {
	t         *testing.T
	name      string
	confirmed atomic.Int64
	gap       atomic.Int64 // the longest time between two confirms, in nanoseconds
	failure   atomic.Pointer[error]
	stop      func() // waits for the last publish
}

func produce(t *testing.T, conn *client.Conn, queue, name string) *producer {
	p := &producer{t: t, name: name}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for last := time.Now(); ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
			if _, err := conn.Publish(t.Context(), queue, client.Message{Body: []byte(p.body(p.confirmed.Load()))}); err != nil {
				p.failure.Store(&err)
				return
			}
			if gap := int64(time.Since(last)); gap > p.gap.Load() {
				p.gap.Store(gap)
			}
			last = time.Now()
			p.confirmed.Add(1)
		}
	})
	p.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(p.stop)
	return p
}

func (p *producer) body(i int64) string { return fmt.Sprintf("%s-%d", p.name, i) }

// continues requires further confirms, and that no publish has failed.
func (p *producer) continues() {
	p.t.Helper()
	goal := p.confirmed.Load() + 10
	await(p.t, patience, "confirms for "+p.name, func() bool {
		if err := p.failure.Load(); err != nil {
			require.NoError(p.t, *err, "a publish of %s", p.name)
		}
		return p.confirmed.Load() >= goal
	})
}

// requireStoredOnce stops the producers, and requires each of their confirmed messages once in the queue.
func requireStoredOnce(t *testing.T, conn *client.Conn, queue string, producers ...*producer) {
	t.Helper()
	for _, p := range producers {
		p.stop()
	}
	info, err := conn.Queue(step(t), queue)
	require.NoError(t, err)
	stored, left := map[string]int{}, info.Ready
	for d, err := range conn.Messages(step(t), queue, client.WithoutAcks()) {
		require.NoError(t, err)
		stored[string(d.Body)]++
		if left--; left == 0 {
			break
		}
	}
	for _, p := range producers {
		for i := range p.confirmed.Load() {
			require.Equal(t, 1, stored[p.body(i)], "copies of %s", p.body(i))
		}
	}
}
