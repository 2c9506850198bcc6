//go:build !wasip1

package store

import (
	"io"
	"os"
)

const (
	// zerosAheadBytes is about how far the zeros reach beyond the last commit when they are written.
	zerosAheadBytes = 512 << 10
	// zerosWrite is the size of one write of zeros. Larger writes get large pages in the page cache,
	// which make each later sync more expensive.
	zerosWrite = 16 << 10
	// smallCommit is the largest size of commits for which zeros are written. With zeros, each block is written
	// twice, which for larger commits costs more than the journal.
	smallCommit = 32 << 10
	// commitsAveraged is about the number of recent commits that make up the average.
	commitsAveraged = 8
)

var zeroBlock [zerosWrite]byte

// zerosAhead makes the fsync of small commits cheaper. A segment is a file of the log, and a commit is one batch
// of entries in it.
//
// It writes zeros after the end of a segment's commits. A segment is allocated but not
// written, so the first write to each block changes the file's metadata, and the sync has to commit
// the journal of the file system: a second flush. With zeros ahead, only one sync in many does that.
//
// Durability never depends on the zeros. They are written only after the last commit, where raft-wal
// expects zeros anyway, and never make a file longer. The zero value writes nothing.
//
// Files get none on Btrfs, ZFS and bcachefs, which never overwrite, or on other systems than Linux.
type zerosAhead struct {
	size    int64 // of the file when it was opened
	end     int64 // of the zeros that were written
	average int   // size of recent commits
}

func newZerosAhead(f *os.File) zerosAhead {
	info, err := f.Stat()
	// Zeros are of no use on a file system that puts each write into new blocks, or where every sync writes metadata.
	if err != nil || !overwriteSavesFlush(f) {
		return zerosAhead{}
	}
	return zerosAhead{size: info.Size()}
}

// extend is called between the write of a commit of n bytes at off and its sync. After an error it
// writes no more zeros: if the disk is broken, the sync or the next commit reports that.
func (z *zerosAhead) extend(f io.WriterAt, off int64, n int) {
	z.average += (n - z.average) / commitsAveraged // a moving average
	from := off + int64(n)
	// Nothing is written while zeros are left ahead, or if this commit or the recent ones are large.
	if from < z.end || max(n, z.average) > smallCommit {
		return
	}
	// The zeros are written in pieces that end at multiples of zerosWrite, and not beyond the end of the file.
	z.end = min(z.size, from-from%zerosWrite+zerosAheadBytes)
	for from < z.end {
		part := zeroBlock[:min(zerosWrite-from%zerosWrite, z.end-from)]
		if _, err := f.WriteAt(part, from); err != nil {
			*z = zerosAhead{}
			return
		}
		from += int64(len(part))
	}
}
