package view

import (
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

// Top is the JSON of a frame of `ferry top`.
type Top struct {
	Time     time.Time  `json:"time"`
	Answered bool       `json:"answered"` // if not, it has only the time and a problem
	Problems []string   `json:"problems,omitempty"`
	Nodes    []TopNode  `json:"nodes"`
	Total    TopFigures `json:"total"`
	Queues   []TopQueue `json:"queues"`
}

// TopNode is a node in a Top.
type TopNode struct {
	Name    string `json:"name"`
	Healthy bool   `json:"healthy"`
	Leads   int    `json:"leads"` // number of shards
}

// TopQueue is a queue in a Top.
type TopQueue struct {
	Name  string `json:"name"`
	Title string `json:"title,omitempty"` // its name and vhost in AMQP, if that is not Name
	State string `json:"state"`
	Shown string `json:"-"` // the state in the table, which has more values
	Shard string `json:"shard,omitempty"`
	TopFigures

	Limits []client.QueueLimit `json:"limits,omitempty"`
}

// TopFigures are the figures of a queue, or of all.
type TopFigures struct {
	Ready     uint64 `json:"ready"`
	Leased    uint64 `json:"leased"`
	Waiting   uint64 `json:"waiting"`
	Bytes     uint64 `json:"bytes"`
	Consumers int    `json:"consumers_connected"`
	TopRates
}

// TopRates are the messages a second since the frame before. A rate that is unknown is nil.
type TopRates struct {
	Published *float64 `json:"published_per_second"`
	Delivered *float64 `json:"delivered_per_second"`
	Acked     *float64 `json:"acked_per_second"`
	Dead      *float64 `json:"dead_per_second"`
}

// TopQueueOf converts a queue, without rates.
func TopQueueOf(q health.Queue) TopQueue {
	title := vhost.Title(q.Name, q.AMQPName)
	if title == q.Name {
		title = ""
	}
	return TopQueue{Name: q.Name, Title: title, State: jsonState(q), Shown: StateText(q), Shard: q.Shard, Limits: q.Limits(),
		TopFigures: TopFigures{Ready: q.Ready, Leased: q.Leased, Waiting: q.Waiting(), Bytes: q.Bytes, Consumers: q.Connected()}}
}
