package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
)

const (
	customerCount = 40
	// peakPercent of the orders come at the same time, in the middle.
	peakPercent = 40
	// One in oddEvery orders is invalid JSON, one has no quantity, one an unknown
	// item and one a stolen card.
	oddEvery = 60
	// scarce is the item that is sold out in the end.
	scarce = "clock"
)

// customers place orders, each customer one after the other.
type customers struct {
	conn  *client.Conn
	plan  [][]placement  // by customer
	stock map[string]int // at the beginning

	mu     sync.Mutex
	placed map[int]placement // confirmed orders, by ID
}

// placement is an order and the message that is sent for it.
type placement struct {
	after    time.Duration // since the beginning
	order    orders.Order
	body     []byte
	repaired bool // it was poison, and a user has edited it
}

// poison makes the body invalid JSON.
func (p *placement) poison() { p.body = p.body[:len(p.body)/2] }

var items = []string{"chair", "table", "lamp", "rug", scarce}

// unplannedCustomers returns customers without orders, and with enough stock for count orders.
func unplannedCustomers(conn *client.Conn, count int) *customers {
	c := &customers{conn: conn, plan: make([][]placement, customerCount), stock: map[string]int{}, placed: map[int]placement{}}
	for _, item := range items {
		c.stock[item] = 3 * count
	}
	return c
}

// randomOrder returns a valid order.
func randomOrder(rng *rand.Rand, id, customer int) orders.Order {
	return orders.Order{
		ID: id, Customer: fmt.Sprintf("customer-%02d", customer), Item: items[rng.IntN(len(items))],
		Quantity: 1 + rng.IntN(3), Card: fmt.Sprintf("card-%02d", customer), Express: customer%8 == 0,
	}
}

// newCustomers plans count orders within length. The seed determines all of them.
func newCustomers(conn *client.Conn, seed uint64, count int, length time.Duration) *customers {
	c := unplannedCustomers(conn, count)
	c.stock[scarce] = count / 3
	rng := rand.New(rand.NewPCG(seed, 0))
	peak := count * peakPercent / 100
	steady := count - peak
	for i := range count {
		at := min(i, max(steady/2, i-peak)) // stays the same during the peak
		p := placement{after: length * time.Duration(at) / time.Duration(steady)}
		customer := rng.IntN(customerCount)
		p.order = randomOrder(rng, i+1, customer)
		odd := rng.IntN(oddEvery)
		switch odd {
		case 1:
			p.order.Quantity = 0
		case 2:
			p.order.Item = "unicorn"
		case 3:
			p.order.Card = stolen + p.order.Card
		}
		p.body = orders.JSON(p.order)
		if odd == 0 {
			p.poison()
		}
		c.plan[customer] = append(c.plan[customer], p)
	}
	return c
}

// order places all orders.
func (c *customers) order(ctx context.Context) error {
	began := time.Now()
	ordering, ctx := errgroup.WithContext(ctx)
	for _, plan := range c.plan {
		ordering.Go(func() error {
			for _, p := range plan {
				if err := errors.Join(sleep(ctx, time.Until(began.Add(p.after))), c.place(ctx, p)); err != nil {
					return fmt.Errorf("order %d: %w", p.order.ID, err)
				}
			}
			return nil
		})
	}
	return ordering.Wait()
}

// place sends an order until the queue confirms it. The deduplication ID keeps
// the queue from storing it twice.
func (c *customers) place(ctx context.Context, p placement) error {
	m := p.order.Message(nil)
	m.Body, m.DedupID = p.body, "order-"+strconv.Itoa(p.order.ID)
	for {
		_, err := c.conn.Publish(ctx, orders.Checkout, m)
		switch {
		case err == nil:
			c.mu.Lock()
			defer c.mu.Unlock()
			c.placed[p.order.ID] = p
			return nil
		case ctx.Err() != nil || !errors.Is(err, client.ErrUnknownOutcome):
			return err
		}
	}
}
