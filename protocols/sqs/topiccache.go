package sqs

import (
	"container/list"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
)

const (
	// topicBusyTime is how long after a publish a topic keeps its memory although others need it. Otherwise topics
	// that do not fit together would evict each other at each publish.
	topicBusyTime = 10 * time.Second
	// topicIdleTime is how long after a publish a topic is evicted in any case.
	topicIdleTime = 10 * time.Minute
	// topicQuarters is the part of the cache that one topic may have.
	topicQuarters = 3

	// About the memory of a topic, page and subscriber, without their texts and filters.
	cachedTopicBytes = 512
	pageBytes        = 128
	subscriberBytes  = 160
)

// topicCache keeps the parsed subscriptions of topics, in the pages in which the leader sends them. A page that does
// not fit is read for each publish, so the cost rises gradually when the cache is full. No right and no result
// depends on the cache: a publish uses a topic only after the leader has confirmed its stamp.
type topicCache struct {
	memory *budget.Account

	mu     sync.Mutex
	topics map[string]*cachedTopic
	byUse  list.List // of *cachedTopic, the last one used first
}

// cachedTopic has pages that were read when the topic had a stamp, or later. In the second case the stamp is never
// confirmed again.
type cachedTopic struct {
	name, stamp string
	reading     singleflight.Group // by the first key of a page

	// The mutex of the cache guards the rest.
	pages   []*subscriberPage // ordered by key; replaced, never changed
	earlier []*subscriberPage // of the previous stamp, until a publish has ended
	bytes   int
	used    time.Time
	place   *list.Element // nil if the cache does not have the topic
	idle    *time.Timer
}

// subscriberPage is a parsed transport.KeyList. It never changes.
type subscriberPage struct {
	first, next          string
	subscribers          []subscriber // ordered by key
	faulty               *subscriber  // one with a filter that does not work, or nil
	ofBody, ofAttributes bool         // what the filters look at
	bytes                int
}

func newTopicCache(pool *budget.Pool) *topicCache {
	return &topicCache{memory: pool.Open(nil), topics: map[string]*cachedTopic{}}
}

// find returns a topic. One that the cache lacks has no stamp.
func (c *topicCache) find(name string) *cachedTopic {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.topics[name]; t != nil {
		return t
	}
	return &cachedTopic{}
}

// renew returns the topic for a stamp that the leader has just sent. A leader of release 0.10.0 sends "".
func (c *topicCache) renew(name, stamp string) *cachedTopic {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := &cachedTopic{name: name, stamp: stamp, used: time.Now()}
	if old := c.topics[name]; old != nil {
		if stamp != "" && old.stamp == stamp { // another publish was faster
			return old
		}
		t.earlier = old.pages
		if len(old.earlier) > len(old.pages) { // it changes faster than it is read
			t.earlier = old.earlier
		}
		c.evict(old)
	}
	if c.reserve(t, cachedTopicBytes+len(name)) {
		c.topics[name], t.place = t, c.byUse.PushFront(t)
		t.idle = time.AfterFunc(topicIdleTime, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.evict(t)
		})
	}
	return t
}

// done notes that a publish has used a topic.
func (c *topicCache) done(t *cachedTopic) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t.earlier = nil
	c.noteUse(t)
}

// noteUse makes a topic the last one to be evicted. The mutex is held.
func (c *topicCache) noteUse(t *cachedTopic) {
	t.used = time.Now()
	if t.place != nil {
		c.byUse.MoveToFront(t.place)
		t.idle.Reset(topicIdleTime)
	}
}

// evict removes a topic. Publishes that have it can go on. The mutex is held.
func (c *topicCache) evict(t *cachedTopic) {
	if t.place != nil {
		delete(c.topics, t.name)
		c.byUse.Remove(t.place)
		c.memory.Give(t.bytes)
		t.idle.Stop()
		t.place = nil
	}
}

// reserve gives a topic more memory if it can, for which it evicts others. The mutex is held.
func (c *topicCache) reserve(t *cachedTopic, bytes int) bool {
	limit := int(c.memory.Pool().Limit())
	if t.bytes+bytes > limit/4*topicQuarters {
		return false
	}
	for c.memory.Held()+bytes > limit {
		oldest := c.byUse.Back().Value.(*cachedTopic)
		if time.Since(oldest.used) < topicBusyTime {
			return false
		}
		c.evict(oldest)
	}
	c.memory.Force(bytes)
	t.bytes += bytes
	return true
}

// pagesFrom returns the page that begins at a key, and those of the following that the cache has. It calls read for a
// missing page. Concurrent publishes share that call and the parsing, but not an error, which may be about one user.
func (c *topicCache) pagesFrom(t *cachedTopic, first string, read func() (transport.KeyList, error)) ([]*subscriberPage, error) {
	if pages, _ := c.kept(t, first); len(pages) > 0 {
		return pages, nil
	}
	called := false
	load := func() (any, error) {
		called = true
		pages, earlier := c.kept(t, first)
		if len(pages) > 0 {
			return pages, nil
		}
		keys, err := read()
		if err != nil {
			return nil, err
		}
		page := parsePage(first, &keys, earlier)
		c.keep(t, page)
		return []*subscriberPage{page}, nil
	}
	result, err, _ := t.reading.Do(first, load)
	if err != nil && !called {
		result, err = load()
	}
	pages, _ := result.([]*subscriberPage)
	return pages, err
}

// kept returns the pages of a topic from a key on, up to the first gap, and those of its previous stamp.
func (c *topicCache) kept(t *cachedTopic, first string) (pages, earlier []*subscriberPage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	from, found := findPage(t.pages, first)
	if !found {
		return nil, t.earlier
	}
	to := from + 1
	for to < len(t.pages) && t.pages[to].first == t.pages[to-1].next {
		to++
	}
	return t.pages[from:to], t.earlier
}

func (c *topicCache) keep(t *cachedTopic, page *subscriberPage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noteUse(t)
	if i, found := findPage(t.pages, page.first); !found && t.place != nil && c.reserve(t, page.bytes) {
		t.pages = slices.Insert(slices.Clip(t.pages), i, page)
	}
}

func findPage(pages []*subscriberPage, first string) (int, bool) {
	return slices.BinarySearchFunc(pages, first, func(p *subscriberPage, first string) int { return strings.Compare(p.first, first) })
}

// findSubscriber returns the subscriber with a key, or nil.
func findSubscriber(pages []*subscriberPage, key string) *subscriber {
	i, found := findPage(pages, key)
	if !found {
		i--
	}
	if i < 0 {
		return nil
	}
	all := pages[i].subscribers
	if j, found := slices.BinarySearchFunc(all, key, func(s subscriber, key string) int { return strings.Compare(s.Key, key) }); found {
		return &all[j]
	}
	return nil
}

// parsePage parses only the filters that the earlier pages lack.
func parsePage(first string, keys *transport.KeyList, earlier []*subscriberPage) *subscriberPage {
	page := &subscriberPage{first: first, next: keys.Next, subscribers: make([]subscriber, len(keys.Keys)), bytes: pageBytes}
	for i, k := range keys.Keys {
		s := &page.subscribers[i]
		*s = subscriberOf(k, findSubscriber(earlier, k.Key))
		page.bytes += subscriberBytes + len(k.Key) + len(k.Arguments) + s.Policy.Bytes()
		if s.fault != nil || s.StrayFilter {
			page.faulty = s
		}
		if s.Policy != nil {
			page.ofBody, page.ofAttributes = page.ofBody || s.OfBody, page.ofAttributes || !s.OfBody
		}
	}
	return page
}
