package body

import (
	"sync/atomic"
	"unsafe"
	"weak"
)

// The subscribers of a broadcast load the same record at about the same time. If it is too large for reading ahead,
// they share the bytes that the first one has read and verified. The pointers are weak, so they keep nothing in memory.

const (
	recentBytesMin = partBytes / 4
	recentRecords  = 256
)

// recentRecord is a record that was loaded from a file.
type recentRecord struct {
	segment, offset uint64
	length          uint32
	first           weak.Pointer[byte] // its first byte
}

var recentLoads [recentRecords]atomic.Pointer[recentRecord]

func (r Ref) recentSlot() *atomic.Pointer[recentRecord] {
	return &recentLoads[(r.segment.id*61+r.offset/uint64(r.length))%recentRecords]
}

// recent returns the record if an earlier load of it is still in memory, or else nil.
func (r Ref) recent() []byte {
	if r.length < recentBytesMin {
		return nil
	}
	x := r.recentSlot().Load()
	if x == nil || x.segment != r.segment.id || x.offset != r.offset || x.length != r.length {
		return nil
	}
	if first := x.first.Value(); first != nil {
		return unsafe.Slice(first, r.length)
	}
	return nil
}

func (r Ref) remember(data []byte) {
	if r.length >= recentBytesMin {
		r.recentSlot().Store(&recentRecord{r.segment.id, r.offset, uint32(len(data)), weak.Make(&data[0])})
	}
}
