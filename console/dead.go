package console

import (
	"net/http"
	"time"

	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
)

// deadData lists the dead-letter queues that have messages.
type deadData struct {
	list[status.Queue]
	SeesAll bool
}

var deadTable = table.Layout[status.Queue]{Default: "letters", Columns: map[string]table.Column[status.Queue]{
	"name":    table.Text(func(q *status.Queue) string { return q.Name }),
	"letters": table.Number((*status.Queue).Backlog),
	"bytes":   table.Number(func(q *status.Queue) uint64 { return q.Bytes }),
	"age":     table.Number(func(q *status.Queue) time.Duration { return q.Age }),
}}

func (c *caller) dead(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	var rows []status.Queue
	for _, q := range s.queues {
		if q.IsDeadLetters() && q.Backlog() > 0 {
			rows = append(rows, q)
		}
	}
	l, err := arrange(r, deadTable, rows, false)
	return view{Page: "dead", Title: "Dead letters", Live: true, Data: deadData{l, s.seesAll}}, err
}
