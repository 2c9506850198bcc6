package transport

import (
	"math/bits"
	"sync"
)

// Buffers of built frames are used again. Their capacities are the powers of two from 1 KiB to
// 2 MiB.
const (
	bufferBitsMin = 10
	bufferBitsMax = 21
)

var frameBuffers [bufferBitsMax + 1]sync.Pool // of *[]byte

// FrameBuffer returns an empty buffer with room for a frame with a payload of size bytes. Pass it
// to BeginFrame and then to Conn.SendBuilt, which frees it after writing.
func FrameBuffer(size int) []byte {
	class := max(bits.Len(uint(size+HeaderSize-1)), bufferBitsMin)
	if class > bufferBitsMax {
		return make([]byte, 0, size+HeaderSize)
	}
	if b, ok := frameBuffers[class].Get().(*[]byte); ok {
		return *b
	}
	return make([]byte, 0, 1<<class)
}

// FreeFrameBuffer keeps a buffer for FrameBuffer, if it has one of its capacities.
func FreeFrameBuffer(b []byte) {
	if class := bits.Len(uint(cap(b))) - 1; class >= bufferBitsMin && class <= bufferBitsMax && cap(b) == 1<<class {
		frameBuffers[class].Put(new(b[:0]))
	}
}
