package console

import (
	"cmp"
	"net/http"
	"net/url"
	"strconv"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/transport/api"
)

type topicData struct {
	client.TopicInfo
	Subject       string
	Subscriptions list[subscriptionRow]
	Schedules     int
	Kept          *keptSection
	Mistake       string // in Subject
}

type subscriptionRow struct {
	status.Queue
	Gets   bool // a message with the subject
	Offers []offer
}

var subscriptionTable = table.Layout[subscriptionRow]{Default: "name", Columns: map[string]table.Column[subscriptionRow]{
	"name":    table.Text(func(s *subscriptionRow) string { return s.Name }),
	"filter":  table.Text(func(s *subscriptionRow) string { return s.Filter }),
	"gets":    table.Text(func(s *subscriptionRow) string { return strconv.FormatBool(s.Gets) }), // "no" before "yes"
	"ready":   table.Number(func(s *subscriptionRow) uint64 { return s.Ready }),
	"leased":  table.Number(func(s *subscriptionRow) uint64 { return s.Leased }),
	"waiting": table.Number(func(s *subscriptionRow) uint64 { return s.Waiting() }),
	"missed":  table.Number(func(s *subscriptionRow) uint64 { return s.Missed }),
}}

func (c *caller) topic(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	name := words.FromPath(r.PathValue("topic"))
	t, err := conn.Topic(r.Context(), name)
	if err != nil {
		return view{}, err
	}
	d := &topicData{TopicInfo: t, Subject: r.URL.Query().Get("subject"), Schedules: countSchedules(r.Context(), c, name)}
	rows, more, err := collect(conn.Subscriptions(r.Context(), name), func(q client.QueueInfo) subscriptionRow {
		return subscriptionRow{Queue: status.Queue{QueueInfo: &q}, Gets: api.FilterMatches(cmp.Or(q.Filter, ">"), d.Subject)}
	})
	if err == nil {
		d.Subscriptions, err = arrange(r, subscriptionTable, rows, more)
	}
	if err != nil {
		return view{}, err
	}
	for i, s := range d.Subscriptions.Rows {
		d.Subscriptions.Rows[i].Offers = c.offers(url.Values{"queue": {s.Name}}, "delete")
	}
	if t.Durability == client.DurabilityDisk {
		d.Kept = c.keptSectionOf(r.Context(), name, false)
	}
	v := view{Page: "topic", Title: shown(name), Live: true, Offers: c.offers(url.Values{"topic": {name}}, "publish", "subscribe", "topic-delete"), Data: d}
	if err := client.CheckSubject(d.Subject); err != nil && d.Subject != "" {
		return v.withMistake(&d.Mistake, err)
	}
	return v, nil
}
