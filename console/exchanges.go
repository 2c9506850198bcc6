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
	return view{Page: "exchanges", Title: "Exchanges", Live: true, Offers: c.offers(nil, "exchange-create"), Data: d}, nil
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
		From:        bindingsOf(r.Context(), c, client.BindingFilter{Source: name}).withOffers(c),
		To:          bindingsOf(r.Context(), c, client.BindingFilter{Destination: name, ToExchange: true}).withOffers(c),
	}
	return view{Page: "exchange", Title: shown(name), Live: true, Offers: exchangeOffers(c, &e), Data: d}, nil
}

// bindingList is a table of bindings.
type bindingList struct {
	Rows    []bindingRow
	More    bool
	Failure string // why it is incomplete
}

type bindingRow struct {
	client.BindingInfo
	Offers []offer
}

// withOffers returns the list with a button in each row.
func (list bindingList) withOffers(c *caller) bindingList {
	for i := range list.Rows {
		list.Rows[i].Offers = c.offers(bindingValues(&list.Rows[i].Binding), "unbind")
	}
	return list
}

func bindingsOf(ctx context.Context, c *caller, f client.BindingFilter) (list bindingList) {
	for b, err := range c.conn.Bindings(ctx, f) {
		if err != nil {
			list.Failure = err.Error()
			break
		}
		if list.More = len(list.Rows) == bindingsMax; list.More {
			break
		}
		list.Rows = append(list.Rows, bindingRow{BindingInfo: b})
	}
	return list
}

// hasVersion3 reports whether the cluster has exchanges and schedules. Pages do not ask an older one for
// them, because the client would wait for their machine version.
func hasVersion3(ctx context.Context, c *caller) bool {
	s, err := c.sampler.await(ctx)
	return err == nil && len(s.cluster.Groups) > 0 && s.cluster.Groups[0].MachineVersion >= 3
}

// queueBindings returns the bindings to a queue.
func queueBindings(ctx context.Context, c *caller, q *client.QueueInfo) bindingList {
	if q.DeadLetter == "" || !hasVersion3(ctx, c) {
		return bindingList{}
	}
	return bindingsOf(ctx, c, client.BindingFilter{Destination: q.Name})
}
