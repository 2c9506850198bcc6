//go:build linux

package jepsen

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/ferrymq/ferrymq/internal/logs/logentry"
	"github.com/ferrymq/ferrymq/internal/logs/logjson"
)

// logFiles keeps every file of the nodes' logs open, so that it can be read after its node has
// deleted it. The replay needs the whole log, but nodes cut theirs, and a replica that leaves is
// deleted. The files are opened in the backing, so they take no room on the nodes' disks.
type logFiles struct {
	byInode sync.Map // of *logFile
}

// logFile is a segment of raft-wal, and a file system that has only that file.
type logFile struct {
	types.VFS
	file  *os.File
	group uint32
	info  types.SegmentInfo
}

// OpenWriter implements types.VFS.
func (f *logFile) OpenWriter(_, _ string) (types.WritableFile, error) { return f.file, nil }

// keep is called by the goroutines of a disk with each path that has changed.
func (l *logFiles) keep(backing, path string) {
	var st syscall.Stat_t
	if filepath.Ext(path) != ".wal" || syscall.Stat(filepath.Join(backing, path), &st) != nil {
		return
	}
	if _, kept := l.byInode.Load(st.Ino); kept {
		return
	}
	f := &logFile{info: types.SegmentInfo{Codec: wal.CodecBinaryV1}}
	_, err := fmt.Sscanf(path, "data/group-%d/wal/%d-%x.wal", &f.group, &f.info.BaseIndex, &f.info.ID)
	if err == nil {
		f.file, err = os.Open(filepath.Join(backing, path))
	}
	if err != nil {
		return // the replay reports the entries that it lacks
	}
	if _, kept := l.byInode.LoadOrStore(st.Ino, f); kept {
		_ = f.file.Close() // nothing was written
	}
}

// read returns the entries of each file of a group. The nodes have stopped.
func (l *logFiles) read(group uint32, logf func(string, ...any)) (pieces [][]logjson.Entry) {
	for _, kept := range l.byInode.Range {
		if f := kept.(*logFile); f.group == group {
			entries, err := f.entries()
			if err != nil {
				logf("read %s: %v", f.file.Name(), err) // a power loss may have torn it
			}
			pieces = append(pieces, entries)
		}
	}
	return pieces
}

// entries returns the entries up to the last complete write.
func (f *logFile) entries() (all []logjson.Entry, _ error) {
	s, err := segment.NewFiler("", f).RecoverTail(f.info)
	if err != nil {
		return nil, err
	}
	for i := f.info.BaseIndex; i <= s.LastIndex(); i++ {
		raw, err := s.GetLog(i)
		if err != nil {
			return all, err
		}
		var stored raft.Log
		if err := errors.Join(new(wal.BinaryCodec).Decode(raw.Bs, &stored), raw.Close()); err != nil {
			return all, err
		}
		e, err := logentry.Of(&stored)
		if err != nil {
			return all, err
		}
		all = append(all, e)
	}
	return all, nil
}

func (l *logFiles) close() (err error) {
	for _, kept := range l.byInode.Range {
		err = errors.Join(err, kept.(*logFile).file.Close())
	}
	return err
}
