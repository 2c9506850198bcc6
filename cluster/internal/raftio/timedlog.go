package raftio

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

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
	onWrite func(time.Duration)
	writing atomic.Bool

	mu        sync.Mutex
	began     time.Time       // start of the period's first write
	durations []time.Duration // of the period's writes, up to writesMax
	median    time.Duration   // of the last period
	slow      bool
	slowSeen  time.Time // end of the last slow period
}

// IsMonotonic reports whether the store refuses gaps.
func (l *timedLog) IsMonotonic() bool { return isMonotonic(l.LogStore) }

func (l *timedLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

func (l *timedLog) StoreLogs(entries []*raft.Log) error {
	l.writing.Store(true)
	defer l.writing.Store(false)
	began := time.Now()
	err := l.LogStore.StoreLogs(entries)
	if err == nil {
		ended := time.Now()
		l.onWrite(ended.Sub(began))
		l.add(began, ended, max(1, largeBytes(entries)/largeEntry))
	}
	return err
}

// add counts a write with the time for one of its parts: large entries take long on a good disk too.
// If there are enough writes, it ends the period.
func (l *timedLog) add(began, ended time.Time, parts int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.durations) == 0 {
		l.began = began
	}
	if len(l.durations) < writesMax {
		l.durations = append(l.durations, ended.Sub(began)/time.Duration(parts))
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
