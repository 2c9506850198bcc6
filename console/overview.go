package console

import (
	"cmp"
	"fmt"
	"html/template"
	"net/http"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/design"
)

func pointIn(p point) float32      { return p.in }
func pointOut(p point) float32     { return p.out }
func pointBacklog(p point) float32 { return p.backlog }
func pointAge(p point) float32     { return p.age }

func charts(recent, hour []point) (all []template.HTML) {
	ofCount := func(v float32) string { return count(int(v)) }
	ofAge := func(v float32) string { return design.About(time.Duration(v * float32(time.Second))) }
	if len(hour)*perMinute <= len(recent)+perMinute {
		hour = nil // it shows nothing that recent does not show
	}
	for _, points := range [][]point{recent, hour} {
		if len(points) < 2 {
			continue
		}
		span := agoText(timeOf(points))
		all = append(all,
			chart("Messages a second", span, present, points, rateText, line{"published", "in", pointIn}, line{"acked", "out", pointOut}),
			chart("Waiting messages", span, present, points, ofCount, line{"", "backlog", pointBacklog}),
			chart("Oldest ready message", span, present, points, ofAge, line{"", "age", pointAge}))
	}
	return all
}

type overviewData struct {
	Findings []finding
	SeesAll  bool // the user may look at every queue
	Charts   []template.HTML
	Backlog  uint64
	In, Out  float32
	Queues   int
	Dead     uint64
	Nodes    string
	Busiest  []queueRow
}

func (c *caller) overview(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	findings := append(c.sampler.outages.findings(s.cluster.members(), time.Now()), s.findings...)
	slices.SortStableFunc(findings, func(a, b finding) int { return cmp.Compare(a.Level, b.Level) })
	d := overviewData{Findings: findings, SeesAll: s.seesAll, In: s.total.in, Out: s.total.out, Backlog: s.backlog, Dead: s.dead}
	members := s.cluster.members()
	d.Nodes = fmt.Sprintf("%d of %d", answering(members), len(members))
	d.Charts = charts(c.sampler.history(""))
	queues := s.sortedBy("busiest", func(q *client.QueueInfo, p point) float64 { return float64(p.in+p.out) + float64(backlog(q)) })
	d.Queues, d.Busiest = len(queues), c.rows(r.Context(), s, queues[:min(8, len(queues))])
	return view{Page: "overview", Title: "Overview", Live: true, Data: d}, nil
}
