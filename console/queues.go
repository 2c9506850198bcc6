package console

import (
	"cmp"
	"context"
	"html/template"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

type queueRow struct {
	Name      string
	Original  string // see originalName
	Path      string
	Shard     string // "" in a cluster without shards
	Memory    bool
	Backlog   uint64
	Ready     uint64
	Consumers int
	Polled    bool
	In, Out   float32
	Age       time.Duration
	State     string
	Class     string
	Spark     template.HTML
}

func (c *caller) rows(ctx context.Context, s *sample, queues []*client.QueueInfo) (rows []queueRow) {
	for _, q := range queues {
		p := s.rates[q.Name]
		r := queueRow{Name: q.Name, Path: queuePath(q.Name), Backlog: backlog(q), Ready: q.Ready, Consumers: q.Consumers - q.ConsumersDetached, In: p.in, Out: p.out}
		r.Shard, r.Memory, r.Polled = q.Shard, q.Durability == client.DurabilityMemory, q.Polled
		if !q.OldestReady.IsZero() {
			r.Age = max(0, s.at.Sub(q.OldestReady))
		}
		r.Original = c.console.originals.of(ctx, c, q)
		r.State, r.Class = stateOf(q, r.Consumers)
		recent, _ := c.sampler.history(q.Name)
		r.Spark = spark(recent, pointBacklog)
		rows = append(rows, r)
	}
	return rows
}

// stateOf returns the state of a queue in a word or two.
func stateOf(q *client.QueueInfo, consumers int) (text, class string) {
	switch {
	case q.Paused:
		return "paused", "blocked"
	case q.Breaker.State == client.BreakerOpen:
		return "breaker open", "blocked"
	case q.Breaker.State == client.BreakerHalfOpen:
		return "breaker tests", "notice"
	case q.GroupsParked > 0:
		return "groups stopped", "blocked"
	case q.Ready > 0 && consumers <= 0 && !q.Polled:
		return "no consumer", "blocked"
	case backlog(q) == 0:
		return "empty", ""
	}
	return "works", "good"
}

const rowsPerPage = 100

type queuesData struct {
	Filter string
	Sort   string
	Sorts  []string
	Rows   []queueRow
	All    int
	Lacks  []string // shards that did not answer
	pager
}

// pager links to the pages before and after.
type pager struct{ Before, After string }

// rank returns the value by which a queue with these rates is sorted. The highest comes first.
type rank func(q *client.QueueInfo, rates point) float64

var sorts = map[string]rank{
	"name":      func(*client.QueueInfo, point) float64 { return 0 },
	"backlog":   func(q *client.QueueInfo, _ point) float64 { return float64(backlog(q)) },
	"published": func(_ *client.QueueInfo, p point) float64 { return float64(p.in) },
	"growth":    func(_ *client.QueueInfo, p point) float64 { return float64(p.in - p.out) },
	"age": func(q *client.QueueInfo, _ point) float64 {
		if q.OldestReady.IsZero() {
			return math.Inf(-1)
		}
		return -float64(q.OldestReady.UnixMilli())
	},
}

// sortedBy returns the queues, without dead-letter queues, by rank and then by name. Each order
// is calculated once for all browsers, so the caller must not change the result.
func (s *sample) sortedBy(order string, of rank) []*client.QueueInfo {
	if known, ok := s.sorted.Load(order); ok {
		return known.([]*client.QueueInfo)
	}
	var indexes []int
	ranks := make([]float64, len(s.queues))
	for i := range s.queues {
		if q := &s.queues[i]; q.DeadLetter != "" {
			indexes, ranks[i] = append(indexes, i), of(q, s.rates[q.Name])
		}
	}
	slices.SortFunc(indexes, func(a, b int) int { return cmp.Or(cmp.Compare(ranks[b], ranks[a]), a-b) })
	queues := make([]*client.QueueInfo, len(indexes))
	for i, at := range indexes {
		queues[i] = &s.queues[at]
	}
	s.sorted.Store(order, queues)
	return queues
}

func (c *caller) queues(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	values := r.URL.Query()
	d := queuesData{Filter: values.Get("filter"), Sort: cmp.Or(values.Get("sort"), "backlog"), Sorts: []string{"backlog", "published", "growth", "age", "name"}}
	order := sorts[d.Sort]
	if order == nil {
		return view{}, inputf("queues cannot be sorted by %q", d.Sort)
	}
	rows := s.sortedBy(d.Sort, order)
	if filter := strings.ToLower(d.Filter); filter != "" {
		rows = slices.DeleteFunc(slices.Clone(rows), func(q *client.QueueInfo) bool { return !strings.Contains(strings.ToLower(q.Name), filter) })
	}
	d.All, d.Lacks = len(rows), s.missing
	from, _ := strconv.Atoi(values.Get("from"))
	from = min(max(from, 0), len(rows))
	d.Rows = c.rows(r.Context(), s, rows[from:min(from+rowsPerPage, len(rows))])
	at := func(from int) string {
		values.Set("from", strconv.Itoa(from))
		return Path + "queues?" + values.Encode()
	}
	if from > 0 {
		d.Before = at(max(0, from-rowsPerPage))
	}
	if from+rowsPerPage < len(rows) {
		d.After = at(from + rowsPerPage)
	}
	return view{Page: "queues", Title: "Queues", Live: true, Offers: c.offers(nil, "create"), Data: d}, nil
}
