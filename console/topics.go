package console

import (
	"net/http"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/table"
)

type topicsData struct {
	list[client.TopicInfo]
	Lacks     []string // shards that did not answer
	SNSTopics uint64
}

var topicTable = table.Layout[client.TopicInfo]{Default: "name", Columns: map[string]table.Column[client.TopicInfo]{
	"name":          table.Text(func(t *client.TopicInfo) string { return t.Name }),
	"subscriptions": table.Number(func(t *client.TopicInfo) int { return t.Subscriptions }),
	"published":     table.Number(func(t *client.TopicInfo) uint64 { return t.Published }),
}}

func (c *caller) topics(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	var d topicsData
	if s := c.sampler.last(); s != nil {
		d.SNSTopics = s.traffic.snsTopics
	}
	rows, more, err := collect(conn.Topics(r.Context(), "", client.MissingShards(&d.Lacks)), func(t client.TopicInfo) client.TopicInfo { return t })
	if err == nil {
		d.list, err = arrange(r, topicTable, rows, more)
	}
	return view{Page: "topics", Title: "Topics", Live: true, Offers: c.offers(nil, "topic-create"), Data: d}, err
}
