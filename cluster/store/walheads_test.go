//go:build !wasip1

package store

import (
	"bytes"
	"crypto/rand"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
)

type readCounter struct {
	io.ReaderAt
	reads int
}

func (c *readCounter) ReadAt(p []byte, off int64) (int, error) {
	c.reads++
	return c.ReaderAt.ReadAt(p, off)
}

func TestScanOfSmallFramesNeedsFewReadsAndSeesNoOldBytes(t *testing.T) {
	const frames, frameBytes = 1000, 100
	data, head := make([]byte, frames*frameBytes), make([]byte, frameHead)
	rand.Read(data)
	file := &readCounter{ReaderAt: bytes.NewReader(data)}
	var h headReader
	check := func(p []byte, off int) {
		_, err := h.readAt(file, p, int64(off))
		require.NoError(t, err)
		require.Equal(t, data[off:off+len(p)], p)
	}
	for i := range frames {
		check(head, i*frameBytes)
	}
	require.Less(t, file.reads, frames/20)

	rand.Read(data)
	check(make([]byte, 32), 0) // the next scan begins
	check(head, len(data)-frameHead)
	n, err := h.readAt(file, head, int64(len(data)-3))
	require.ErrorIs(t, err, io.EOF)
	require.Equal(t, 3, n)
}
