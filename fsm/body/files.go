package body

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// Files is the directory in which a store keeps its segments. A file gets its name only when it is
// complete and durable, so a crash leaves no partial segment under a valid name. The methods may be called
// from any goroutine.
type Files interface {
	// Create creates a file that has no name yet.
	Create() (File, error)
	// Open opens a file, and returns its size.
	Open(name string) (io.ReaderAt, int64, error)
	// Names returns the names of all files.
	Names() ([]string, error)
	// Remove removes a file. Readers that are open can still read it.
	Remove(name string) error
}

// Cached is an open file whose reads may be answered from the page cache.
type Cached interface {
	// DropCache makes the next read of a part of the file go to the disk.
	DropCache(from, bytes int64)
}

// File is a new file.
type File interface {
	io.Writer
	// Close makes the file durable, gives it its name, and opens it for reading. It replaces
	// a file with this name.
	Close(name string) (io.ReaderAt, error)
	// Cancel removes the file. It has no effect after Close.
	Cancel()
}

// Copy writes a file that comes from elsewhere.
func Copy(to Files, in io.Reader, name string, size int64) error {
	f, err := to.Create()
	if err != nil {
		return err
	}
	defer f.Cancel()
	if _, err := io.CopyN(f, in, size); err != nil {
		return err
	}
	_, err = f.Close(name)
	return err
}

// CheckName returns an error if no segment can have the name. Names may come from another node
// or a backup, and must not lead to other directories.
func CheckName(name string) error {
	// After the prefix of an index file, a name has only hex digits and dashes. Trim leaves nothing of those.
	if name == "" || strings.Trim(strings.TrimPrefix(name, indexPrefix), "0123456789abcdef-") != "" {
		return fmt.Errorf("%w: invalid name %q", ErrSegment, name)
	}
	return nil
}

// fileName is the information in the name of a file.
type fileName struct {
	first, last uint64 // entries of the first and the last record; 0 for an index file
	sum         uint32 // last checksum of the file
}

// parseName reads a name that Segment.setDirectory has made. That is "<first>-<last>-<sums>" for a file
// with bodies, and "index-<sums>" for an index file. <sums> is the two checksums of the file's foot in
// hex.
func parseName(name string) (n fileName, ok bool) {
	const sumDigits = 2 * sumBytes // hex digits of the last checksum
	fields := strings.Split(name, "-")
	sums := fields[len(fields)-1]
	if CheckName(name) != nil || len(sums) < sumDigits {
		return n, false
	}
	sum, err := strconv.ParseUint(sums[len(sums)-sumDigits:], 16, 32)
	n.sum = uint32(sum)
	if IsIndexFile(name) {
		return n, err == nil
	}
	if len(fields) != 3 {
		return n, false
	}
	var errFirst, errLast error
	// 62 bits keep the indexes below AllEntries, which stands for the end of all entries. Log indexes begin at 1.
	n.first, errFirst = strconv.ParseUint(fields[0], 10, 62)
	n.last, errLast = strconv.ParseUint(fields[1], 10, 62)
	return n, errors.Join(err, errFirst, errLast) == nil && n.first > 0 && n.first <= n.last
}
