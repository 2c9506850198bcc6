package snapshot

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport/record"
)

// checkedSteps counts the steps of checkStep bytes that a bodyChecker reads.
type checkedSteps struct {
	noMetrics
	atomic.Int64
}

func (c *checkedSteps) BodiesChecked(int) { c.Add(1) }

func TestUnchangedFileIsCheckedOnceAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, disk, steps := newMachine(), new(body.MemoryFiles), new(checkedSteps)
		store := NewStore(t.Context(), Options{Bodies: disk, Logger: slog.New(slog.DiscardHandler), Metrics: steps})
		data, err := record.Append(nil, &record.Message{Body: make([]byte, checkStep)})
		require.NoError(t, err)
		var files []*body.Segment
		for index := uint64(1); index <= 2; index++ {
			bodies := m.state.Bodies()
			require.NoError(t, bodies.Add(index, 0, data, 0, len(data)))
			bodies.Settled(index)
			g, err := bodies.View().Write(disk, index, index)
			require.NoError(t, err)
			require.NoError(t, bodies.Adopt(g, index, index))
			for bodies.Move(10) {
			}
			files = append(files, g)
		}
		index, err := body.WriteIndexFile(disk, slices.Values([][]byte{data}))
		require.NoError(t, err)
		readIn := func(d time.Duration) int {
			time.Sleep(d)
			return int(steps.Swap(0))
		}
		m.applied.Store(2)
		go (&bodyChecker{state: m, files: store.files, growth: store.growth, metrics: steps, every: checkEvery}).run(t.Context())

		require.Equal(t, 2, readIn(keepEvery+time.Second), "the first pass")
		store.files.mu.Lock()
		store.files.index = filesOf{index.Name(): index.Size()}
		store.files.mu.Unlock()
		require.Equal(t, 1, readIn(checkPauseMin), "a new file")
		require.Zero(t, readIn(59*time.Minute))
		require.Equal(t, 3, readIn(2*time.Minute))

		disk.Change(files[0].Name(), func(b []byte) []byte { return b[:len(b)/2] })
		disk.Change(files[1].Name(), func(b []byte) []byte { b[len(b)/2] ^= 1; return b })
		time.Sleep(checkPauseMin)
		require.Error(t, files[0].Damage(), "a file that is cut off has changed")
		time.Sleep(time.Hour)
		require.Error(t, files[1].Damage())
	})
}
