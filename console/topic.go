package console

import (
	"cmp"
	"net/http"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

type topicData struct {
	client.TopicInfo
	Subject       string
	Subscriptions []subscriptionRow
	More          bool
}

type subscriptionRow struct {
	client.QueueInfo
	Backlog uint64
	Path    string
	Gets    bool // a message with the subject
}

func (c *caller) topic(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	name := r.PathValue("topic")
	t, err := conn.Topic(r.Context(), name)
	if err != nil {
		return view{}, err
	}
	d := topicData{TopicInfo: t, Subject: r.URL.Query().Get("subject")}
	if d.Subject != "" {
		if err := client.CheckSubject(d.Subject); err != nil {
			return view{}, inputf("%v", err)
		}
	}
	for q, err := range conn.Subscriptions(r.Context(), name) {
		if err != nil {
			return view{}, err
		}
		if len(d.Subscriptions) == topicsMax {
			d.More = true
			break
		}
		d.Subscriptions = append(d.Subscriptions, subscriptionRow{q, backlog(&q), queuePath(q.Name), api.FilterMatches(cmp.Or(q.Filter, ">"), d.Subject)})
	}
	return view{Page: "topic", Title: shown(name), Live: true, Data: d}, nil
}
