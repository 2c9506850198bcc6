package raftio

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sort"
	"sync"
	"unsafe"
	"weak"

	"github.com/hashicorp/raft"
)

// Raft counts entries, not bytes. It reads 64 entries for each request to a follower, and queues
// thousands for the state machine. With entries of many megabytes, that would exhaust the memory. So the
// log gives raft only a placeholder for a large entry, its head. The data is loaded at the two places
// where an entry leaves raft: in the transport (loadingTransport), and in the state machine (Log.Load).
// Smaller batches would slow down small messages, and not limit that queue. Smaller entries add up in it too,
// so a follower that applies more slowly than it stores gets heads for them as well (waitsLong).
//
// A follower's disk must write 16 MiB well within the heartbeat timeout. bbolt writes a large entry again with
// each of the next few, so it does not suit large messages.
//
// A head is an entry without data, with these Extensions. It is never stored or sent.
//
//	| headMagic u32 | size of the data u32 |
const (
	// largeEntry is the size above which an entry is large. Messages of up to 1 MiB stay below it.
	largeEntry = 3 << 19

	// headWorth is the size from which a head is worth a second read. Raft queues about 8,000 entries at most.
	headWorth = 1 << 10

	headMagic = 0x46_48_44_31 // "FHD1"
	headSize  = 8
)

// IsLarge reports whether an entry has the data of a large one.
func IsLarge(e *raft.Log) bool { return e.Type == raft.LogCommand && len(e.Data) > largeEntry }

func isHead(e *raft.Log) bool {
	return len(e.Extensions) == headSize && binary.BigEndian.Uint32(e.Extensions) == headMagic
}

// dataBytes returns the size of the data of an entry, or of the entry that a head stands for.
func dataBytes(e *raft.Log) int {
	if isHead(e) {
		return int(binary.BigEndian.Uint32(e.Extensions[4:]))
	}
	return len(e.Data)
}

// largeBytes returns the size of the large ones among entries.
func largeBytes(entries []*raft.Log) (sum int64) {
	for _, e := range entries {
		if IsLarge(e) {
			sum += int64(len(e.Data))
		}
	}
	return sum
}

// Large describes a large entry, and does not keep its data in memory.
type Large struct {
	entry raft.Log           // without data
	bytes int                // size of the data
	data  weak.Pointer[byte] // saves a read and a copy while a proposal or the state has the data
}

// Describe returns the description of a large entry.
func Describe(e *raft.Log) Large {
	x := Large{entry: *e, bytes: len(e.Data), data: weak.Make(&e.Data[0])}
	x.entry.Data = nil
	return x
}

// head returns the placeholder that raft gets for the entry.
func (x Large) head() raft.Log {
	x.entry.Extensions = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, headMagic), uint32(x.bytes))
	return x.entry
}

// largeLog knows the large entries of a log store.
type largeLog struct {
	raft.LogStore

	mu  sync.Mutex
	all []Large // ordered by index
}

// IsMonotonic reports whether the store refuses gaps.
func (l *largeLog) IsMonotonic() bool { return isMonotonic(l.LogStore) }

func (l *largeLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

func (l *largeLog) StoreLogs(entries []*raft.Log) error {
	if err := l.LogStore.StoreLogs(entries); err != nil || len(entries) == 0 {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = l.all[:l.search(entries[0].Index)] // some stores let raft overwrite entries
	for _, e := range entries {
		if IsLarge(e) {
			l.all = append(l.all, Describe(e))
		}
	}
	return nil
}

func (l *largeLog) DeleteRange(from, to uint64) error {
	l.mu.Lock()
	l.all = slices.DeleteFunc(l.all, func(x Large) bool { return from <= x.entry.Index && x.entry.Index <= to })
	l.mu.Unlock()
	return l.LogStore.DeleteRange(from, to)
}

// begin takes the large entries that the store had when it was opened.
func (l *largeLog) begin(found []Large) error {
	first, err := l.FirstIndex()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = slices.DeleteFunc(slices.Clone(found), func(x Large) bool { return x.entry.Index < first })
	return err
}

// search returns the number of large entries before an index. The caller holds mu.
func (l *largeLog) search(index uint64) int {
	return sort.Search(len(l.all), func(i int) bool { return l.all[i].entry.Index >= index })
}

func (l *largeLog) find(index uint64) (_ Large, found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := l.search(index); i < len(l.all) && l.all[i].entry.Index == index {
		return l.all[i], true
	}
	return Large{}, false
}

// LargeBeyond returns the index up to which the log must be deleted so that its large entries have
// at most so many bytes, or 0.
func (l *Log) LargeBeyond(bytes int64) uint64 {
	l.large.mu.Lock()
	defer l.large.mu.Unlock()
	for _, x := range slices.Backward(l.large.all) {
		if bytes -= int64(x.bytes); bytes < 0 {
			return x.entry.Index
		}
	}
	return 0
}

// waitsLong reports whether the entries that are applied before e, if they are of its size, exceed the cache.
func (l *Log) waitsLong(e *raft.Log) bool {
	if l.waiting == nil || e.Type != raft.LogCommand || len(e.Data) < headWorth {
		return false
	}
	return int64(l.waiting(e.Index))*int64(len(e.Data)) > l.divide(int64(l.bytesMax))
}

// Load returns the whole entry for one that raft has read. It fails if the log no longer has it.
func (l *Log) Load(e *raft.Log) (*raft.Log, error) {
	if !isHead(e) {
		return e, nil
	}
	// Use the data if it is still in memory. Otherwise, and if find knows no such entry, read the cache or the store.
	x, _ := l.large.find(e.Index)
	if data := x.data.Value(); data != nil {
		x.entry.Data = unsafe.Slice(data, x.bytes)
	} else if err := l.logCache.GetLog(e.Index, &x.entry); err != nil {
		return nil, fmt.Errorf("read entry %d: %w", e.Index, err)
	}
	if x.entry.Term != e.Term {
		return nil, fmt.Errorf("another leader has replaced entry %d", e.Index)
	}
	return &x.entry, nil
}

// loadFirst shortens a request to the first entries that fit its size limit, but at least one, and replaces
// their heads by whole entries.
func (l *Log) loadFirst(req *raft.AppendEntriesRequest) (err error) {
	req.Entries = slices.Clone(firstBatch(req.Entries))
	for i := 0; i < len(req.Entries) && err == nil; i++ {
		req.Entries[i], err = l.Load(req.Entries[i])
	}
	return err
}

// loadingTransport loads large entries just before they are sent.
type loadingTransport struct {
	Closable
	log *Log
}

func (t loadingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if slices.ContainsFunc(req.Entries, isHead) {
		// Loading is expensive, and the follower may be down or need earlier entries. An empty request finds
		// that out first. It has no commit index, because the follower would commit entries of its own that the
		// leader has not compared yet.
		empty := *req
		empty.Entries, empty.LeaderCommitIndex = nil, 0
		if err := t.Closable.AppendEntries(id, to, &empty, resp); err != nil || !resp.Success {
			return err
		}
		if err := t.log.loadFirst(req); err != nil {
			return err
		}
	}
	return t.Closable.AppendEntries(id, to, req, resp)
}

func (t loadingTransport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	inner, err := t.Closable.AppendEntriesPipeline(id, to)
	if err != nil {
		return nil, err
	}
	return loadingPipeline{inner, t.log}, nil
}

// loadingPipeline is the pipeline of a loadingTransport.
type loadingPipeline struct {
	raft.AppendPipeline
	log *Log
}

// AppendEntries sends a request with large entries as several. Raft would send the rest of a
// shortened request only with the next entry, or after its CommitTimeout.
func (p loadingPipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (sent raft.AppendFuture, err error) {
	if !slices.ContainsFunc(req.Entries, isHead) {
		return p.AppendPipeline.AppendEntries(req, resp)
	}
	// loadFirst shortens part to the entries that fit in one request. rest then continues after them.
	for rest := *req; len(rest.Entries) > 0 && err == nil; {
		part := rest
		if err := p.log.loadFirst(&part); err != nil {
			return nil, err
		}
		last := part.Entries[len(part.Entries)-1]
		rest.PrevLogEntry, rest.PrevLogTerm, rest.Entries = last.Index, last.Term, rest.Entries[len(part.Entries):]
		// Raft takes each answer from the pipeline's Consumer, so each part needs a response of its own.
		sent, err = p.AppendPipeline.AppendEntries(&part, new(raft.AppendEntriesResponse))
	}
	return sent, err
}
