package chart

import (
	"html"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestValueAxisHasRoundMarksAboveTheHighestValue(t *testing.T) {
	for _, c := range []struct {
		unit        Unit
		most        float32
		top, middle string
	}{
		{Messages, 0, "2", "1"}, {Messages, 3, "4", "2"}, {Messages, 1490, "2,000", "1,000"}, {Messages, 2001, "3,000", "1,500"},
		{PerSecond, 0.2, "2", "1"}, {PerSecond, 55, "60", "30"}, {Seconds, 93, "2m", "1m"}, {Seconds, 5 * day, "6d", "3d"},
	} {
		drawn := Chart{Unit: c.unit, Length: time.Minute, At: []time.Duration{0}, Lines: []Line{{Values: []float32{c.most}}}}.HTML()
		require.Contains(t, drawn, "<span>"+c.top+"</span><span>"+c.middle+"</span><span>0</span>")
	}
}

func TestValuesAreDrawnAtTheirTimes(t *testing.T) {
	c := Chart{Title: "<b>", Length: time.Minute, End: time.Unix(100, 0), At: []time.Duration{45 * time.Second, time.Minute},
		Lines: []Line{{Name: "in", Values: []float32{10, 20}, Now: 20}}}
	require.Contains(t, c.HTML(), `d="M450.0 60.0L600.0 0.0"`)
	require.Contains(t, c.HTML(), "<b>&lt;b&gt;</b>")
	require.Contains(t, html.UnescapeString(string(c.HTML())), `[{"x":0.75,"unix":85,"values":["in 10"]},{"x":1,"unix":100,"values":["in 20"]}]`)
	c.End = time.Time{}
	require.Contains(t, c.HTML(), "after 45s")
	require.NotContains(t, Chart{Lines: []Line{{}}}.HTML(), "NaN")
}
