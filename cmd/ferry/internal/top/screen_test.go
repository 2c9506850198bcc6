package top

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

var errUnreachable = errors.New("connection refused")

// fakeTerminal is a terminal on which Show runs.
type fakeTerminal struct {
	keys   chan string
	ended  chan error
	cancel context.CancelFunc

	mu            sync.Mutex
	width, height int
	last          string // that was written
	restored      bool
}

func show(t *testing.T, o Options) *fakeTerminal {
	ctx, cancel := context.WithCancel(t.Context())
	f := &fakeTerminal{keys: make(chan string), ended: make(chan error, 1), cancel: cancel, width: 120, height: 10}
	go func() { f.ended <- Show(ctx, f, o) }()
	return f
}

func (f *fakeTerminal) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fakeTerminal) Write(p []byte) (int, error) {
	f.locked(func() { f.last = string(p) })
	return len(p), nil
}

func (f *fakeTerminal) Size() (width, height int) {
	f.locked(func() { width, height = f.width, f.height })
	return width, height
}

func (f *fakeTerminal) Keys() <-chan string { return f.keys }

func (f *fakeTerminal) Restore() error {
	f.locked(func() { f.restored = true })
	return nil
}

// after returns the lines that the terminal shows after a time.
func (f *fakeTerminal) after(d time.Duration) (lines []string) {
	time.Sleep(d)
	synctest.Wait()
	f.locked(func() { lines = linesOf(f.last) })
	return lines
}

func linesOf(picture string) []string {
	return strings.Split(strings.NewReplacer(home, "", bold, "", reverse, "", plain, "").Replace(picture), "\r\n")
}

func hanging(ctx context.Context) (Sample, error) {
	<-ctx.Done()
	return Sample{}, ctx.Err()
}

func TestEveryEndRestoresTheTerminal(t *testing.T) {
	for name, end := range map[string]func(*fakeTerminal){
		"q":      func(f *fakeTerminal) { f.keys <- "q" },
		"Ctrl-C": func(f *fakeTerminal) { f.keys <- "\x03" },
		"signal": func(f *fakeTerminal) { f.cancel() },
		"closed": func(f *fakeTerminal) { close(f.keys) },
	} {
		synctest.Test(t, func(t *testing.T) {
			f := show(t, Options{Source: hanging, Interval: time.Second})
			require.Contains(t, f.after(3 * time.Second)[0], "No answer from the cluster yet")
			end(f)
			require.NoError(t, <-f.ended, name)
			require.True(t, f.restored, name)
			require.Equal(t, leaveScreen, f.last, name)
		})
	}
	synctest.Test(t, func(t *testing.T) {
		f := show(t, script(client.ErrDenied))
		require.ErrorIs(t, <-f.ended, client.ErrDenied)
		require.True(t, f.restored)
	})
}

func TestKeysSortAndScroll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := show(t, script(manyQueues(30)))
		require.Contains(t, f.after(0)[9], "(by activity)  up, down: scroll (1-6 of 30)")
		for _, step := range []struct{ typed, first string }{
			{"x\x1bOQ", "q29"}, {"s", "q00"}, {"\x1b[Bj", "q02"}, {"\x1b[6~", "q08"}, {"      ", "q24"}, {"k", "q23"}, {"bbbbbb", "q00"}, {"\x1b[D", "q29"},
		} {
			f.keys <- step.typed
			require.Equal(t, step.first, f.after(3 * time.Second)[3][:3], "%q", step.typed)
		}
	})
}

func TestTheScreenFollowsTheSizeOfTheTerminal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		long := strings.Repeat("long.", 38)
		f := show(t, script(sample(queue(long+"one", 0), queue(long+"two", 0))))
		require.Contains(t, f.after(0)[1], "BYTES")
		f.locked(func() { f.width, f.height = 50, 6 })
		lines := f.after(lookEvery)
		require.Len(t, lines, 6)
		require.Equal(t, []string{"NAME", "READY", "PUB/S", "ACK/S", "DEAD/S"}, strings.Fields(lines[1]))
		require.Regexp(t, `^long\.\S+\.two +0 +- +- +-$`, lines[4])
	})
}

func TestOldFiguresAreMarked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := show(t, script(manyQueues(1), errUnreachable, errUnreachable, manyQueues(1)))
		lines := f.after(5 * time.Second)
		require.Contains(t, lines[1], "these figures are 5s old")
		require.Contains(t, lines[2], errUnreachable.Error())
		require.Contains(t, lines[5], "q00")
		require.Contains(t, f.after(2 * time.Second)[1], "NAME")
	})
}

// Whatever a node sends and a user types, a picture has printable text in each cell and nothing else.
func FuzzPicture(f *testing.F) {
	for size := range uint8(40) {
		f.Add("a\x1b[2J\r\n\xff世界\u202e"+strings.Repeat("x", 200), "ss\x1b[6~\x1b[", 3*size, size/3)
	}
	f.Fuzz(func(t *testing.T, text, typed string, w, h uint8) {
		width, height := int(w)+1, int(h)+1
		all := manyQueues(3)
		all.Queues[2].Name, all.Queues[2].Ready, all.Nodes[0].Name, all.Problems = text, 1<<63, text, []string{text}
		s := &screen{order: ByActivity}
		s.take(new(meter).frame(time.Unix(0, 0), all, nil))
		s.press(typed)
		lines := linesOf(s.picture(time.Unix(0, 0), width, height))
		require.Len(t, lines, height)
		for _, line := range lines {
			require.Len(t, line, width)
			require.Regexp(t, `^[ -~]*$`, line)
		}
	})
}
