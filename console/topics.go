package console

import (
	"net/http"

	"github.com/ferrymq/ferrymq/client"
)

type topicsData struct {
	Topics []client.TopicInfo
	Lacks  []string // shards that did not answer
	More   bool
}

const topicsMax = 1000

func (c *caller) topics(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	var d topicsData
	for t, err := range conn.Topics(r.Context(), "", client.MissingShards(&d.Lacks)) {
		if err != nil {
			return view{}, err
		}
		if len(d.Topics) == topicsMax {
			d.More = true
			break
		}
		d.Topics = append(d.Topics, t)
	}
	return view{Page: "topics", Title: "Topics", Live: true, Offers: c.offers(nil, "topic-create"), Data: d}, nil
}
