package history

import (
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
)

var start = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

func TestEveryRangeIsCoveredInBoundedMemory(t *testing.T) {
	for _, every := range []time.Duration{5 * time.Second, 20 * time.Second} {
		var s Series
		for d := time.Duration(0); d < 72*time.Hour; d += every {
			s.Add(Point{In: 3}, start.Add(d))
		}
		for _, r := range Ranges {
			points := s.Points(r)
			covered := s.Last().Time().Sub(points[0].Time())
			require.LessOrEqual(t, covered, r.Length, r.Name)
			require.Greater(t, covered, r.Length*9/10, r.Name)
		}
		size := 0
		for _, points := range s.points {
			size += cap(points) * int(unsafe.Sizeof(Point{}))
		}
		require.Less(t, size, 8<<10)
	}
}

func TestLongStepHasTheMeanRateAndTheHighestBacklog(t *testing.T) {
	var s Series
	for i, p := range []Point{{In: 9, Backlog: 1}, {Backlog: 500, Age: 7}, {Out: 3, Backlog: 2}} {
		s.Add(p, start.Add(time.Duration(i)*5*time.Second))
	}
	require.Equal(t, []Point{{At: uint32(start.Unix() + 10), In: 3, Out: 1, Backlog: 500, Age: 7}}, s.Points(Ranges[2]))
	require.Len(t, s.Points(Recent), 3)
	require.EqualValues(t, 2, s.Last().Backlog)
}

func TestClockThatIsSetBackKeepsThePointsInOrder(t *testing.T) {
	var s Series
	for _, d := range []time.Duration{0, time.Hour, 5 * time.Second} {
		s.Add(Point{}, start.Add(d))
	}
	points := s.Points(Recent)
	require.Len(t, points, 2)
	require.Less(t, points[0].At, points[1].At)
}
