package duration

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestParseReadsDays(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "90s": 90 * time.Second, "7d": 7 * Day, "1d12h": 36 * time.Hour, "1.5d": 36 * time.Hour, ".5d": 12 * time.Hour,
		"-1d1h": -25 * time.Hour, "+1d": Day, "1h1d": 25 * time.Hour, "0d": 0, "1d1µs": Day + time.Microsecond,
	} {
		got, err := Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
}

func TestAWrongDurationGetsAnExample(t *testing.T) {
	for _, text := range []string{"", "7", "d", "1d0", "1dd", "1w", "7 d", "1d-1h", "--1d", "1.2.3d", ".d", "7days"} {
		_, err := Parse(text)
		require.ErrorContains(t, err, "such as 30s, 1h30m or 7d", text)
	}
	for _, text := range []string{"106752d", "106751d24h", "9999999h", "99999999999999999999d"} {
		_, err := Parse(text)
		require.ErrorContains(t, err, "at most 106751d", text)
	}
}

func TestFormatLeavesOutZeros(t *testing.T) {
	for _, text := range []string{"0s", "7d", "1h30m", "250ms", "1d1s", "-2d", "1m1.5s"} {
		d, err := Parse(text)
		require.NoError(t, err)
		require.Equal(t, text, Format(d))
	}
}

func FuzzParse(f *testing.F) {
	f.Add("1d12h", int64(math.MaxInt64))
	f.Add("1.5h", int64(math.MinInt64))
	f.Fuzz(func(t *testing.T, text string, n int64) {
		got, err := Parse(text)
		if want, refused := time.ParseDuration(text); refused == nil {
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
		again, err := Parse(Format(time.Duration(n)))
		require.NoError(t, err)
		require.Equal(t, time.Duration(n), again)
	})
}

func TestInRoundsUpToASecond(t *testing.T) {
	for d, want := range map[time.Duration]string{-time.Hour: "in 1s", 0: "in 1s", 6001 * time.Millisecond: "in 7s", time.Minute: "in 1m"} {
		require.Equal(t, want, In(d))
	}
}
