package client

import (
	"context"

	"github.com/ferrymq/ferrymq/transport"
)

// HiddenTotals counts the vhosts, exchanges and queues that a user's lists leave out for lack of a right.
type HiddenTotals struct {
	Vhosts    int
	Exchanges int // without the standard ones
	Queues    int // without the built-in dead-letter queues
	// Sum has the sums of these queues in Ready, Leased, Retrying, Published, Copies, Delivered, Redelivered, Taken,
	// Acked and the counts of consumers.
	Sum QueueInfo
}

// HiddenTotals returns what must be added to the user's lists to get the totals of the cluster. It needs
// RabbitMQ's tag monitoring or administrator, or the right look on all names.
func (c Internal) HiddenTotals(ctx context.Context, opts ...ReadOption) (HiddenTotals, error) {
	var r transport.HiddenTotals
	if err := c.query(ctx, "read totals", transport.Query{Kind: transport.QueryHiddenTotals}, &r, opts); err != nil {
		return HiddenTotals{}, err
	}
	return HiddenTotals{Vhosts: int(r.Vhosts), Exchanges: int(r.Exchanges), Queues: int(r.Queues), Sum: queueInfoFrom(r.Sum)}, nil
}
