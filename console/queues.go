package console

import (
	"html/template"
	"net/http"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

type queueRow struct {
	status.Queue
	Spark template.HTML
}

func (q *queueRow) native() string { return q.Name }

func queueTable(order string) table.Layout[queueRow] {
	return table.Layout[queueRow]{Default: order, Columns: map[string]table.Column[queueRow]{
		"name":      table.Text(func(q *queueRow) string { return q.Label() }),
		"state":     table.Text(func(q *queueRow) string { return string(q.State()) }),
		"ready":     table.Number(func(q *queueRow) uint64 { return q.Ready }),
		"leased":    table.Number(func(q *queueRow) uint64 { return q.Leased }),
		"waiting":   table.Number(func(q *queueRow) uint64 { return q.Waiting() }),
		"backlog":   table.Number(func(q *queueRow) uint64 { return q.Backlog() }),
		"published": table.Number(func(q *queueRow) float32 { return q.In }),
		"acked":     table.Number(func(q *queueRow) float32 { return q.Out }),
		"age":       table.Number(func(q *queueRow) time.Duration { return q.Age }),
		"consumers": table.Number(func(q *queueRow) int { return q.Connected() }),
		"growth":    table.Number(func(q *queueRow) float32 { return q.In - q.Out }),
		"busiest":   table.Number(func(q *queueRow) float64 { return float64(q.In+q.Out) + float64(q.Backlog()) }),
	}}
}

// queueRows returns the queues with a text in their name, without the built-in dead-letter queues. Without a text,
// it also leaves out the empty ones that AMQP programs have declared, and returns their number.
func queueRows(s *sample, text string) (rows []queueRow, leftOut int) {
	text = strings.ToLower(text)
	for _, q := range s.queues {
		switch {
		case q.IsDeadLetters():
		case text == "" && s.awaitsLetters(q):
			leftOut++
		case strings.Contains(strings.ToLower(q.Name+"\n"+q.Label()), text):
			rows = append(rows, queueRow{Queue: q})
		}
	}
	return rows, leftOut
}

// awaitsLetters reports whether q is an empty and unused AMQP queue with a name such as payment.dlq, and the queue
// payment passes its dead letters on.
func (s *sample) awaitsLetters(q status.Queue) bool {
	name, suffixed := strings.CutSuffix(q.AMQPName, api.DeadLetterSuffix)
	if !suffixed || q.State() != health.Empty || q.Consumers > 0 {
		return false
	}
	source := s.queue(vhost.Of(q.Name).Map(name))
	return source != nil && !source.KeepsLetters()
}

// complete adds the costly values, only for the rows that are shown.
func complete(c *caller, rows []queueRow) {
	for i := range rows {
		rows[i].Spark = sparkOf(c.sampler, rows[i].Name)
	}
}

type queuesData struct {
	list[queueRow]
	Filter  string
	LeftOut int      // empty dead-letter queues, in all vhosts
	Lacks   []string // shards that did not answer
}

func (c *caller) queues(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	d := queuesData{Filter: r.URL.Query().Get("filter"), Lacks: s.missing}
	var rows []queueRow
	rows, d.LeftOut = queueRows(s, d.Filter)
	d.list, err = arrangeByVhost(c, r, queueTable("backlog"), rows, false, (*queueRow).native)
	complete(c, d.Rows)
	return view{Page: "queues", Title: "Queues", Live: true, Offers: c.offers(nil, "create"), Data: d}, err
}
