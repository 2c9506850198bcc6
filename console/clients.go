package console

import (
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/table"
)

const (
	// A consumer that keeps a message for longer, and settles none, is marked.
	stuckAfter = 10 * time.Second
	// So is one with this many failures since it connected, if they outnumber its acks.
	failsAfter = 10
)

// clientRow is a consumer or a connection.
type clientRow struct {
	Key        string // unique on the page
	Connection string // its ID, "" while a consumer is not connected
	Name       string
	User       string // of a connection, like Person and Door
	Person     string
	Door       string
	IsAMQP10   bool // its Channels are links
	Addr       string
	Node       string
	State      string
	Class      string
	Probes     string // why a consumer gets only probes, and when the next one
	Consumers  int
	Channels   int
	Leased     int
	Oldest     time.Duration // of its leases; 0 if it has none
	Speed      float32       // messages a second that it settles
	Published  float32       // messages a second
	Failed     int
	Offers     []offer
}

// clientList is the part of a page that lists consumers or connections. If they cannot be read,
// the rest of the page is still shown.
type clientList struct {
	list[clientRow]
	Missing []string // why the list is incomplete
}

var clientTable = table.Layout[clientRow]{Default: "held-for", Columns: map[string]table.Column[clientRow]{
	"name":       table.Text(func(r *clientRow) string { return r.Name }),
	"user":       table.Text(func(r *clientRow) string { return r.User }),
	"door":       table.Text(func(r *clientRow) string { return r.Door }),
	"state":      table.Text(func(r *clientRow) string { return r.State }),
	"address":    table.Text(func(r *clientRow) string { return r.Addr }),
	"node":       table.Text(func(r *clientRow) string { return r.Node }),
	"connection": table.Text(func(r *clientRow) string { return r.Connection }),
	"held-for":   table.Number(func(r *clientRow) time.Duration { return r.Oldest }),
	"leased":     table.Number(func(r *clientRow) int { return r.Leased }),
	"settled":    table.Number(func(r *clientRow) float32 { return r.Speed }),
	"failed":     table.Number(func(r *clientRow) int { return r.Failed }),
	"published":  table.Number(func(r *clientRow) float32 { return r.Published }),
	"consumers":  table.Number(func(r *clientRow) int { return r.Consumers }),
}}

func consumersOf(r *http.Request, conn *client.Conn, queue string) clientList {
	var missing []client.MissingNode
	return listClients(r, conn.Consumers(r.Context(), queue, client.MissingNodes(&missing)), &missing, func(i client.ConsumerInfo) clientRow {
		r := clientRow{
			Key: fmt.Sprint(i.ID), Connection: i.Connection, Name: i.Name, Addr: i.Addr, Node: i.Node,
			Leased: i.Held, Oldest: leasedFor(i.HeldSince), Speed: float32(i.Speed), Failed: i.Failed,
		}
		switch {
		case i.Taker != (client.Taker{}):
			r.State, r.Class = "taken", "good"
		case i.Closing:
			r.State, r.Class = "stopping", "notice"
		case i.Node == "":
			r.State, r.Class = "not connected", "blocked"
		case i.Breaker.State > client.BreakerClosed:
			r.State, r.Class, r.Probes = "gets only probes", "blocked", status.Probes(i.Breaker, time.Now())
		default:
			r.State, r.Class = workState(&r, i.Workload)
		}
		return r
	})
}

func connectionsOf(r *http.Request, conn *client.Conn) clientList {
	var missing []client.MissingNode
	return listClients(r, conn.Connections(r.Context(), client.MissingNodes(&missing)), &missing, func(i client.ConnectionInfo) clientRow {
		r := clientRow{
			Key: i.ID, Connection: i.ID, Name: i.Name, User: i.User, Person: i.Person, Door: i.Door, Addr: i.Addr, Node: i.Node, Consumers: i.Consumers,
			Leased: i.Held, Oldest: leasedFor(i.HeldSince), Speed: float32(i.Speed), Failed: i.Failed,
		}
		r.Published, r.Channels, r.IsAMQP10 = float32(i.PublishSpeed), i.Channels, i.Container != ""
		r.State, r.Class = workState(&r, i.Workload)
		return r
	})
}

// offerClose gives each row with a connection the button that closes it.
func (c *caller) offerClose(rows []clientRow) {
	for i, row := range rows {
		if row.Connection != "" {
			rows[i].Offers = c.offers(url.Values{"connection": {row.Connection}}, "connection-close")
		}
	}
}

func workState(r *clientRow, w client.Workload) (text, class string) {
	switch {
	case r.Speed == 0 && r.Oldest >= stuckAfter:
		return "settles nothing", "blocked"
	case r.Leased == 0 && r.Speed+r.Published == 0:
		return "idle", ""
	case w.Speed > 0 && w.Failed >= failsAfter && 2*w.Failed > w.Settled:
		return "most attempts failed", "blocked"
	}
	return "works", "good"
}

// leasedFor returns how long a client has leased a message, and 0 if it has none.
func leasedFor(since time.Time) time.Duration {
	if since.IsZero() {
		return 0
	}
	return max(time.Millisecond, time.Since(since)) // the clocks of nodes differ
}

// listClients returns a page of clients, by default those that have leased a message longest.
func listClients[T any](r *http.Request, all iter.Seq2[T, error], missing *[]client.MissingNode, row func(T) clientRow) (l clientList) {
	rows, more, err := collect(all, row)
	if err != nil {
		l.Missing = append(l.Missing, shown(err.Error()))
	}
	for _, m := range *missing {
		l.Missing = append(l.Missing, shown(m.Text))
	}
	if l.list, err = arrange(r, clientTable, rows, more); err != nil {
		l.Missing = append(l.Missing, shown(err.Error()))
	}
	return l
}
