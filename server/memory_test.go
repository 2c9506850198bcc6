package server

import (
	"log/slog"
	"math"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/internal/sys/memory"
	"github.com/ferrymq/ferrymq/server/config"
)

// heap reports the live data also when only heap itself runs the collector, and the limit
// of the runtime is always above it.
func TestHeap(t *testing.T) {
	require.Nil(t, heapOf(&config.Config{}), "no limit")
	t.Cleanup(func() { debug.SetMemoryLimit(math.MaxInt64) })
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // only heap collects

	const size = 256 << 20
	h := &heap{limit: size}
	begin := time.Now()
	require.Less(t, h.look(begin, 0), int64(size/2))
	require.EqualValues(t, size/16*13, debug.SetMemoryLimit(-1))

	kept := make([]byte, size)
	debug.SetMemoryLimit(math.MaxInt64) // the limit would have it collected
	runtime.GC()
	live := h.look(begin.Add(time.Second), 0)
	require.GreaterOrEqual(t, live, int64(size))
	require.EqualValues(t, live+live/4, debug.SetMemoryLimit(-1), "room to collect in")
	h.most = live + 1<<20
	require.InDelta(t, live, h.look(begin.Add(time.Second), 0), 1<<19) // the test allocates a little too
	require.EqualValues(t, h.most, debug.SetMemoryLimit(-1), "no more room than there is")
	runtime.KeepAlive(kept)

	kept = nil
	require.GreaterOrEqual(t, h.look(begin.Add(time.Second+collectMin-1), 0), int64(size), "collected again so soon")
	require.Less(t, h.look(begin.Add(time.Second+collectMax), 0), int64(size/2))
	require.EqualValues(t, size/16*13, debug.SetMemoryLimit(-1))
}

func TestHeapCountsWhatHasGrownSinceTheLastCollection(t *testing.T) {
	t.Cleanup(func() { debug.SetMemoryLimit(math.MaxInt64) })
	defer debug.SetGCPercent(debug.SetGCPercent(-1))

	const mib = 1 << 20
	h, now := &heap{limit: 1024 * mib}, time.Now()
	runtime.GC()
	empty := h.look(now, 0)
	want := func(grown, counted int64, why string) {
		t.Helper()
		require.InDelta(t, empty+grown*mib, h.look(now, counted*mib), 4*mib, why)
	}
	want(20, 20, "no collection has seen it")
	want(50, 50, "it adds up")
	runtime.GC()
	want(10, 60, "the collection may have come before this growth")
	want(0, 30, "only a collection shows that memory is free")
	want(0, 900, "a jump is measured before it raises an alarm")
	want(10, 910, "growth after that")
}

func TestRuntimeLeavesRoomForTheProgramAndALargeMessage(t *testing.T) {
	for _, limit := range []int64{256 << 20, 512 << 20, 8 << 30} {
		require.LessOrEqual(t, runtimeLimit(limit)+(32+16)<<20, limit)
		require.Greater(t, runtimeLimit(limit), limit/4*3, "the memory alarm comes first")
	}
}

func TestALimitThatLeavesLessThanATenthGetsAWarning(t *testing.T) {
	for _, available := range []config.Bytes{64 << 20, 1 << 30, 4_000_000_000} {
		for percent, warns := range map[int]bool{25: false, memory.DefaultPercent: false, 90: false, 91: true, 100: true, 200: true} {
			limit := available / 100 * config.Bytes(percent)
			require.Equal(t, warns, marginWarning(limit, available) != "", "%d%% of %s", percent, available)
		}
	}
}

// Freed memory is noticed within a second, unless a collection takes long.
func TestCollectWait(t *testing.T) {
	require.Equal(t, time.Second, collectWait(10*time.Millisecond))
	require.Equal(t, 4*time.Second, collectWait(200*time.Millisecond))
	require.Equal(t, 10*time.Second, collectWait(time.Minute))
}

// TestMessagesLimit: nodes of one process share its memory.
func TestMessagesLimit(t *testing.T) {
	c := &config.Config{MemoryLimit: config.Mark{Bytes: 600}}
	require.EqualValues(t, 300, messagesLimit(c))
	c.Nodes = 3
	require.EqualValues(t, 100, messagesLimit(c))
}

// TestMemoryIsLimitedBeforeAnythingIsRead: where the data directory cannot even be
// opened, the runtime has its limit all the same. So it has before the state is
// read, which may be as large as the limit.
func TestMemoryIsLimitedBeforeAnythingIsRead(t *testing.T) {
	t.Cleanup(func() { debug.SetMemoryLimit(math.MaxInt64) })
	debug.SetMemoryLimit(math.MaxInt64)
	dir := t.TempDir()
	lock, err := store.Lock(dir)
	require.NoError(t, err)
	defer lock.Close()

	const size = 1 << 30
	err = Run(t.Context(), &config.Config{Data: dir, MemoryLimit: config.Mark{Bytes: size}}, slog.New(slog.DiscardHandler), "test")
	require.ErrorIs(t, err, ErrLocked)
	require.EqualValues(t, size/16*15-programBytes, debug.SetMemoryLimit(-1))
}

func TestTheHeapOfASmallNodeLeavesItsKernelRoom(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct{ limit, available, want int64 }{{128, 128, 110}, {102, 128, 102}, {51, 64, 51}, {4096, 4096, 4078}} {
		h := &heap{limit: c.limit * mib}
		h.fit(c.available * mib)
		require.Equal(t, c.want*mib, h.limit)
		require.LessOrEqual(t, h.most, c.available*mib/100*runtimePercentMax)
	}
}

func TestManyQueuesLowerOnlyALimitNearThatOfTheContainer(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct{ limit, available, queues, want int64 }{
		{128, 128, 0, 110}, {128, 128, 1, 108}, {128, 128, 20, 102}, {102, 128, 20, 102}, {51, 64, 10, 51},
		{128, 4096, 20, 128}, {4096, 4096, 500, 4070},
	} {
		h := &heap{limit: c.limit * mib}
		h.fit(c.available * mib)
		require.Equal(t, c.want, h.limitBeside(c.queues*mib)/mib, "%+v", c)
	}
}

func TestOnlyASmallHeapWaitsForMoreGarbage(t *testing.T) {
	for live := int64(1 << 20); live < 1<<30; live += live / 3 {
		percent := int64(collectPercentFor(live, garbageMin))
		garbage := max(live, heapMin) * percent / 100
		require.GreaterOrEqual(t, garbage, int64(garbageMin/2))
		require.True(t, percent == collectPercent || garbage <= garbageMin, "%d %% of %d bytes", percent, live)
	}
}
