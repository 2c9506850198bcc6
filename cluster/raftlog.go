package cluster

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// logCache keeps the newest entries of a log store in memory, so that the leader does
// not read them from disk to send them to its followers. Unlike raft.LogCache, it
// limits the bytes as well as the number of entries, and a deletion removes only the
// deleted entries from the cache.
type logCache struct {
	raft.LogStore

	entriesMax int
	bytesMax   int

	mu    sync.Mutex
	logs  map[uint64]*raft.Log // indexes first to last, without a gap
	first uint64
	last  uint64
	bytes int
}

func newLogCache(store raft.LogStore, entriesMax, bytesMax int) *logCache {
	return &logCache{
		LogStore: store, entriesMax: entriesMax, bytesMax: bytesMax,
		logs: make(map[uint64]*raft.Log, entriesMax),
	}
}

// IsMonotonic reports whether the store refuses gaps.
func (c *logCache) IsMonotonic() bool { return isMonotonic(c.LogStore) }

func isMonotonic(store raft.LogStore) bool {
	m, ok := store.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

func (c *logCache) GetLog(index uint64, out *raft.Log) error {
	c.mu.Lock()
	cached := c.logs[index]
	c.mu.Unlock()
	if cached != nil {
		*out = *cached
		return nil
	}
	return c.LogStore.GetLog(index, out)
}

func (c *logCache) StoreLog(l *raft.Log) error { return c.StoreLogs([]*raft.Log{l}) }

func (c *logCache) StoreLogs(logs []*raft.Log) error {
	if err := c.LogStore.StoreLogs(logs); err != nil {
		return err // unwrapped: raft returns it to the proposer
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range logs {
		if c.last != 0 && l.Index != c.last+1 {
			c.clear()
		}
		if c.last == 0 {
			c.first = l.Index
		}
		kept := *l // a copy: the store may have set Extensions, and raft continues to use l
		c.logs[l.Index], c.last = &kept, l.Index
		c.bytes += len(l.Data)
		for c.last-c.first+1 > uint64(c.entriesMax) || c.bytes > c.bytesMax && c.first < c.last {
			c.dropFirst()
		}
	}
	return nil
}

func (c *logCache) DeleteRange(from, to uint64) error {
	c.mu.Lock()
	switch {
	case c.last == 0 || to < c.first || from > c.last:
	case to >= c.last && from > c.first: // the end of the log is deleted
		for c.last >= from {
			c.bytes -= len(c.logs[c.last].Data)
			delete(c.logs, c.last)
			c.last--
		}
	case from <= c.first && to < c.last: // the beginning of the log is deleted
		for c.first <= to {
			c.dropFirst()
		}
	default:
		c.clear()
	}
	c.mu.Unlock()
	return c.LogStore.DeleteRange(from, to)
}

func (c *logCache) dropFirst() {
	c.bytes -= len(c.logs[c.first].Data)
	delete(c.logs, c.first)
	c.first++
}

func (c *logCache) clear() {
	clear(c.logs)
	c.first, c.last, c.bytes = 0, 0, 0
}

// startLog speeds up the start of raft. Raft reads every entry after the snapshot to
// find the configurations. The log store has just read all of them and returns the
// result with Scanned.
type startLog struct {
	*logCache
	scan  atomic.Pointer[configurationScan]
	ended atomic.Bool
}

type configurationScan struct {
	last           raft.Log
	configurations map[uint64]*raft.Log
}

func newStartLog(store raft.LogStore, cache *logCache) (*startLog, error) {
	l := &startLog{logCache: cache}
	scanned, ok := store.(interface{ Scanned() (raft.Log, []raft.Log) })
	if !ok {
		return l, nil
	}
	last, configurations := scanned.Scanned()
	if index, err := store.LastIndex(); err != nil || index != last.Index {
		return l, err
	}
	s := &configurationScan{last: last, configurations: make(map[uint64]*raft.Log)}
	for i := range configurations {
		s.configurations[configurations[i].Index] = &configurations[i]
	}
	l.scan.Store(s)
	return l, nil
}

// endScan makes GetLog return complete entries.
func (l *startLog) endScan() {
	l.scan.Store(nil)
	l.ended.Store(true)
}

// scanned reports whether raft has read the log at its start.
func (l *startLog) scanned() bool { return l.ended.Load() }

// GetLog implements raft.LogStore. During raft's scan, it returns entries other than
// configurations without data, and all except the last one without a term.
func (l *startLog) GetLog(index uint64, out *raft.Log) error {
	s := l.scan.Load()
	switch {
	case s == nil || index > s.last.Index:
		return l.logCache.GetLog(index, out)
	case s.configurations[index] != nil:
		*out = *s.configurations[index]
	case index == s.last.Index:
		*out = s.last
	default:
		*out = raft.Log{Index: index, Type: raft.LogNoop}
	}
	return nil
}

// A leader commits an entry only when it is in its own log (leaderLog).
// So a slow disk of the leader delays every confirm, even if the followers' disks are
// fast. All members write the same entries, so each of them can measure its own disk.
const (
	// The log is slow when the median write takes slowWrite or longer. An SSD needs 0.1
	// to 5 ms, a hard disk 10 to 30 ms. The log stays slow until the median is below
	// normalWrite, and for at least slowLogMin.
	slowWrite   = 200 * time.Millisecond
	normalWrite = 100 * time.Millisecond
	slowLogMin  = time.Minute

	// The median is calculated over writesPeriod. With few writes, the period lasts
	// until there are writesMin of them.
	writesPeriod = 5 * time.Second
	writesMin    = 5

	// writesMax is the number of writes that are measured in a period. If there are more,
	// the log is not slow: writes do not overlap, so at most half of that number can take
	// normalWrite within the period.
	writesMax = int(writesPeriod / normalWrite * 2)
)

// timedLog measures the writes of a log store.
type timedLog struct {
	raft.LogStore
	metrics *Metrics
	group   uint32

	mu        sync.Mutex
	began     time.Time       // start of the period's first write
	durations []time.Duration // of the period's writes, up to writesMax
	median    time.Duration   // of the last period
	slow      bool
	slowSeen  time.Time // end of the last slow period
}

func newTimedLog(store raft.LogStore, metrics *Metrics, group uint32) *timedLog {
	return &timedLog{LogStore: store, metrics: metrics, group: group}
}

// IsMonotonic reports whether the store refuses gaps.
func (l *timedLog) IsMonotonic() bool { return isMonotonic(l.LogStore) }

func (l *timedLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

func (l *timedLog) StoreLogs(entries []*raft.Log) error {
	began := time.Now()
	err := l.LogStore.StoreLogs(entries)
	if err == nil {
		ended := time.Now()
		l.metrics.logWrite(l.group, ended.Sub(began))
		l.add(began, ended)
	}
	return err
}

// add counts a write. If there are enough, it ends the period.
func (l *timedLog) add(began, ended time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.durations) == 0 {
		l.began = began
	}
	if len(l.durations) < writesMax {
		l.durations = append(l.durations, ended.Sub(began))
	}
	if len(l.durations) < writesMin || ended.Sub(l.began) < writesPeriod {
		return
	}
	slices.Sort(l.durations)
	l.median, l.durations = l.durations[len(l.durations)/2], l.durations[:0]
	switch {
	case l.median >= slowWrite:
		l.slow, l.slowSeen = true, ended
	case l.median < normalWrite && ended.Sub(l.slowSeen) >= slowLogMin:
		l.slow = false
	}
}

// SlowLog reports whether this node's log is so slow that another node should lead. It
// also returns the median duration of the last writes.
func (g *Group) SlowLog() (slow bool, median time.Duration) {
	g.timed.mu.Lock()
	defer g.timed.mu.Unlock()
	return g.timed.slow, g.timed.median
}
