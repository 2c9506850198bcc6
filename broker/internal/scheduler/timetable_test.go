package scheduler

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/calendar"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestMissedTimesAreCountedOnlyOnce(t *testing.T) {
	timing := api.Timing{Cron: "*/2 * * * *", Zone: "Europe/Berlin"}
	c, err := CalendarOf(timing)
	require.NoError(t, err)
	times := timetable{c, timing, counts{}}
	first := time.Date(2026, 10, 24, 0, 0, 0, 0, time.UTC)

	random, now := rand.New(rand.NewPCG(1, 0)), first.Add(time.Hour)
	for range 100 { // the clock also goes back
		wantLast, want := c.Due(first, now)
		last, earlier := times.due(first, now)
		require.Equal(t, []any{wantLast.Unix(), want}, []any{last.Unix(), earlier})
		now = now.Add(time.Duration(random.IntN(9000)-1000) * time.Second)
	}
	require.Equal(t, uint64(calendar.MaxCounted), times.counts[row{timing, first.UnixMilli()}].earlier)

	times.counts[row{timing, first.UnixMilli()}] = count{first.Add(time.Hour), 7}
	_, earlier := times.due(first, first.Add(time.Hour+2*time.Minute))
	require.EqualValues(t, 8, earlier, "it goes on from the known count")
}
