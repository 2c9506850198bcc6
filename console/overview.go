package console

import (
	"cmp"
	"net/http"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/console/internal/finding"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/transport/access"
)

const overviewQueues = 8 // in each list

type overviewData struct {
	totals
	Answering, Nodes int
	Charts           chartSet
	Findings         []finding.Finding
	SeesAll          bool // the user may look at every queue
	Queues           list[queueRow]
	Retrying         []status.Queue // those with the most messages that wait for a retry
	MoreRetrying     int
}

func (c *caller) overview(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	members := s.cluster.Members()
	d := overviewData{totals: s.totals, SeesAll: s.seesAll, Answering: status.Answering(members), Nodes: len(members)}
	d.Findings = finding.Rank(append(c.sampler.outages.Findings(members, time.Now()), s.findings...))
	if d.Charts, err = chartsOf(r, c.sampler, ""); err != nil {
		return view{}, err
	}
	retrying := c.retrying(s)
	d.Retrying, d.MoreRetrying = retrying[:min(overviewQueues, len(retrying))], max(0, len(retrying)-overviewQueues)
	rows, _ := queueRows(s, "")
	if d.Queues, err = arrangeByVhost(c, r, queueTable("busiest"), rows, false, (*queueRow).native); err != nil {
		return view{}, err
	}
	d.Queues.Rows = d.Queues.Rows[:min(overviewQueues, len(d.Queues.Rows))]
	complete(c, d.Queues.Rows)
	return view{Page: "overview", Title: "Overview", Live: true, Data: d}, nil
}

// retrying returns the queues in which the user can list messages that wait for a retry, the most first.
func (c *caller) retrying(s *sample) (all []status.Queue) {
	for _, q := range s.queues {
		if q.Retrying > 0 && c.may(access.Look, q.Name) {
			all = append(all, q)
		}
	}
	slices.SortStableFunc(all, func(a, b status.Queue) int { return cmp.Compare(b.Retrying, a.Retrying) })
	return all
}
