package record

import (
	"crypto/sha256"
	"encoding/binary"
)

// RetryMarks is the value of TagRetryOf: one mark for each job. A mark is a hash, because consumers of other
// queues get the record too.
type RetryMarks []byte

const markBytes = 8

func markOf(queue string, index uint64, position uint32) [markBytes]byte {
	id := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, index), position)
	sum := sha256.Sum256(append(id, queue...))
	return [markBytes]byte(sum[:])
}

// RetryOf returns TagRetryOf of the record b, or nil.
func RetryOf(b []byte) RetryMarks { return peekAttribute(b, TagRetryOf, EnvelopeNameMax) }

// Append adds the mark of a message in a queue, unless the attribute is full.
func (m RetryMarks) Append(queue string, index uint64, position uint32) RetryMarks {
	if len(m)+markBytes > EnvelopeNameMax {
		return m
	}
	mark := markOf(queue, index, position)
	return append(m, mark[:]...)
}

// Has reports whether a message in a queue is marked.
func (m RetryMarks) Has(queue string, index uint64, position uint32) bool {
	if len(m) == 0 {
		return false
	}
	want := markOf(queue, index, position)
	for ; len(m) >= markBytes; m = m[markBytes:] {
		if [markBytes]byte(m) == want {
			return true
		}
	}
	return false
}
