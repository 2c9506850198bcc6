package body

import (
	"encoding/binary"
	"hash/crc64"
	"io"
)

// A file keeps the records of removed bodies until it is written again, and a backup must not have them. So
// a backup gets an extract of such a file: a segment with only its live records, which is made while it is read
// and takes no disk space.
//
// A backup begins with the names of its files, and a name has the CRC64 of the records' checksums. Reading the
// backlog for that would double the time of a backup, and hold up snapshots. So the CRC64 of an extract covers
// that of its origin, and which records are left. The same name still means the same content. But as for its
// origin, a lost directory cannot be made again from the records (salvage.go).

// LiveFiles returns files that have the bodies in segments and no removed ones, with a reader for each. It reads no
// file. The segments are only good for their names and sizes.
func (v *View) LiveFiles() (segments []*Segment, contents []io.Reader) {
	for _, x := range v.segments.Values() {
		switch {
		case x.standIn != nil, x.liveCount == uint64(x.count): // the reader of a stand-in fails
			segments, contents = append(segments, x.Segment), append(contents, x.Reader())
		case x.liveCount > 0:
			g := x.extract() // made again for the reader, so that only one directory is in memory at a time
			segments = append(segments, &Segment{name: g.name, size: g.size})
			contents = append(contents, x.reader(func() *stored { return x }, x.extract))
		}
	}
	return segments, contents
}

// extract returns the segment of the live records, without a file.
func (x *stored) extract() *Segment {
	d := newDirectoryWriter()
	x.each(x.marks[0], func(e *entry) bool {
		d.add(e.index, e.position, int(e.length), x.attributesAt(*e))
		return true
	})
	origin := []byte(x.name)
	for _, word := range x.live {
		origin = binary.BigEndian.AppendUint64(origin, word)
	}
	return d.segment(x.magic, crc64.Checksum(origin, crc64Table))
}
