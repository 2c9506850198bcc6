package basic

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// timedChannel is a deliverer on a fake clock. Only its queue "timed" has a timeout.
type timedChannel struct {
	sentFrames
	Queues
	*deliverer
	t *testing.T

	mu      sync.Mutex
	timeout time.Duration
	blocked bool
	reads   int
	closed  string
}

func (c *timedChannel) ConsumerTimeout(_ context.Context, native string, _ *time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reads++
	if native != "timed" {
		return 0
	}
	return c.timeout
}

func (c *timedChannel) TimeOut(queue, _ string, limit time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed += fmt.Sprint(queue, " ", limit)
}

func (c *timedChannel) isBlocked() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.blocked
}

func (c *timedChannel) set(timeout time.Duration, blocked bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.timeout, c.blocked = timeout, blocked
}

func (c *timedChannel) get(queue string) {
	c.sendTaken(&frame.BasicGetOk{}, nil, &source{name: queue, native: queue}, &client.Taken{Handle: "h"}, false)
}

func (c *timedChannel) ack(tag uint64, multiple bool) {
	_, err := c.remove(nil, tag, multiple)
	require.NoError(c.t, err)
}

// expectAfter waits, checks why the channel was closed, and returns the number of queries so far.
func (c *timedChannel) expectAfter(pause time.Duration, closed string) (reads int) {
	c.t.Helper()
	time.Sleep(pause)
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	require.Equal(c.t, closed, c.closed)
	return c.reads
}

func TestConsumerTimeoutsOnAFakeClock(t *testing.T) {
	for name, test := range map[string]func(*testing.T, *timedChannel){
		"each message has its own time": func(t *testing.T, c *timedChannel) {
			c.get("plain")
			c.get("timed")
			c.expectAfter(50*time.Second, "")
			c.get("timed")
			c.ack(2, false)
			c.expectAfter(59*time.Second, "")
			c.expectAfter(time.Second, "timed 1m0s")
			require.EqualValues(t, 3, c.overdue)
			c.expectAfter(time.Hour, "timed 1m0s")
		},
		"an ack with multiple ends the checks": func(t *testing.T, c *timedChannel) {
			c.get("timed")
			c.get("timed")
			c.expectAfter(59*time.Second, "")
			c.ack(2, true)
			c.expectAfter(time.Hour, "")
			require.False(t, c.checksTimeouts)
		},
		"quick acks need no query, and slow ones few": func(t *testing.T, c *timedChannel) {
			for tag := range uint64(100) {
				c.get("timed")
				require.Zero(t, c.expectAfter(900*time.Millisecond, ""))
				c.ack(tag+1, false)
			}
			for range 100 {
				c.get("plain")
			}
			require.Equal(t, 6, c.expectAfter(time.Minute, ""))
		},
		"a new timeout reaches a message that hangs": func(_ *testing.T, c *timedChannel) {
			c.set(0, false)
			c.get("timed")
			c.expectAfter(time.Hour, "")
			c.set(time.Minute, false)
			c.expectAfter(timeoutReadEvery, "timed 1m0s")
		},
		"a removed timeout ends at once": func(_ *testing.T, c *timedChannel) {
			c.get("timed")
			c.expectAfter(59*time.Second, "")
			c.set(0, false)
			c.expectAfter(time.Hour, "")
		},
		"a blocked connection cannot ack": func(_ *testing.T, c *timedChannel) {
			c.get("timed")
			c.set(time.Minute, true)
			c.expectAfter(time.Hour, "")
			c.set(time.Minute, false)
			c.expectAfter(time.Second, "timed 1m0s")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &timedChannel{t: t, timeout: time.Minute}
				link := c.sentFrames.link()
				link.Sender, link.Closer, link.Blocked = c, c, c.isBlocked
				c.deliverer = newDeliverer(link, c, newSettler(link, new(jobTable)), nil)
				defer c.stop()
				test(t, c)
			})
		})
	}
}
