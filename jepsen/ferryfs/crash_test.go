//go:build linux && tools

package ferryfs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// oldOperations are in a snapshot of the first release. So the first crashes interrupt the change
// of the format.
const oldOperations = 6

// writeOldSnapshot makes the files of a replica of the first release after oldOperations.
func writeOldSnapshot(t *testing.T, dir string) {
	const index, term = 2, 1
	session := api.SessionID{3}
	entry := command.AppendEntryHeader(nil, command.VersionFirst, command.Clock{WallMillis: time.Now().UnixMilli()}, 2+oldOperations)
	entry = command.Append(entry, &command.Open{Session: session, Principal: "test"})
	entry = command.Append(entry, &command.Attach{Session: session, Epoch: 1, Node: "n"})
	for n := range oldOperations {
		c := operation(n)
		*c.(interface{ Header() *command.OpHeader }).Header() = command.OpHeader{Session: session, Epoch: 1, Number: uint64(n + 1)}
		entry = command.Append(entry, c)
	}
	state := fsm.New(0)
	_, err := state.Apply(index, entry)
	require.NoError(t, err)

	s, err := store.Open(store.Options{Dir: dir, SegmentBytes: 64 << 10, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	address, transport := raft.NewInmemTransport("")
	sink, err := s.Snapshots().Create(raft.SnapshotVersionMax, index, term, raft.Configuration{Servers: []raft.Server{{ID: replicaID, Address: address}}}, 1, transport)
	require.NoError(t, err)
	_, err = state.Snapshot().WriteTo(sink)
	require.NoError(t, errors.Join(err, sink.Close(), s.Stable().SetUint64([]byte("CurrentTerm"), term), s.Close()))
}

// groupWrite runs operations on a replica until the test has enough crashes. After each one it
// writes to a file beside the mount how many are confirmed.
func groupWrite(mount string) error {
	r, err := openReplica(filepath.Join(mount, "group"), api.SessionID{1})
	if err != nil {
		return err
	}
	progress, err := os.Create(mount + ".confirmed")
	if err != nil {
		return err
	}
	for n := oldOperations; ; n++ {
		if _, err := os.Stat(mount + ".enough"); !errors.Is(err, fs.ErrNotExist) {
			return errors.Join(err, r.differs(n), r.close(), progress.Close())
		}
		if err := r.run(operation(n)); err != nil {
			return err
		}
		if _, err := progress.WriteAt(binary.BigEndian.AppendUint32(nil, uint32(n+1)), 0); err != nil {
			return err
		}
		fmt.Println()                     // the test limits the time between two lines, not that of all crashes
		time.Sleep(10 * time.Millisecond) // a long log would take most of the time of each check
	}
}

// crashes opens the files of a replica as they would be after a crash.
type crashes struct {
	f     *FS
	dir   string
	mount string
	max   int
	found chan crash

	mu         sync.Mutex
	count      int
	indexFiles map[string]bool // names in any copy
}

// crash is the result of a crash.
type crash struct {
	dir      string // copy of the files
	after    string // the file that had just changed
	loss     Loss
	from, to int // confirmed operations before and after the copy was made
}

// changed copies the files when message bodies or snapshots have changed. Changes of other
// files wait meanwhile, so that the operations do not run ahead.
func (c *crashes) changed(path string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.count == c.max || (!strings.HasPrefix(path, "group/bodies") && !strings.HasPrefix(path, "group/snapshots")) {
		return
	}
	c.count++
	p := crash{
		dir: filepath.Join(c.dir, fmt.Sprint(c.count)), after: path,
		loss: Loss{Torn: c.count%2 == 0, Seed: uint64(c.count)}, from: c.confirmed(),
	}
	err := c.f.CopyAfterLoss(p.dir, p.loss)
	if err == nil && c.count == c.max {
		err = os.WriteFile(c.mount+".enough", nil, 0o600)
	}
	if err != nil {
		panic(err) // the memory is full
	}
	p.to = c.confirmed()
	paths, _ := filepath.Glob(filepath.Join(p.dir, "group", "bodies", "index-*")) // the pattern is valid
	for _, path := range paths {
		c.indexFiles[filepath.Base(path)] = true
	}
	c.found <- p
}

func (c *crashes) confirmed() int {
	b, err := os.ReadFile(c.mount + ".confirmed")
	if err != nil || len(b) < 4 {
		return oldOperations // there is no other yet
	}
	return int(binary.BigEndian.Uint32(b))
}

// check returns an error if the files lack a confirmed message, or if some stay without need.
func (p crash) check() error {
	r, err := openReplica(filepath.Join(p.dir, "group"), api.SessionID{2})
	if err == nil {
		for n := p.from; n <= p.to+1; n++ { // the last one may be in the log, but not confirmed yet
			if err = r.differs(n); err == nil {
				break
			}
		}
		if err == nil && p.loss.Seed%3 == 0 { // it takes longer than the rest
			err = r.frees()
		}
		err = errors.Join(err, r.close())
	}
	if err != nil {
		err = fmt.Errorf("crash after a change of %s with %+v, %d to %d operations confirmed: %w", p.after, p.loss, p.from, p.to, err)
	}
	return errors.Join(err, os.RemoveAll(p.dir))
}

// crashEach runs a replica, and checks its files after up to n crashes: one after each write,
// fsync, rename and removal of message bodies, index files and snapshots.
func crashEach(t *testing.T, n int, faults ...Fault) (errs []error) {
	memory := t.TempDir()
	require.NoError(t, syscall.Mount("tmpfs", memory, "tmpfs", 0, "size=1g")) // a disk would take most of the time
	defer func() { require.NoError(t, syscall.Unmount(memory, syscall.MNT_DETACH)) }()
	c := &crashes{dir: memory, mount: filepath.Join(memory, "mount"), max: n, found: make(chan crash), indexFiles: map[string]bool{}}
	backing := filepath.Join(memory, "backing")
	require.NoError(t, errors.Join(os.Mkdir(backing, 0o700), os.Mkdir(c.mount, 0o700)))
	writeOldSnapshot(t, filepath.Join(backing, "group"))

	var checks sync.WaitGroup
	var mu sync.Mutex
	for range 8 { // they wait most of the time
		checks.Go(func() {
			for p := range c.found {
				if err := p.check(); err != nil {
					mu.Lock()
					errs = append(errs, err)
					mu.Unlock()
				}
			}
		})
	}
	c.mu.Lock()
	var err error
	c.f, err = Mount(Options{Backing: backing, Mountpoint: c.mount, Changed: c.changed})
	c.mu.Unlock()
	require.NoError(t, err)
	for _, fault := range faults {
		require.NoError(t, c.f.Arm(fault, Arming{Path: "group/bodies/*"}))
	}
	last := run(t, "group", c.mount)
	require.NoError(t, c.f.Close())
	close(c.found)
	checks.Wait()
	require.Empty(t, last)
	require.Equal(t, n, c.count)
	if len(faults) == 0 {
		require.Greater(t, len(c.indexFiles), 2, "index files that were written between the crashes")
	}
	return errs
}

// A crash at any moment loses no confirmed message, and leaves no file that stays for ever.
func TestCrashAfterEachChangeOfBodies(t *testing.T) {
	for _, err := range crashEach(t, 340) {
		t.Error(err)
	}
}

// The same test notices that the files with message bodies are not fsynced.
func TestCrashLosesBodiesWithoutFsync(t *testing.T) {
	require.NotEmpty(t, crashEach(t, 100, DropSync))
}
