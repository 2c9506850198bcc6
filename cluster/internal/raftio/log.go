package raftio

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/internal/slowdisk"
)

// The bounds of a Log's cache.
const (
	cacheEntriesMax = 256
	cacheBytesMax   = 16 << 20
)

// LogOptions configures a Log. Fields without a default are required.
type LogOptions struct {
	// CacheBytes is the size of the newest entries that stay in memory. It is kept between 4 and
	// 16 MiB.
	CacheBytes int64

	// Divide returns the part of CacheBytes that this replica may use now. Default: all.
	Divide func(bytes int64) int64

	// NeedsFollowers reports whether this server leads, and cannot commit alone.
	NeedsFollowers func() bool

	// Waiting returns how many entries before an index a follower has not applied yet, and 0 on a leader.
	// Default: 0.
	Waiting func(index uint64) uint64

	// OnFailure is called once, when the write of an entry has failed that raft counts as stored.
	OnFailure func(error)

	// OnWrite is called with the duration of each write.
	OnWrite func(time.Duration)
}

// Log is a log store as raft uses it. It wraps the store in layers, each of which solves one problem. From
// the top:
//
//	the scan    answers raft's read of the whole log at its start from memory (BeginScan)
//	logCache    keeps the newest entries in memory
//	largeLog    knows the large entries, which raft gets without their data (large.go)
//	leaderLog   lets a leader write its entries while the followers write theirs
//	timedLog    measures the writes, to detect a slow disk
type Log struct {
	*logCache
	large  *largeLog
	leader *leaderLog
	timed  *timedLog

	waiting func(index uint64) uint64 // see LogOptions.Waiting; may be nil

	scan  atomic.Pointer[configurationScan] // not nil while the scan is answered from memory
	ended atomic.Bool                       // raft has read the log at its start
}

// NewLog returns the log for a store. Raft must be given the transport that Guard returns.
func NewLog(store raft.LogStore, o LogOptions) *Log {
	timed := &timedLog{LogStore: store, onWrite: o.OnWrite}
	// mayWait reports whether entries may be written in the background. The two optional methods of the store,
	// ShortOfSpace and AddChecksum, are used if it has them.
	mayWait := func([]*raft.Log) bool { return o.NeedsFollowers() }
	if disk, ok := store.(interface{ ShortOfSpace(bytes int64) bool }); ok {
		// A nearly full disk may refuse entries. Raft must learn that at once, so then nothing is written in the
		// background. Up to unwrittenMax entries can wait, so there must be space for that many times the large ones.
		mayWait = func(entries []*raft.Log) bool {
			return o.NeedsFollowers() && !disk.ShortOfSpace(unwrittenMax*largeBytes(entries))
		}
	}
	addChecksum := func(*raft.Log) {}
	if s, ok := store.(interface{ AddChecksum(*raft.Log) }); ok {
		addChecksum = s.AddChecksum
	}
	leader := &leaderLog{LogStore: timed, mayWait: mayWait, addChecksum: addChecksum, onFailure: o.OnFailure}
	leader.changed.L = &leader.mu
	large := &largeLog{LogStore: leader}
	cache := newLogCache(large, cacheEntriesMax, int(min(max(o.CacheBytes, appendEntriesBytesMax), cacheBytesMax)))
	if o.Divide != nil {
		cache.divide = o.Divide
	}
	return &Log{logCache: cache, large: large, leader: leader, timed: timed, waiting: o.Waiting}
}

// Guard wraps t in the transports that the log needs: raft gets a follower's answer only when the entries
// are durable here too, large entries are loaded, and the scan ends before raft runs. For the requests of
// other servers, see Flush.
func (l *Log) Guard(t Closable) raft.Transport {
	return scanEnder{loadingTransport{durableAnswers{t, l.leader}, l}, l}
}

// Flush returns when all entries that were stored before the call are durable. Call it before
// raft gets a request of another server (leaderLog).
func (l *Log) Flush() error { return l.leader.flush() }

// WriteTime returns the duration of the last write that this server made as a leader with followers.
func (l *Log) WriteTime() time.Duration { return time.Duration(l.leader.lastWrite.Load()) }

// Wait returns when no write is under way. Call it after raft has stopped.
func (l *Log) Wait() { l.leader.writer.Wait() }

// Uncached returns the log below its cache. It returns whole entries.
func (l *Log) Uncached() raft.LogStore { return l.large }

// Writing reports whether entries are being written to the store.
func (l *Log) Writing() bool { return l.timed.writing.Load() }

// Slow reports whether the disk is so slow that another node should lead. It also returns the
// last period of writes.
func (l *Log) Slow() (slow bool, last slowdisk.Period) {
	l.timed.mu.Lock()
	defer l.timed.mu.Unlock()
	return l.timed.slow, l.timed.last
}

// configurationScan has all that raft needs from the log at its start: the last entry, and the
// configuration entries by index.
type configurationScan struct {
	last           raft.Log
	configurations map[uint64]*raft.Log
}

// BeginScan speeds up the start of raft, and is called right before it. Raft reads every entry
// after the snapshot to find the configurations. The store has just read all of them, and may
// return the result with a method Scanned.
func (l *Log) BeginScan() error {
	store := l.timed.LogStore
	scanned, ok := store.(interface {
		Scanned() (raft.Log, []raft.Log, []Large)
	})
	if !ok {
		return nil
	}
	last, configurations, large := scanned.Scanned()
	if index, err := store.LastIndex(); err != nil || index != last.Index { // the result is outdated: raft reads the store
		return err
	}
	s := &configurationScan{last: last, configurations: make(map[uint64]*raft.Log)}
	for i := range configurations {
		s.configurations[configurations[i].Index] = &configurations[i]
	}
	l.scan.Store(s)
	return l.large.begin(large) // the store's scan has also found the large entries
}

// ScanEnded reports whether raft has finished the read of the log that it does at its start.
func (l *Log) ScanEnded() bool { return l.ended.Load() }

// scanEnder is a transport that ends the scan of a log.
type scanEnder struct {
	Closable
	log *Log
}

// SetHeartbeatHandler installs no handler (see Transport). Raft calls it after reading the log and
// before it starts, so the call marks the end of the scan.
func (t scanEnder) SetHeartbeatHandler(func(raft.RPC)) {
	t.log.scan.Store(nil)
	t.log.ended.Store(true)
}

// GetLog implements raft.LogStore. During raft's scan, it returns entries other than
// configurations without data, and all except the last one without a term. Afterwards it returns
// only the head of an entry that is large or waits long, see Load.
func (l *Log) GetLog(index uint64, out *raft.Log) error {
	s := l.scan.Load()
	switch {
	case s == nil || index > s.last.Index: // not answered by the scan
		x, large := l.large.find(index)
		if !large {
			if err := l.logCache.GetLog(index, out); err != nil || !l.waitsLong(out) {
				return err
			}
			x = Describe(out)
		}
		*out = x.head()
	case s.configurations[index] != nil:
		*out = *s.configurations[index]
	case index == s.last.Index:
		*out = s.last
	default: // raft only looks for configurations, and ignores this entry
		*out = raft.Log{Index: index, Type: raft.LogNoop}
	}
	return nil
}
