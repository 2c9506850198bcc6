package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestRecoveryIsAWarningForAnHour(t *testing.T) {
	noon := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	start := fsm.NextStart(0, noon.UnixMilli())
	with := func(generation, opened, start uint64) *layout.Layout {
		return &layout.Layout{NextGroup: 2, Shards: []layout.Shard{
			{Name: "main"}, {Group: 1, Name: "memory", Created: 2, Generation: generation, Opened: opened, Start: start},
		}}
	}
	const said = "shard memory was recovered at about 2026-03-01T12:00:00Z: its last changes may be lost"

	var r recoveries
	require.Empty(t, r.problem(layout.None(), noon))
	require.Empty(t, r.problem(with(2, 2, start), noon))
	require.Empty(t, r.problem(with(5, 2, start), noon), "it is not open yet")
	require.Equal(t, said, r.problem(with(5, 5, start), noon.Add(59*time.Minute)))
	require.Empty(t, r.problem(with(5, 5, start), noon.Add(time.Hour)))

	ahead := with(9, 9, 2*start)
	r.observe(ahead, noon)
	require.Equal(t, said, r.problem(ahead, noon.Add(time.Minute)))
	require.Empty(t, r.problem(ahead, noon.Add(time.Hour)))

	var twice recoveries
	twice.observe(with(3, 0, start), noon)
	l := with(3, 3, start)
	require.Empty(t, twice.problem(l, noon), "it was founded twice before it opened")
	l.Shards[0] = layout.Shard{Name: "main", Generation: 7, Opened: 7, Start: start}
	require.Contains(t, twice.problem(l, noon), "shard main was recovered")
}

func TestRecoveryIsSaidOnce(t *testing.T) {
	all := []api.NodeWarning{{Node: "n1", Kind: warningRecovered}, {Node: "n1", Kind: warningMany}, {Node: "n2", Kind: warningMany}, {Node: "n2", Kind: warningRecovered}}
	require.Len(t, withoutRepeats(all), 3)
}

func TestEachNodeThatIsLowOnDiskIsNamedOnce(t *testing.T) {
	n1, n2 := api.NodeWarning{Node: "n1", Kind: warningLowOnDisk}, api.NodeWarning{Node: "n2", Kind: warningLowOnDisk}
	require.Equal(t, []api.NodeWarning{n1, n2}, withoutRepeats([]api.NodeWarning{n1, n2, n1}))
}
