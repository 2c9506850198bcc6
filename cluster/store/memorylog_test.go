package store

import (
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func emptyMemoryLog() *memoryLog {
	return &memoryLog{poison: newPoison(options("", "").withDefaults())}
}

func TestMemoryLogFollowsItsModel(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	l := emptyMemoryLog()
	var model []*raft.Log
	next := uint64(1)
	for range 1500 {
		switch n := random.IntN(700) + 1; random.IntN(4) {
		case 0, 1:
			if len(model) == 0 {
				next += uint64(n) // as after a snapshot
			}
			added := entries(next, next+uint64(n)-1)
			require.NoError(t, l.StoreLogs(added))
			model, next = append(model, added...), next+uint64(n)
		case 2:
			if n = min(2*n, len(model)); n > 0 {
				require.NoError(t, l.DeleteRange(0, model[n-1].Index))
				model = model[n:]
			}
		case 3:
			if n = min(n, len(model)); n > 0 {
				model, next = model[:len(model)-n], next-uint64(n)
				require.NoError(t, l.DeleteRange(next, next+1<<40))
			}
		}
		first, _ := l.FirstIndex()
		last, _ := l.LastIndex()
		require.ErrorIs(t, l.GetLog(next, new(raft.Log)), raft.ErrLogNotFound)
		if len(model) == 0 {
			require.Zero(t, first+last+uint64(l.BytesAfter(0))+l.Behind(next, 0))
			continue
		}
		require.Equal(t, []uint64{model[0].Index, next - 1}, []uint64{first, last})
		require.ErrorIs(t, l.GetLog(first-1, new(raft.Log)), raft.ErrLogNotFound)
		at := random.IntN(len(model))
		var got raft.Log
		require.NoError(t, l.GetLog(model[at].Index, &got))
		require.Equal(t, *model[at], got)
		var after int64
		for _, e := range model[at+1:] {
			after += entryBytes(e)
		}
		require.Equal(t, after, l.BytesAfter(got.Index))
		require.Equal(t, got.Index, l.Behind(last, after))
		require.Equal(t, got.Index, l.Behind(got.Index, 0))
		require.Zero(t, l.Behind(last, l.BytesAfter(0)))
	}
}

func TestMemoryLogSharesTheDataOfEntries(t *testing.T) {
	l, stored := emptyMemoryLog(), entries(1, 1)[0]
	require.NoError(t, l.StoreLog(stored))
	var got raft.Log
	require.NoError(t, l.GetLog(1, &got))
	require.Same(t, &stored.Data[0], &got.Data[0])
}

func TestMemoryLogRefusesGapsAndDamagedEntries(t *testing.T) {
	l := emptyMemoryLog()
	require.NoError(t, l.StoreLogs(entries(5, 9)))
	require.Error(t, l.StoreLogs(entries(11, 12)))
	require.Error(t, l.StoreLogs(append(entries(10, 11), entries(13, 13)...)))
	require.Error(t, l.DeleteRange(6, 8))
	damaged := entries(10, 11)
	stamp(damaged[1])
	damaged[1].Data[3] ^= 1
	require.ErrorIs(t, l.StoreLogs(damaged), ErrCorrupt)
	requireEntries(t, l, 5, 9)
}

func BenchmarkMemoryLog(b *testing.B) {
	l, data := emptyMemoryLog(), make([]byte, 1024)
	for i := uint64(1); b.Loop(); i++ {
		if err := l.StoreLog(&raft.Log{Index: i, Data: data}); err != nil {
			b.Fatal(err)
		}
		if i%10_000 == 0 {
			require.NoError(b, l.DeleteRange(0, i-5000))
		}
	}
}
