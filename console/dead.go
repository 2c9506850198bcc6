package console

import (
	"net/http"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

// deadData lists the queues that have dead letters, and the latest drops.
type deadData struct {
	list[status.Queue]
	Total   uint64
	SeesAll bool
	Drops   list[client.DropInfo]
}

var deadTable = table.Layout[status.Queue]{Default: "letters", Columns: map[string]table.Column[status.Queue]{
	"name":    table.Text((*status.Queue).Label),
	"letters": table.Number((*status.Queue).Letters),
	"bytes":   table.Number(func(q *status.Queue) uint64 { return q.Bytes }),
	"age":     table.Number(func(q *status.Queue) time.Duration { return q.Age }),
}}

var dropsTable = table.Layout[client.DropInfo]{Prefix: "drops-", Default: "last", Columns: map[string]table.Column[client.DropInfo]{
	"name":     table.Text(func(d *client.DropInfo) string { return vhost.Original(d.Name, nil) }),
	"reason":   table.Text(func(d *client.DropInfo) string { return d.Reason.String() }),
	"messages": table.Number(func(d *client.DropInfo) uint64 { return d.Messages }),
	"last":     table.Number(func(d *client.DropInfo) int64 { return d.Last.UnixMilli() }),
}}

func (c *caller) dead(r *http.Request) (view, error) {
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	var rows []status.Queue
	for _, q := range s.queues {
		if q.Letters() > 0 {
			rows = append(rows, q)
		}
	}
	l, err := arrangeByVhost(c, r, deadTable, rows, false, func(q *status.Queue) string { return q.Name })
	if err != nil {
		return view{}, err
	}
	drops, err := arrangeByVhost(c, r, dropsTable, s.drops, false, func(d *client.DropInfo) string { return d.Name })
	return view{Page: "dead", Title: "Dead letters", Live: true, Data: deadData{l, s.totals.Dead, s.seesAll, drops}}, err
}
