package disk

import (
	"encoding/binary"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/store"
)

// Faults are the current faults of the disk. Zero is a good disk.
type Faults struct {
	Write error         // of all writes, until it is lifted
	Sync  error         // of the next fsync; the written data may or may not be there
	Slow  time.Duration // additional time of every fsync
}

// Counts are the effects of the faults.
type Counts struct {
	Syncs  int64
	Failed int64 // writes and fsyncs that were refused
	Slowed int64
	Lost   int64 // writes in progress that a crash undid
	Torn   int64 // writes in progress of which a crash left a part
	Kept   int64 // writes in progress that a crash left complete, unconfirmed
	Rotten int64 // bits flipped
}

// Bad returns the number of all effects.
func (c Counts) Bad() int64 { return c.Failed + c.Slowed + c.Lost + c.Torn + c.Rotten }

// Disk is the part of a machine that survives its processes. Its methods may be
// called from any goroutine.
type Disk struct {
	sync time.Duration // time of an fsync

	mu      sync.Mutex // guards what follows; never held while sleeping
	rand    *rand.Rand
	image   *image
	session *Session // nil: no process uses the disk
	faults  Faults
	counts  Counts
	eased   chan struct{} // closed and replaced when the faults change
	onCut   func([]raft.Log)
}

// New makes an empty disk with the approximate time of an fsync.
func New(seed uint64, sync time.Duration) *Disk {
	return &Disk{sync: sync, rand: rand.New(rand.NewPCG(seed, 0x6469736b)), image: newImage(), eased: make(chan struct{})}
}

// OnCut sets a function that gets the good entries that are about to be deleted
// from the front of the log, which a snapshot covers. It is called with the disk's
// lock held. It may be set while no process uses the disk.
func (d *Disk) OnCut(f func([]raft.Log)) { d.onCut = f }

// Entries returns the log without rotten entries.
func (d *Disk) Entries() []raft.Log {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := d.image
	if d.session != nil {
		m = d.session.image
	}
	return logsOf(m.log)
}

func logsOf(entries []entry) []raft.Log {
	logs := make([]raft.Log, 0, len(entries))
	for _, e := range entries {
		if !e.rotten {
			logs = append(logs, e.Log)
		}
	}
	return logs
}

// image is the content of a disk, as a process would read it.
type image struct {
	mark   []byte // nil: no such file
	stable map[string][]byte
	log    []entry // without a gap
	snaps  []snapshot
	bodies map[string][]byte // files with message bodies

	saved    []byte // the log of a memory shard after a clean stop; nil: no such file
	inMemory bool   // the stores are those of a memory shard
	source   *image // never changed; nil: none
}

func newImage() *image { return &image{stable: map[string][]byte{}, bodies: map[string][]byte{}} }

// clone copies an image. Entries, bodies and values never change in place.
func (m *image) clone() *image {
	return &image{
		mark: slices.Clone(m.mark), stable: maps.Clone(m.stable),
		log: slices.Clone(m.log), snaps: slices.Clone(m.snaps),
		bodies: maps.Clone(m.bodies), saved: m.saved, inMemory: m.inMemory, source: m.source,
	}
}

// Open gives the disk to a process. The one before must have crashed or closed it.
func (d *Disk) Open() *Session {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := &Session{disk: d, image: d.image, gone: make(chan struct{})}
	d.session = s
	return s
}

// Crash takes the disk from its process. The outcome of current writes is decided
// now, at random if the power is cut; the process continues with a copy that no
// other process will ever read, because goroutines cannot be killed.
func (d *Disk) Crash(power bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.session
	if s == nil {
		return
	}
	d.session = nil
	d.image = s.image.clone()
	for _, w := range s.underway {
		d.decide(w, power)
	}
	s.dead = true
	close(s.gone)
}

// decide completes a write in progress, undoes it, or leaves a part of it.
func (d *Disk) decide(w *write, power bool) {
	fate := d.rand.IntN(3)
	switch {
	case fate == 0:
		d.counts.Lost++
	case fate == 1 && power && w.torn != nil:
		d.counts.Torn++
		w.torn(d.image, d.rand)
	default:
		d.counts.Kept++
		w.apply(d.image)
	}
}

// SetFaults replaces the faults of the disk. Calls that hang or are slow now end,
// with the new faults.
func (d *Disk) SetFaults(f Faults) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults = f
	close(d.eased)
	d.eased = make(chan struct{})
}

// Counts returns the effects of the faults so far.
func (d *Disk) Counts() Counts {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.counts
}

// mark is the open file of the watermark. Unsynced writes can be read, as from a
// page cache.
type mark struct {
	*Session
	written []patch // owned by the goroutine that writes
}

type patch struct {
	off  int64
	data []byte
}

// OpenMark implements store.Disk.
func (s *Session) OpenMark() (store.MarkFile, error) {
	some := false
	s.look(func(m *image) { some = m.mark != nil })
	if !some {
		return nil, &fs.PathError{Op: "open", Path: "watermark", Err: fs.ErrNotExist}
	}
	return &mark{Session: s}, nil
}

// MakeMark implements store.Disk.
func (s *Session) MakeMark(content []byte) (store.MarkFile, error) {
	err := s.write("make watermark", &write{apply: func(m *image) { m.mark = slices.Clone(content) }})
	if err != nil {
		return nil, err
	}
	return &mark{Session: s}, nil
}

func (f *mark) ReadAt(p []byte, off int64) (n int, err error) {
	f.look(func(m *image) {
		if off < int64(len(m.mark)) {
			n = copy(p, m.mark[off:])
		}
	})
	for _, w := range f.written {
		if from, to := max(off, w.off), min(off+int64(n), w.off+int64(len(w.data))); from < to {
			copy(p[from-off:to-off], w.data[from-w.off:])
		}
	}
	if n < len(p) {
		err = io.EOF
	}
	return n, err
}

func (f *mark) WriteAt(p []byte, off int64) (int, error) {
	f.written = append(f.written, patch{off, slices.Clone(p)})
	return len(p), nil
}

// Sync makes the writes durable. After a power loss each one is complete, absent,
// or cut off.
func (f *mark) Sync() error {
	written := f.written
	f.written = nil
	return f.write("write watermark", &write{
		apply: func(m *image) {
			for _, w := range written {
				m.patch(w.off, w.data)
			}
		},
		torn: func(m *image, r *rand.Rand) {
			for _, w := range written {
				m.patch(w.off, w.data[:r.IntN(len(w.data)+1)])
			}
		},
	})
}

func (f *mark) Close() error { return nil }

func (m *image) patch(off int64, data []byte) {
	b := slices.Clone(m.mark)
	copy(b[off:], data)
	m.mark = b
}

// stable replaces raft-boltdb: every Set is atomic and durable.
type stable struct{ s *Session }

func (f stable) Set(key, val []byte) error {
	k, v := string(key), slices.Clone(val)
	return f.s.write("set", &write{apply: func(m *image) { m.stable[k] = v }})
}

func (f stable) Get(key []byte) (val []byte, err error) {
	err = store.ErrNotFound
	f.s.look(func(m *image) {
		if v, some := m.stable[string(key)]; some {
			val, err = slices.Clone(v), nil
		}
	})
	return val, err
}

func (f stable) SetUint64(key []byte, val uint64) error {
	return f.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

func (f stable) GetUint64(key []byte) (uint64, error) {
	v, err := f.Get(key)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(v), nil
}

func (f stable) Close() error { return nil }
