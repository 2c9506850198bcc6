package sqs

import (
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// reads reports whether the cache has asked the cluster.
func reads(t *testing.T, c *queueCache, user, name string) bool {
	q, cached, err := c.get(t.Context(), user, name, func() (*queue, error) { return newQueue(name), nil })
	require.NoError(t, err)
	require.Equal(t, name, q.Name)
	return !cached
}

func TestTheCacheKeepsAQueueForOneSecondOrUntilAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c queueCache
		assert.True(t, reads(t, &c, "a", "q"))
		time.Sleep(cacheTime - time.Millisecond)
		assert.False(t, reads(t, &c, "a", "q"))
		time.Sleep(time.Millisecond)
		assert.True(t, reads(t, &c, "a", "q"))
		assert.True(t, reads(t, &c, "b", "q"), "a user gets nothing that another has read")
		c.forget("other")
		assert.False(t, reads(t, &c, "a", "q"))
		c.forget("q")
		assert.Zero(t, c.size)
		assert.True(t, reads(t, &c, "a", "q"))
		assert.True(t, reads(t, &c, "b", "q"))
	})
}

func TestTheCacheKeepsNoErrorAndNoReadFromBeforeAChange(t *testing.T) {
	var c queueCache
	_, _, err := c.get(t.Context(), "a", "q", func() (*queue, error) { return nil, errors.ErrUnsupported })
	require.ErrorIs(t, err, errors.ErrUnsupported)
	_, cached, _ := c.get(t.Context(), "a", "q", func() (*queue, error) {
		c.forget("q")
		return newQueue("q"), nil
	})
	assert.False(t, cached)
	assert.True(t, reads(t, &c, "a", "q"))
}

func TestConcurrentRequestsShareOneRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c queueCache
		var all sync.WaitGroup
		count := 0
		for range 100 {
			all.Go(func() {
				_, _, err := c.get(t.Context(), "a", "q", func() (*queue, error) {
					count++
					time.Sleep(time.Millisecond)
					return newQueue("q"), nil
				})
				assert.NoError(t, err)
			})
		}
		all.Wait()
		assert.Equal(t, 1, count)
	})
}

func TestTheCacheIsBounded(t *testing.T) {
	var c queueCache
	for i := range maxCachedQueues + 10 {
		reads(t, &c, "a", strconv.Itoa(i))
	}
	assert.Len(t, c.entries, 10)
	assert.Equal(t, 10, c.size)
}
