package orders

import (
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/ferrymq/ferrymq/client"
)

// Order is the body of most messages.
type Order struct {
	ID       int    `json:"id"` // rises with each order of a customer
	Customer string `json:"customer"`
	Item     string `json:"item"`
	Quantity int    `json:"quantity"`
	Card     string `json:"card"`
	Express  bool   `json:"express,omitempty"`

	Cents  int64  `json:"cents,omitempty"`  // total price, from checkout on
	Charge string `json:"charge,omitempty"` // key of the payment, from payment on
}

// Message returns a message about the order. The customer is its group: the
// orders of one customer stay in order at every step, those of different
// customers are handled in parallel.
func (o Order) Message(body any) client.Message {
	m := client.Message{
		Body: JSON(body), ContentType: "application/json", CorrelationID: strconv.Itoa(o.ID), GroupKey: o.Customer,
	}
	if o.Express {
		m.Priority = client.Priority(8)
	}
	return m
}

// event returns a message for the topic.
func (o Order) event(subject string) client.Message {
	m := o.Message(o)
	m.Subject = subject
	return m
}

// Entry is a line of the ledger. The commit of a step publishes it, so the ledger
// has exactly the steps that were done.
type Entry struct {
	Step     string `json:"step"`
	Failures int    `json:"failures,omitempty"` // failed attempts before
	Order
}

// Steps of an order.
const (
	Created  = "created"
	Paid     = "paid"
	Reserved = "reserved"
	Shipped  = "shipped"
	Refunded = "refunded" // instead of reserved and shipped
	Rewarded = "rewarded" // at any time after created, once the service loyalty runs
)

// entry returns a message for the ledger. It has no group: the ledger is in the
// order of the commits.
func entry(step string, d *client.Delivery, o Order) client.Message {
	m := o.Message(Entry{Step: step, Failures: d.Failures, Order: o})
	m.GroupKey, m.Priority = "", nil
	return m
}

// StockCard is the only message in the stock queue of an item.
type StockCard struct {
	Item string `json:"item"`
	Left int    `json:"left"`
}

// JSON encodes a value of this package.
func JSON(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // only numbers, strings and structs of them
	}
	return text
}

// Read decodes the body of a message.
func Read[T any](m client.Message) (v T, err error) {
	if err := json.Unmarshal(m.Body, &v); err != nil {
		return v, fmt.Errorf("invalid JSON: %w", err)
	}
	return v, nil
}
