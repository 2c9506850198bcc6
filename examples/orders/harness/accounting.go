package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
)

// accounting collects the ledger for the audit. In a live shop it consumes the queue,
// or the console would warn all the time of a backlog without a consumer.
type accounting struct {
	conn *client.Conn // nil if it does not consume

	mu      sync.Mutex
	entries map[client.MessageID]client.BrowsedMessage // a message may be delivered twice
}

func (a *accounting) consume(ctx context.Context, url string) (err error) {
	if a.conn, err = client.Dial(ctx, url, client.WithName("accounting")); err != nil {
		return err
	}
	_, err = a.conn.Consume(ctx, orders.Ledger, func(_ context.Context, d *client.Delivery) error {
		var m client.BrowsedMessage
		m.ID, m.Message = d.ID, &client.Message{Body: bytes.Clone(d.Body)}
		a.add(m)
		return nil
	})
	return err
}

func (a *accounting) add(m client.BrowsedMessage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.entries == nil {
		a.entries = map[client.MessageID]client.BrowsedMessage{}
	}
	a.entries[m.ID] = m
}

// ledger stops consuming, and returns the consumed and the remaining entries in the order of the commits.
func (a *accounting) ledger(ctx context.Context, c *client.Conn) ([]client.BrowsedMessage, error) {
	if err := errors.Join(a.stop(), browse(ctx, c, orders.Ledger, a.add)); err != nil {
		return nil, err
	}
	return slices.SortedFunc(maps.Values(a.entries), func(x, y client.BrowsedMessage) int {
		return cmp.Or(cmp.Compare(x.ID.Index, y.ID.Index), cmp.Compare(x.ID.Position, y.ID.Position))
	}), nil
}

func (a *accounting) stop() error {
	conn := a.conn
	if conn == nil {
		return nil
	}
	a.conn = nil
	ctx, cancel := context.WithTimeout(context.Background(), orders.StopTime)
	defer cancel()
	return conn.Drain(ctx)
}
