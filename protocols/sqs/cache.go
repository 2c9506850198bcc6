package sqs

import (
	"context"
	"sync"
	"time"
)

const (
	cacheTime       = time.Second
	maxCachedQueues = 8192 // a queue counts once for each user
)

// queueCache spares the actions on messages two reads each. The zero value is empty.
//
// A user finds only what that user has read. And no right depends on the cache: the broker checks each
// send, take and settle, and a refusal is never based on a cached queue (see call.prepare).
type queueCache struct {
	mu      sync.Mutex
	entries map[string]map[string]*cacheEntry // by queue, then by user
	size    int
}

type cacheEntry struct {
	// turn holds a value while a request uses the fields below. So concurrent requests share one read.
	turn  chan struct{}
	queue *queue
	until time.Time
}

// get returns the queue as the user has read it within cacheTime, or else calls read. It does not keep errors.
func (c *queueCache) get(ctx context.Context, user, name string, read func() (*queue, error)) (q *queue, cached bool, err error) {
	e := c.entry(user, name)
	select {
	case e.turn <- struct{}{}:
		defer func() { <-e.turn }()
	case <-ctx.Done():
		q, err = read() // fails with the client's error
		return q, false, err
	}
	now := time.Now()
	if e.queue != nil && now.Before(e.until) {
		return e.queue, true, nil
	}
	e.queue, err = read()
	e.until = now.Add(cacheTime)
	return e.queue, false, err
}

func (c *queueCache) entry(user, name string) *cacheEntry {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[name][user]; e != nil {
		return e
	}
	if c.entries == nil || c.size == maxCachedQueues { // entries are good for so short a time that none is worth keeping
		c.entries, c.size = map[string]map[string]*cacheEntry{}, 0
	}
	if c.entries[name] == nil {
		c.entries[name] = map[string]*cacheEntry{}
	}
	e := &cacheEntry{turn: make(chan struct{}, 1)}
	c.entries[name][user] = e
	c.size++
	return e
}

// forget removes a queue for all users. Call it after a change, also one that has failed. A read that began
// before then fills an entry that no later request finds.
func (c *queueCache) forget(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.size -= len(c.entries[name])
	delete(c.entries, name)
}
