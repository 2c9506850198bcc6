package server

import (
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/budget"
)

func TestTheTraceOfASmallNodeMakesRoomInAShortHeap(t *testing.T) {
	const limit, events = 128 << 20, 100_000
	b, all := budget.New(budget.Options{Memory: limit}), traces{events: events}
	all.begin(0)
	sizeAt := func(live int64) int64 {
		b.NoteHeap(budget.Heap{Live: live, Limit: limit})
		all.keepFewer(b)
		for i := range events {
			all.of(0).Add(fsm.TraceEvent{Index: uint64(i + 1), Detail: strconv.Itoa(i) + strings.Repeat("x", 60)})
		}
		runtime.GC()
		size, _ := liveHeap()
		return size
	}
	full := sizeAt(limit / 2)
	short := sizeAt(limit / 16 * 11)
	require.Greater(t, full-short, int64(8<<20))
	require.Greater(t, sizeAt(limit/2)-short, int64(8<<20), "it grows again")
	runtime.KeepAlive(&all)
}
