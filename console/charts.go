package console

import (
	"cmp"
	"html/template"
	"net/http"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/console/internal/chart"
	"github.com/ferrymq/ferrymq/console/internal/history"
	"github.com/ferrymq/ferrymq/design"
)

// chartSet has the charts of a page, and the links that choose their range.
type chartSet struct {
	Ranges []navLink
	Charts []template.HTML // none before the first message
}

// chartsOf returns the charts of a queue, or of all queues together for "".
func chartsOf(r *http.Request, s *sampler, queue string) (set chartSet, err error) {
	query := r.URL.Query()
	name := cmp.Or(query.Get("range"), history.Recent.Name)
	chosen := slices.IndexFunc(history.Ranges, func(r history.Range) bool { return r.Name == name })
	if chosen < 0 {
		return set, inputf("charts have no range %q", name)
	}
	for i, r := range history.Ranges {
		query.Set("range", r.Name)
		set.Ranges = append(set.Ranges, navLink{"?" + query.Encode(), r.Title, i == chosen})
	}
	points, last := s.history(queue, history.Ranges[chosen])
	if len(points) == 0 {
		return set, nil
	}
	c := chart.Chart{Length: history.Ranges[chosen].Length, End: last.Time()}
	for _, p := range points {
		c.At = append(c.At, c.Length-c.End.Sub(p.Time()))
	}
	line := func(name, class string, of func(history.Point) float32) chart.Line {
		return chart.Line{Name: name, Class: class, Values: valuesOf(points, of), Now: of(last)}
	}
	add := func(title string, unit chart.Unit, lines ...chart.Line) {
		c.Title, c.Unit, c.Lines = title, unit, lines
		set.Charts = append(set.Charts, c.HTML())
	}
	add("Messages / s", chart.PerSecond,
		line("published", "in", func(p history.Point) float32 { return p.In }),
		line("acked", "out", func(p history.Point) float32 { return p.Out }),
		line("failed", "failures", func(p history.Point) float32 { return p.Failed }))
	add("Backlog", chart.Messages, line("", "backlog", backlogAt))
	add("Oldest ready message", chart.Seconds, line("", "age", func(p history.Point) float32 { return p.Age }))
	return set, nil
}

func backlogAt(p history.Point) float32 { return p.Backlog }

func valuesOf(points []history.Point, of func(history.Point) float32) []float32 {
	values := make([]float32, len(points))
	for i, p := range points {
		values[i] = of(p)
	}
	return values
}

// sparkOf returns the recent backlog of a queue as a small line.
func sparkOf(s *sampler, queue string) template.HTML {
	points, _ := s.history(queue, history.Recent)
	return chart.Spark(valuesOf(points, backlogAt))
}

// forecastChart returns the backlog that the designer expects.
func forecastChart(f *design.Forecast) template.HTML {
	c := chart.Chart{Title: "Backlog after the beginning of an outage", Length: time.Second, Lines: []chart.Line{{Class: "backlog"}}}
	for _, p := range f.Backlog.Points {
		c.At, c.Length = append(c.At, p.At), max(c.Length, p.At)
		c.Lines[0].Values = append(c.Lines[0].Values, float32(p.Messages))
	}
	return c.HTML()
}
