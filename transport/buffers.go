package transport

import (
	"math/bits"
	"slices"
	"sync"
)

// Buffers of frames are used again. Their capacities are the powers of two from 1 KiB to 256 KiB. From there to an
// ordinary frame they rise by at most a quarter, so that a large message wastes little.
var bufferSizes = func() (sizes []int) {
	const fineFrom = 256 << 10
	for size := 1 << 10; size <= FrameMax; {
		sizes = append(sizes, size)
		if size < fineFrom {
			size *= 2
		} else {
			size += 1 << (bits.Len(uint(size)) - 3)
		}
	}
	return sizes
}()

var frameBuffers = make([]sync.Pool, len(bufferSizes)) // of *[]byte

// FrameBuffer returns an empty buffer with room for a frame with a payload of size bytes.
func FrameBuffer(size int) []byte {
	class, _ := slices.BinarySearch(bufferSizes, size+HeaderSize)
	if class == len(bufferSizes) {
		return make([]byte, 0, size+HeaderSize)
	}
	if b, ok := frameBuffers[class].Get().(*[]byte); ok {
		return *b
	}
	return make([]byte, 0, bufferSizes[class])
}

// FreeFrameBuffer keeps a buffer for FrameBuffer, if it has one of its capacities.
func FreeFrameBuffer(b []byte) {
	if class, ok := slices.BinarySearch(bufferSizes, cap(b)); ok {
		frameBuffers[class].Put(new(b[:0]))
	}
}
