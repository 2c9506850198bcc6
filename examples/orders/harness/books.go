package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strconv"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
)

// books are the records that the audit compares: confirmed orders, calls of the
// providers, and the messages that are left in the queues.
type books struct {
	placed map[int]placement
	stock  map[string]int // at the beginning
	calls  calls
	ledger []orders.Entry // in the order of the commits
	cards  map[string][]orders.StockCard
	dead   []deadLetter
	kills  map[string]int // of the consumers' processes, by queue
	errors []string       // messages that could not be read
	live   bool           // a user may have edited and redriven dead letters

	rewards []orders.Entry     // the ledger has them in no fixed place among the steps of an order
	replay  *client.ReplayInfo // into the queue of the service loyalty; nil if that was not started
}

type deadLetter struct {
	order int
	limit int // of failures in the queue
	client.Death
}

// readBooks reads the records and removes nothing. No service may run any more.
func (s *shop) readBooks(ctx context.Context) (*books, error) {
	b := &books{
		placed: s.customers.placed, stock: s.customers.stock, calls: s.providers.recorded(), live: s.user != nil,
		cards: map[string][]orders.StockCard{}, kills: maps.Clone(s.services.kills), // services are named like their queues
	}
	b.kills[orders.Refunds] = b.kills[orders.Payment]
	ledger, err := s.accounting.ledger(ctx, s.conn)
	if err != nil {
		return nil, err
	}
	for _, m := range ledger {
		if e := read[orders.Entry](b, m); e.Step == orders.Rewarded {
			b.rewards = append(b.rewards, e)
		} else {
			b.ledger = append(b.ledger, e)
		}
	}
	if s.hasLoyalty {
		q, err := s.conn.Queue(ctx, orders.Loyalty)
		if err != nil {
			return nil, err
		}
		b.replay = cmp.Or(q.Replay, &client.ReplayInfo{})
	}
	for item := range b.stock {
		err := browse(ctx, s.conn, orders.StockOf(item), func(m client.BrowsedMessage) {
			b.cards[item] = append(b.cards[item], read[orders.StockCard](b, m))
		})
		if err != nil {
			return nil, err
		}
	}
	for _, name := range append([]string{orders.Ledger}, stages...) {
		q, err := s.conn.Queue(ctx, name)
		if err != nil {
			return nil, err
		}
		err = browse(ctx, s.conn, q.DeadLetter, func(m client.BrowsedMessage) { b.addDead(m, q.Settings.FailureLimit) })
		if err != nil {
			return nil, err
		}
	}
	return b, nil
}

func (b *books) addDead(m client.BrowsedMessage, limit int) {
	if m.Message == nil || m.Death == nil {
		b.errors = append(b.errors, fmt.Sprintf("dead letter %s: %v", m.ID, m.Err))
		return
	}
	order, err := strconv.Atoi(m.Message.CorrelationID)
	if err != nil {
		b.errors = append(b.errors, fmt.Sprintf("dead letter %s has no order ID", m.ID))
	}
	b.dead = append(b.dead, deadLetter{order, limit, *m.Death})
}

func browse(ctx context.Context, c *client.Conn, queue string, visit func(client.BrowsedMessage)) error {
	for m, err := range c.BrowseMessages(ctx, queue, client.Filter{}) {
		if err != nil {
			return err
		}
		visit(m)
	}
	return nil
}

func read[T any](b *books, m client.BrowsedMessage) (v T) {
	err := m.Err
	if err == nil {
		v, err = orders.Read[T](*m.Message)
	}
	if err != nil {
		b.errors = append(b.errors, fmt.Sprintf("message %s: %v", m.ID, err))
	}
	return v
}
