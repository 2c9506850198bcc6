package status

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// unroutableShown is as long as a node remembers the senders.
const unroutableShown = 15 * time.Minute

// Unroutable is an exchange or topic whose messages have lately reached no queue.
type Unroutable struct {
	client.DropInfo
	Senders []client.Use // empty if they are not known
	Page    string       // of the exchange or topic, relative to the console; "" if it has none

	Type    client.ExchangeType // direct if it is no exchange, or was not read
	SNS     bool                // it is a topic of SNS, and the messages have passed no filter
	Missing bool                // no exchange or topic has this name
	Checked bool                // the console knows enough to see a repair
}

// Ends says when the console stops showing the messages.
func (u Unroutable) Ends() string {
	const late = "15 minutes after the last such message."
	switch {
	case u.Missing, u.SNS:
		return "This notice ends " + late
	case u.Checked:
		return "This notice ends when a binding to a queue matches them, or " + late
	}
	return "The console cannot tell whether such messages would reach a queue now. So this notice can outlast the repair, and ends " + late
}

// IgnoresKeys reports whether the routing keys have no effect in its exchange.
func (u Unroutable) IgnoresKeys() bool {
	return u.SNS || u.Type == client.ExchangeFanout || u.Type == client.ExchangeHeaders
}

// DefaultExchange routes a message to the queue that its key names.
const DefaultExchange = "amq.default"

// ByDefault reports whether the messages were sent to DefaultExchange.
func (u Unroutable) ByDefault() bool { return vhost.Original(u.Name, nil) == DefaultExchange }

// Keys returns the latest routing keys of all its senders, sorted.
func (u Unroutable) Keys() (keys []string) {
	for _, sender := range u.Senders {
		keys = append(keys, sender.Keys...)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// UnroutableOf returns the recent unroutable messages among drops, by name. It leaves out Celery's events and
// commands, which often have no listener.
func UnroutableOf(drops []client.DropInfo, now time.Time) (all []Unroutable) {
	for _, d := range drops {
		if d.Reason != api.DropUnroutable || now.Sub(d.Last) > unroutableShown || ControlsCelery(d.Name) {
			continue
		}
		// Each shard counts for the built-in exchanges. The latest drop is listed first.
		if i := slices.IndexFunc(all, func(x Unroutable) bool { return x.Name == d.Name }); i >= 0 {
			all[i].Messages += d.Messages
		} else {
			all = append(all, Unroutable{DropInfo: d})
		}
	}
	slices.SortFunc(all, func(a, b Unroutable) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// AddSenders asks for the senders of unroutable messages, which needs the right look on all names.
func AddSenders(ctx context.Context, conn *client.Conn, all []Unroutable) {
	uses, _ := conn.Uses(ctx, client.MissingShards(new([]string))) // the counts are of use without senders
	for _, u := range uses.Unroutable {
		if i := slices.IndexFunc(all, func(x Unroutable) bool { return x.Name == u.Exchange }); i >= 0 {
			all[i].Senders = append(all[i].Senders, u)
		}
	}
}

// ControlsCelery reports whether an exchange carries the events or commands of Celery.
func ControlsCelery(exchange string) bool {
	name := vhost.Original(exchange, nil)
	return name == "celeryev" || strings.HasSuffix(name, ".pidbox")
}
