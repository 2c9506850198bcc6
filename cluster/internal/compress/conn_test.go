package compress

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/budget"
)

// orders returns n bytes of JSON.
func orders(r *rand.Rand, n int) []byte {
	var b []byte
	for len(b) < n {
		b = fmt.Appendf(b, `{"order":%d,"customer":"customer-%d","status":"waiting for payment","cents":%d}`, r.IntN(1e6), r.IntN(1000), r.IntN(1e4))
	}
	return b[:n]
}

func noise(r *rand.Rand, n int) []byte {
	var b []byte
	for len(b) < n {
		b = binary.BigEndian.AppendUint64(b, r.Uint64())
	}
	return b[:n]
}

func seeded(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 0)) }

func newWriter(to io.Writer) *writer {
	return &writer{to: to, memory: budget.Unlimited(), onWrite: func(int, int) {}}
}

func decode(from io.Reader) *reader { return newReader(from, budget.Unlimited()) }

// encode returns the stream of one write for each argument.
func encode(t testing.TB, writes ...[]byte) []byte {
	var stream bytes.Buffer
	w := newWriter(&stream)
	for _, b := range writes {
		require.NoError(t, w.writeAll(b))
	}
	return stream.Bytes()
}

func TestEachWriteCanBeReadAtOnce(t *testing.T) {
	for seed := range uint64(5) {
		r := seeded(seed)
		var stream bytes.Buffer
		var before, after, written, sent int
		out := newWriter(&stream)
		out.onWrite = func(b, a int) { before, after = before+b, after+a }
		in := decode(iotest.HalfReader(&stream))
		sizes := []int{0, 1, chunkMin - 1, chunkMin, 1000, chunkMax, chunkMax + 1, 300 << 10}
		for range 40 {
			var buffers [][]byte
			for range 1 + r.IntN(3) {
				fill := []func(*rand.Rand, int) []byte{orders, noise}[r.IntN(2)]
				buffers = append(buffers, fill(r, sizes[r.IntN(len(sizes))]))
			}
			require.NoError(t, out.writeAll(buffers...))
			want := slices.Concat(buffers...)
			written, sent = written+len(want), sent+stream.Len()
			got := make([]byte, len(want))
			_, err := io.ReadFull(in, got)
			require.NoError(t, err, "seed %d", seed)
			require.True(t, bytes.Equal(want, got), "seed %d", seed)
		}
		assert.Equal(t, []int{written, sent}, []int{before, after})
		_, err := in.Read(make([]byte, 1))
		assert.Equal(t, io.EOF, err)
	}
}

func TestASingleMessageShrinksAfterSimilarOnes(t *testing.T) {
	message := noise(seeded(1), 1000)
	first := len(encode(t, message))
	assert.Less(t, len(encode(t, message, message))-first, 50)
}

// storedShare returns the part of a stream's data that is in stored chunks.
func storedShare(stream []byte) float64 {
	var stored, all int
	for len(stream) > 0 {
		length, compressed := int(binary.BigEndian.Uint16(stream)), int(binary.BigEndian.Uint16(stream[2:]))
		all += length
		if compressed == 0 {
			stored += length
			stream = stream[storedHeader+length:]
		} else {
			stream = stream[compressedHeader+compressed:]
		}
	}
	return float64(stored) / float64(all)
}

func TestOnlyDataThatShrinksIsCompressed(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	r := seeded(1)
	var stream bytes.Buffer
	w := newWriter(&stream)
	share := func(times int, writes ...[]byte) float64 {
		stream.Reset()
		for range times {
			require.NoError(t, w.writeAll(writes...))
		}
		return storedShare(stream.Bytes())
	}
	json, random := orders(r, 1<<20), noise(r, 1<<20)
	assert.Less(t, share(4, json, random[:100<<10]), 0.1, "a picture among JSON")
	assert.Greater(t, share(1, noise(r, 24<<20)), 0.95)
	share(pauseMax>>20, json)
	assert.Zero(t, share(1, json), "JSON again")
}

func TestOnlyABusyStreamHoldsMemory(t *testing.T) {
	pool := &budget.New(budget.Options{Memory: 256 << 20}).Compression
	var stream bytes.Buffer
	out, in := newWriter(&stream), newReader(&stream, pool.Open(nil))
	refusals := 0
	out.memory, out.onNoMemory = pool.Open(nil), func() { refusals++ }
	heartbeat, entry := orders(seeded(1), largeWrite-1), orders(seeded(2), 2000)
	pass := func(times int, want []byte) {
		for range times {
			require.NoError(t, out.writeAll(want))
			got := make([]byte, len(want))
			_, err := io.ReadFull(in, got)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	}
	for range 2 {
		pass(1, heartbeat)
		assert.Zero(t, pool.Used())
		pass(1, entry)
		pass(smallWritesMax, heartbeat)
		assert.EqualValues(t, encoderBytes+decoderBytes, pool.Used())
	}
	pass(1, heartbeat)

	others := pool.Open(nil)
	others.Force(int(pool.Limit()) / 4 * encoderQuarters)
	pass(3, entry)
	assert.Equal(t, 3, refusals)
	assert.EqualValues(t, others.Held(), pool.Used())
	others.Close()
	pass(1, entry)
	assert.EqualValues(t, encoderBytes+decoderBytes, pool.Used(), "once there is memory again")
}

func TestBuffersAreCountedWithoutAStream(t *testing.T) {
	pool := &budget.New(budget.Options{Memory: 256 << 20}).Compression
	pool.Open(nil).Force(int(pool.Limit()) / 4 * encoderQuarters) // no encoder fits
	others := pool.Used()
	near, far := net.Pipe()
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(io.Discard, far) })
	c := NewConn(near, Options{Reads: true, Writes: true, Memory: pool, OnWrite: func(int, int) {}, OnNoMemory: func() {}})
	for _, size := range []int{100, 1 << 20, 100} {
		_, err := c.Write(orders(seeded(1), size))
		require.NoError(t, err)
		assert.EqualValues(t, c.in.(*reader).from.Size()+c.out.chunks.Cap(), pool.Used()-others)
	}
	require.NoError(t, c.Close())
	reading.Wait()
	assert.Equal(t, others, pool.Used())
}

// stutter returns a timeout before each byte.
type stutter struct {
	data  []byte
	ready bool
}

func (s *stutter) Read(p []byte) (int, error) {
	s.ready = !s.ready
	if s.ready {
		return 0, os.ErrDeadlineExceeded
	}
	p[0], s.data = s.data[0], s.data[1:]
	return 1, nil
}

func TestATimeoutLosesNothing(t *testing.T) {
	writes := [][]byte{orders(seeded(1), 600), []byte("stored"), orders(seeded(2), 500)}
	want := slices.Concat(writes...)
	in := decode(&stutter{data: encode(t, writes...)})
	var got []byte
	for b := make([]byte, 100); len(got) < len(want); {
		n, err := in.Read(b)
		if err != nil {
			require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		}
		got = append(got, b[:n]...)
	}
	assert.Equal(t, want, got)
}

// failOnce fails in the middle of its first write.
type failOnce struct{ writes int }

func (f *failOnce) Write(p []byte) (int, error) {
	f.writes++
	return len(p) / 2, os.ErrDeadlineExceeded
}

func TestNothingFollowsAPartialChunk(t *testing.T) {
	var to failOnce
	w := newWriter(&to)
	for range 2 {
		assert.ErrorIs(t, w.writeAll(noise(seeded(1), 1<<20)), os.ErrDeadlineExceeded)
	}
	assert.Equal(t, 1, to.writes)
}

func TestAFlippedBitNeverChangesCompressedData(t *testing.T) {
	writes := [][]byte{orders(seeded(1), largeWrite), orders(seeded(2), 200)}
	want, stream := slices.Concat(writes...), encode(t, writes...)
	for i := range stream {
		damaged := bytes.Clone(stream)
		damaged[i] ^= 1 << (i % 8)
		got, _ := io.ReadAll(decode(bytes.NewReader(damaged)))
		require.True(t, bytes.HasPrefix(want, got), "byte %d", i)
	}
}

// chunkOf returns a chunk whose header claims the data, and whose blocks have the content.
func chunkOf(t *testing.T, data, content []byte, window int) []byte {
	var blocks bytes.Buffer
	e, err := zstd.NewWriter(&blocks, zstd.WithWindowSize(window), zstd.WithEncoderConcurrency(1))
	require.NoError(t, err)
	_, err = e.Write(content)
	require.NoError(t, errors.Join(err, e.Flush()))
	chunk := binary.BigEndian.AppendUint16(nil, uint16(len(data)))
	chunk = binary.BigEndian.AppendUint16(chunk, uint16(blocks.Len()))
	chunk = binary.BigEndian.AppendUint32(chunk, crc32.Checksum(data, castagnoli))
	return append(chunk, blocks.Bytes()...)
}

func allocated(f func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

func TestInvalidChunksAreRefusedWithinTheMemoryOfADecoder(t *testing.T) {
	zeros := make([]byte, 32<<20)
	for _, c := range []struct {
		name, want string
		stream     []byte
	}{
		{"empty", "a chunk of 0 bytes", []byte{0, 0, 0, 9}},
		{"too long", "a chunk of 65535 bytes", []byte{0xff, 0xff, 0, 0}},
		{"32 MiB in a small chunk", "more than its 100 bytes", chunkOf(t, zeros[:100], zeros, window)},
		{"less than it claims", "EOF", chunkOf(t, zeros[:100], zeros[:99], window)},
		{"a large window", "window size exceeded", chunkOf(t, zeros[:100], zeros[:100], 4*window)},
		{"other bytes", "wrong checksum", chunkOf(t, []byte("one"), []byte("two"), window)},
		{"not zstd", "magic", append([]byte{0, 9, 0, 9, 0, 0, 0, 0}, "some text"...)},
	} {
		t.Run(c.name, func(t *testing.T) {
			var first, second error
			used := allocated(func() {
				in := decode(bytes.NewReader(c.stream))
				_, first = in.Read(make([]byte, 10))
				_, second = in.Read(make([]byte, 10))
			})
			assert.ErrorIs(t, first, ErrDamaged)
			assert.ErrorContains(t, first, c.want)
			assert.NotErrorIs(t, first, io.ErrUnexpectedEOF, "it would pass for the end of the other process")
			assert.Equal(t, first, second)
			assert.Less(t, used, decoderBytes)
		})
	}
}

// retained returns the memory that the result of f keeps alive.
func retained(f func() any) int {
	live := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	before := live()
	v := f()
	defer runtime.KeepAlive(v)
	return live() - before
}

func TestEncoderAndDecoderStayWithinTheirReservations(t *testing.T) {
	r := seeded(1)
	short := make([]byte, 1<<20) // many short matches need the most memory
	for i := range short {
		short[i] = byte(r.IntN(3))
	}
	writes := [][]byte{short, orders(r, 1<<20), noise(r, 1<<20)}
	stream := encode(t, writes...)
	encoder := retained(func() any {
		w := newWriter(io.Discard)
		require.NoError(t, w.writeAll(writes...))
		return w
	})
	decoder := retained(func() any {
		in := decode(bytes.NewReader(stream))
		_, err := io.Copy(io.Discard, in)
		require.NoError(t, err)
		return in
	})
	runtime.KeepAlive(writes)
	t.Logf("encoder %d KiB, decoder %d KiB", encoder>>10, decoder>>10)
	assert.Less(t, encoder, encoderBytes)
	assert.Less(t, decoder, decoderBytes)
}

func FuzzReader(f *testing.F) {
	f.Add(encode(f, orders(seeded(1), 600), []byte("stored"), noise(seeded(1), 100)))
	f.Fuzz(func(t *testing.T, stream []byte) {
		n, err := io.Copy(io.Discard, decode(bytes.NewReader(stream)))
		if err != nil {
			require.ErrorIs(t, err, ErrDamaged)
		}
		require.LessOrEqual(t, n, int64(len(stream)*chunkMax/compressedHeader))

		got, err := io.ReadAll(decode(bytes.NewReader(encode(t, stream, stream))))
		require.NoError(t, err)
		require.True(t, bytes.Equal(slices.Concat(stream, stream), got))
	})
}

func BenchmarkWriteAndRead(b *testing.B) {
	for name, fill := range map[string]func(*rand.Rand, int) []byte{"json": orders, "random": noise} {
		data := fill(seeded(1), 4<<20)
		for _, size := range []int{1 << 10, 256 << 10} {
			b.Run(fmt.Sprint(name, "/", size), func(b *testing.B) {
				var stream bytes.Buffer
				out, in, got := newWriter(&stream), decode(&stream), make([]byte, size)
				b.SetBytes(int64(size))
				for at := 0; b.Loop(); at = (at + size) % len(data) {
					require.NoError(b, out.writeAll(data[at:at+size]))
					_, err := io.ReadFull(in, got)
					require.NoError(b, err)
				}
			})
		}
	}
}
