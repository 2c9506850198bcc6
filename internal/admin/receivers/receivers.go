// Package receivers reads which queues are behind a topic or an exchange, because a receipt does not name
// them. The command line, the console and the HTTP API use it to warn of a publish that had no effect.
// It never guesses: if the user may not see all queues, or they are too many, there is no warning.
package receivers

import (
	"context"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Max is the number of subscriptions or bindings that are read for a warning.
const Max = 100

// Subscriptions returns the subscriptions of a topic, and whether these are all.
func Subscriptions(ctx context.Context, conn *client.Conn, t client.TopicInfo) (all []client.QueueInfo, known bool) {
	if t.Subscriptions > Max {
		return nil, false
	}
	for q, err := range conn.Subscriptions(ctx, t.Name) {
		if err != nil || len(all) == Max {
			return nil, false
		}
		all = append(all, q)
	}
	return all, len(all) == t.Subscriptions
}

// Match reports whether the filter of a subscription matches a subject.
func Match(subscriptions []client.QueueInfo, subject string) bool {
	return slices.ContainsFunc(subscriptions, func(q client.QueueInfo) bool { return api.FilterMatches(q.Filter, subject) })
}

// Deduplicates reports whether a queue looks at deduplication IDs.
func Deduplicates(q client.QueueInfo) bool { return q.Rules.Unique || q.Settings.Dedup != 0 }

// TopicIgnoresID reports whether neither a topic nor its subscriptions for a subject deduplicate.
func TopicIgnoresID(ctx context.Context, conn *client.Conn, topic, subject string) bool {
	t, err := conn.Topic(ctx, topic)
	if err != nil || t.Settings.Dedup != 0 {
		return false
	}
	all, known := Subscriptions(ctx, conn, t)
	return known && !slices.ContainsFunc(all, func(q client.QueueInfo) bool {
		return Deduplicates(q) && api.FilterMatches(q.Filter, subject)
	})
}

// ExchangeIgnoresID reports whether no queue of an exchange deduplicates. It needs a query for each
// binding, and is false if there are more than maxBindings, or if a further exchange follows.
func ExchangeIgnoresID(ctx context.Context, conn *client.Conn, exchange string, maxBindings int) bool {
	e, err := conn.Exchange(ctx, exchange)
	if err != nil || e.Alternate != "" || e.Bindings > maxBindings {
		return false
	}
	seen := 0
	for b, err := range conn.Bindings(ctx, client.BindingFilter{Source: exchange}) {
		if seen++; err != nil || b.ToExchange || seen > e.Bindings {
			return false
		}
		if q, err := conn.Queue(ctx, b.Destination); err != nil || Deduplicates(q) {
			return false
		}
	}
	return seen > 0 && seen == e.Bindings
}
