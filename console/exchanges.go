package console

import (
	"context"
	"net/http"

	"github.com/ferrymq/ferrymq/client"
)

// The pages of exchanges, and the bindings on the page of a queue.

const (
	exchangesMax = 1000 // of a list
	bindingsMax  = 1000 // of a table

	// versionExchanges is the first machine version with exchanges.
	versionExchanges = 3
)

type exchangeRow struct {
	client.ExchangeInfo
	Original string // see originalName
}

type exchangesData struct {
	Prefix string
	Rows   []exchangeRow
	Lacks  []string // shards that did not answer
	More   bool
}

func exchangesPage(c *caller, r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	d := exchangesData{Prefix: r.URL.Query().Get("prefix")}
	for e, err := range conn.Exchanges(r.Context(), d.Prefix, client.MissingShards(&d.Lacks)) {
		if err != nil {
			return view{}, err
		}
		if d.More = len(d.Rows) == exchangesMax; d.More {
			break
		}
		d.Rows = append(d.Rows, exchangeRow{e, originalName(e.Name, e.Labels)})
	}
	return view{Page: "exchanges", Title: "Exchanges", Live: true, Data: d}, nil
}

type exchangeData struct {
	exchangeRow
	From, To bindingList
}

func exchangePage(c *caller, r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	name := r.PathValue("exchange")
	e, err := conn.Exchange(r.Context(), name)
	if err != nil {
		return view{}, err
	}
	d := exchangeData{
		exchangeRow: exchangeRow{e, originalName(name, e.Labels)},
		From:        bindingsOf(r.Context(), conn, client.BindingFilter{Source: name}),
		To:          bindingsOf(r.Context(), conn, client.BindingFilter{Destination: name, ToExchange: true}),
	}
	return view{Page: "exchange", Title: shown(name), Live: true, Data: d}, nil
}

// bindingList is a table of bindings.
type bindingList struct {
	Rows    []client.BindingInfo
	More    bool
	Failure string // why it is incomplete
}

func bindingsOf(ctx context.Context, conn *client.Conn, f client.BindingFilter) (list bindingList) {
	for b, err := range conn.Bindings(ctx, f) {
		if err != nil {
			list.Failure = err.Error()
			break
		}
		if list.More = len(list.Rows) == bindingsMax; list.More {
			break
		}
		list.Rows = append(list.Rows, b)
	}
	return list
}

// queueBindings returns the bindings to a queue. It does not ask a cluster without exchanges, because the
// client would wait for their machine version.
func queueBindings(ctx context.Context, c *caller, q *client.QueueInfo) bindingList {
	s, err := c.sampler.await(ctx)
	if err != nil || q.DeadLetter == "" || len(s.cluster.Groups) == 0 || s.cluster.Groups[0].MachineVersion < versionExchanges {
		return bindingList{}
	}
	return bindingsOf(ctx, c.conn, client.BindingFilter{Destination: q.Name})
}
