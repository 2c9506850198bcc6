package transport_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/ferrymq/ferrymq/transport"
)

func TestAPipeKeepsTheOrderOfSmallAndLargeFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := Pipe()
		from, to := NewConn(a, ConnOptions{OutboxMax: 32 << 10}), NewConn(b, ConnOptions{ReadBuffer: 512})
		defer to.Close()
		payload := func(i uint32) []byte { return bytes.Repeat([]byte{byte(i)}, int(i*997%8000)) }
		const frames = 1000
		go func() {
			defer from.CloseAfterFlush(time.Second)
			for i := range uint32(frames) {
				if i%7 == 0 {
					synctest.Wait() // the reader waits, so a small frame skips the writer
				}
				if err := from.Send(t.Context(), Frame{Op: OpEvents, Stream: i, Payload: payload(i)}); err != nil {
					t.Error(err)
				}
			}
		}()
		for i := range uint32(frames) {
			if f, err := to.ReadFrame(nil); err != nil || f.Stream != i || !bytes.Equal(f.Payload, payload(i)) {
				t.Fatalf("frame %d: stream %d, %d bytes, %v", i, f.Stream, len(f.Payload), err)
			}
		}
	})
}

func TestFramesForAStalledPipeFillTheOutboxAndTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := Pipe()
		c, began := NewConn(a, ConnOptions{OutboxMax: 1, WriteTimeout: time.Second}), time.Now()
		defer c.Close()
		if first, second := c.TrySend(Frame{Op: OpPing}), c.TrySend(Frame{Op: OpPing}); first != nil || !errors.Is(second, ErrOutboxFull) {
			t.Errorf("the sends returned %v and %v", first, second)
		}
		<-c.Done()
		if !errors.Is(c.Err(), os.ErrDeadlineExceeded) || time.Since(began) != time.Second {
			t.Errorf("after %v: %v", time.Since(began), c.Err())
		}
	})
}

func TestAFrameThatAPipeHasTakenArrivesAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := Pipe()
		go func() {
			synctest.Wait()
			c := NewConn(a, ConnOptions{})
			if err := c.TrySend(Frame{Op: OpPing, Payload: []byte("last")}); err != nil {
				t.Error(err)
			}
			c.Close()
		}()
		if got, err := io.ReadAll(b); !bytes.Equal(got, AppendFrame(nil, Frame{Op: OpPing, Payload: []byte("last")})) || err != nil {
			t.Errorf("read %q, %v", got, err)
		}
		if _, err := b.Write([]byte("x")); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("a write to the closed end returned %v", err)
		}
	})
}

func TestTheReadDeadlineOfAPipeCanBeMovedAndRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := Pipe()
		began := time.Now()
		fails := func(want error, after time.Duration) {
			t.Helper()
			if _, err := a.Read(make([]byte, 1)); !errors.Is(err, want) || time.Since(began) != after {
				t.Errorf("%v after %v, want %v after %v", err, time.Since(began), want, after)
			}
		}
		a.SetDeadline(began.Add(time.Second))
		a.SetDeadline(began.Add(2 * time.Second))
		fails(os.ErrDeadlineExceeded, 2*time.Second)
		a.SetDeadline(began.Add(3 * time.Second))
		a.SetDeadline(time.Time{})
		time.AfterFunc(time.Minute, func() { a.Close() })
		fails(io.ErrClosedPipe, 62*time.Second)
	})
}

func TestPassedEventsOvertakeNoFrameAndKeepAPipeAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := Pipe()
		from, to := NewConn(a, ConnOptions{}), NewConn(b, ConnOptions{})
		defer from.Close()
		defer to.Close()
		e, passed := NewEvents(), 0
		to.ReceiveEvents(func(got *Events, _ func()) bool {
			passed++
			return got == e
		})
		to.SetReadTimeout(time.Minute)
		frames := make(chan Frame)
		go func() {
			defer close(frames)
			for f, err := to.ReadFrame(nil); err == nil; f, err = to.ReadFrame(nil) {
				frames <- f
			}
		}()

		require.NoError(t, from.SendBuilt(t.Context(), OpPong, 7, append(BeginFrame(10_000), make([]byte, 10_000)...)))
		synctest.Wait()
		require.False(t, from.PassEvents(e, nil), "the reader has not handled the frame")
		require.EqualValues(t, 7, (<-frames).Stream)
		for range 10 {
			time.Sleep(30 * time.Second)
			require.True(t, from.PassEvents(e, nil))
		}
		require.Equal(t, 10, passed)
		require.False(t, from.PassEvents(NewEvents(), nil), "the receiver refuses them")
		<-frames // the timeout ends the reader
		require.False(t, from.PassEvents(e, nil))
	})
}

func TestAPipeHasChecksumsForAReaderThatDoesNotKnowIt(t *testing.T) {
	a, b := Pipe()
	from := NewConn(a, ConnOptions{})
	defer from.Close()
	require.NoError(t, from.SendBuilt(t.Context(), OpPong, 7, append(BeginFrame(4), "body"...)))
	f, err := ReadFrame(b, nil, FrameMax)
	require.NoError(t, err)
	require.Equal(t, "body", string(f.Payload))
}

func TestALargeFrameBufferWastesAtMostAQuarter(t *testing.T) {
	for size := 256 << 10; size < 3<<20; size += 9973 {
		b := FrameBuffer(size)
		require.Empty(t, b)
		require.GreaterOrEqual(t, cap(b), size+HeaderSize)
		require.LessOrEqual(t, cap(b), (size+HeaderSize)*5/4)
		FreeFrameBuffer(append(b, 1))
	}
}
