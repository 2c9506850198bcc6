package console

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/finding"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
)

// shardRow is a shard with the sums of its queues.
type shardRow struct {
	status.Shard
	Queues  int
	Backlog uint64
	In      float32
	Offers  []offer
}

var shardTable = table.Layout[shardRow]{Columns: map[string]table.Column[shardRow]{
	"name":       table.Text(func(s *shardRow) string { return s.Name }),
	"state":      table.Text(func(s *shardRow) string { return s.Health().Text }),
	"durability": table.Text(func(s *shardRow) string { return s.Durability.String() }),
	"leader":     table.Text(func(s *shardRow) string { return s.Leader }),
	"nodes":      table.Text(func(s *shardRow) string { return strings.Join(s.Nodes, " ") }),
	"names":      table.Text((*shardRow).Owns),
	"tolerance":  table.Number(func(s *shardRow) int { return s.Status.FailureTolerance }),
	"queues":     table.Number(func(s *shardRow) int { return s.Queues }),
	"backlog":    table.Number(func(s *shardRow) uint64 { return s.Backlog }),
	"published":  table.Number(func(s *shardRow) float32 { return s.In }),
}}

type shardsData struct {
	list[shardRow] // empty in a cluster without shards
	Findings       []finding.Finding
	Moves          []client.MoveStep
}

func (c *caller) shards(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	state, err := status.ClusterOf(r.Context(), conn)
	if err != nil {
		return view{}, err
	}
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	d, err := shardsOf(r, state, s)
	for i, row := range d.Rows {
		if len(status.Successors(row.Status)) > 0 {
			d.Rows[i].Offers = c.offers(url.Values{"shard": {row.Name}}, "transfer-leader")
		}
	}
	return view{Page: "shards", Title: "Shards", Live: true, Data: d}, err
}

func shardsOf(r *http.Request, c status.Cluster, s *sample) (shardsData, error) {
	shards := c.Shards()
	rows, byName := make([]shardRow, len(shards)), map[string]*shardRow{}
	for i, shard := range shards {
		rows[i].Shard, byName[shard.Name] = shard, &rows[i]
	}
	for _, q := range s.queues {
		if row := byName[q.Shard]; row != nil && !q.IsDeadLetters() {
			row.Queues, row.Backlog, row.In = row.Queues+1, row.Backlog+q.Backlog(), row.In+q.In
		}
	}
	l, err := arrange(r, shardTable, rows, false)
	return shardsData{l, finding.Rank(finding.OfShards(c)), c.Layout.Steps()}, err
}
