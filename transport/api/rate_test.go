package api

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRatesAreComparedAcrossUnits(t *testing.T) {
	var last Rate
	for i, text := range []string{"0", "4294967295", "4294967295/h", "61/m", "1/s", "1000/h", "12/m", "1/h"} {
		r, err := ParseRate(text)
		require.NoError(t, err)
		require.Equal(t, []bool{i > 0, false}, []bool{r.Below(last), last.Below(r)}, text)
		last = r
	}
	for _, text := range []string{"", "/m", "0/m", "-1/h", "1.5/m", "12/d", "12/m/s", "4294967296/h"} {
		_, err := ParseRate(text)
		require.ErrorContains(t, err, "12/m or 1000/h", text)
	}
}

func FuzzParseRate(f *testing.F) {
	for _, text := range []string{"0", "7", "12/m", "61/m", "4294967295/h"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		r, _ := ParseRate(text)
		again, err := ParseRate(r.String())
		require.NoError(t, err)
		require.Equal(t, r, again)
		require.Equal(t, r.Count == 0, r.RoundedUp() == 0)
		require.False(t, Rate{r.RoundedUp(), 1}.Below(r))
	})
}
