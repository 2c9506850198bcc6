package basic

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func tagsOf(list []unacked) (tags []uint64) {
	for _, u := range list {
		tags = append(tags, u.tag)
	}
	return tags
}

func TestTagTableAgreesWithAPlainList(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var (
		table tagTable
		model []uint64
		last  uint64
	)
	for range 20_000 {
		if random.IntN(2) == 0 {
			last++
			table.add(unacked{tag: last, handle: "h"})
			model = append(model, last)
			continue
		}
		tag, multiple := last+1-min(last, random.Uint64N(40)), random.IntN(20) == 0
		removed, known := table.remove(nil, tag, multiple)
		to, found := slices.BinarySearch(model, tag)
		require.Equal(t, found, known, "tag %d", tag)
		if !found {
			require.Empty(t, removed)
			continue
		}
		from := to
		if multiple {
			from = 0
		}
		require.Equal(t, model[from:to+1], tagsOf(removed))
		if random.IntN(10) == 0 {
			table.restore(removed)
		} else {
			model = slices.Delete(model, from, to+1)
		}
	}
	require.Equal(t, model, tagsOf(table.removeAll(nil)))
}

func TestOneOldTagDoesNotKeepTheLaterOnesInMemory(t *testing.T) {
	var table tagTable
	table.add(unacked{tag: 1, handle: "h"})
	for tag := uint64(2); tag < 10_000; tag++ {
		table.add(unacked{tag: tag, handle: "h"})
		_, known := table.remove(nil, tag, false)
		require.True(t, known)
	}
	require.Less(t, cap(table.list), 10)
}
