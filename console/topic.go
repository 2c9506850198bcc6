package console

import (
	"cmp"
	"net/http"
	"net/url"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

type topicData struct {
	client.TopicInfo
	Subject       string
	Subscriptions []subscriptionRow
	More          bool
	Schedules     int
	Mistake       string // in Subject
}

type subscriptionRow struct {
	client.QueueInfo
	Backlog uint64
	Path    string
	Gets    bool // a message with the subject
	Offers  []offer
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
	d := &topicData{TopicInfo: t, Subject: r.URL.Query().Get("subject"), Schedules: countSchedules(r.Context(), c, name)}
	for q, err := range conn.Subscriptions(r.Context(), name) {
		if err != nil {
			return view{}, err
		}
		if len(d.Subscriptions) == topicsMax {
			d.More = true
			break
		}
		d.Subscriptions = append(d.Subscriptions, subscriptionRow{q, backlog(&q), queuePath(q.Name), api.FilterMatches(cmp.Or(q.Filter, ">"), d.Subject),
			c.offers(url.Values{"queue": {q.Name}}, "delete")})
	}
	v := view{Page: "topic", Title: shown(name), Live: true, Offers: c.offers(url.Values{"topic": {name}}, "publish", "subscribe", "topic-delete"), Data: d}
	if err := client.CheckSubject(d.Subject); err != nil && d.Subject != "" {
		return v.withMistake(&d.Mistake, err)
	}
	return v, nil
}
