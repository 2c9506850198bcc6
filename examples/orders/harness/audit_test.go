package main

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
)

// consistent returns books without errors: orders 1 and 2 are shipped, 3 is out of
// stock, 4 has a stolen card, 5 to 7 are dead in checkout.
func consistent() *books {
	b := &books{
		placed: map[int]placement{}, stock: map[string]int{}, cards: map[string][]orders.StockCard{}, calls: newCalls(),
		kills: map[string]int{}, replay: &client.ReplayInfo{Published: 3},
	}
	for _, item := range []string{"lamp", "rug", scarce} {
		b.stock[item] = 10
		b.cards[item] = []orders.StockCard{{Item: item, Left: 10}}
	}
	for i, o := range []struct {
		item     string
		quantity int
		card     string
		end      string
		reason   string
	}{
		{"lamp", 1, "card", orders.Shipped, ""},
		{"lamp", 2, "card", orders.Shipped, ""},
		{scarce, 11, "card", orders.Inventory, "out of stock: 10 left, 11 ordered"},
		{"rug", 1, stolen + "card", orders.Payment, "card declined"},
		{"rug", 0, "card", orders.Checkout, "quantity 0 is not between 1 and 100"},
		{"unicorn", 1, "card", orders.Checkout, `no price for item "unicorn"`},
		{"rug", 1, "card", orders.Checkout, "invalid JSON: unexpected end"},
	} {
		order := orders.Order{ID: i + 1, Customer: "customer", Item: o.item, Quantity: o.quantity, Card: o.card}
		b.placed[order.ID] = placement{order: order, body: orders.JSON(order)}
		b.finish(order.ID, o.end, o.reason)
	}
	b.placed[7] = placement{order: b.placed[7].order, body: []byte(`{"id"`)}
	torn := &b.dead[len(b.dead)-1]
	torn.Reason, torn.Failures, torn.History = "failures", 3, slices.Repeat(torn.History, 3)
	return b
}

// finish records everywhere that an order ended.
func (b *books) finish(id int, end, reason string) {
	o := b.priced(id, "")
	call := func(method, subject string) string {
		key := fmt.Sprint(method, subject, id)
		b.calls.done[method][key] = orders.Call{Key: key, Subject: subject, Order: o}
		return key
	}
	notify := func(subject string) { call("mail", subject); call("push", subject) }
	for _, step := range steps[end] {
		switch step {
		case orders.Created:
			notify("order.created")
			b.rewards = append(b.rewards, orders.Entry{Step: orders.Rewarded, Order: o})
		case orders.Paid:
			o.Charge = call("charge", "")
		case orders.Refunded:
			call("refund", "")
		case orders.Reserved:
			b.cards[o.Item][0].Left -= o.Quantity
		case orders.Shipped:
			notify("order.shipped")
		}
		b.ledger = append(b.ledger, orders.Entry{Step: step, Order: o})
	}
	if end == orders.Payment || end == orders.Inventory {
		notify("order.refused")
	}
	if end != orders.Shipped {
		b.dead = append(b.dead, deadLetter{id, 3, client.Death{
			Queue: end, Reason: "rejected", Error: reason, History: []client.Attempt{{Error: reason}},
		}})
	}
}

func TestAuditOfConsistentBooks(t *testing.T) {
	r := consistent().audit()
	require.Empty(t, r.errors)
	require.Equal(t, []int{7, 2, 5}, []int{r.placed, r.shipped, r.dead})
	var out bytes.Buffer
	r.print(&out)
	require.Contains(t, out.String(), "lamp 10 = 7 + 3")
	require.Contains(t, out.String(), "4 orders, of which 3 were replayed")
	require.Contains(t, out.String(), "\norders: placed=7 shipped=2 dead=5 conserved=yes ok\n")
}

func TestAuditFindsErrors(t *testing.T) {
	find := func(b *books, id int, step string) int {
		return slices.IndexFunc(b.ledger, func(e orders.Entry) bool { return e.ID == id && e.Step == step })
	}
	remove := func(b *books, id int, step string) {
		b.ledger = slices.Delete(b.ledger, find(b, id, step), find(b, id, step)+1)
	}
	repeat := func(b *books, id int, step string) { b.ledger = append(b.ledger, b.ledger[find(b, id, step)]) }
	change := func(b *books, method string, id int, f func(*orders.Call)) {
		for key, c := range b.calls.done[method] {
			if c.Order.ID == id {
				f(&c)
				b.calls.done[method][key] = c
			}
		}
	}
	for _, c := range []struct {
		name, want string
		damage     func(*books)
	}{
		{"a lost order", "order 1 is lost", func(b *books) { remove(b, 1, orders.Shipped) }},
		{"an order shipped twice", "order 2 ended twice", func(b *books) { repeat(b, 2, orders.Shipped) }},
		{"an order shipped and dead", "order 1 ended twice", func(b *books) {
			b.dead = append(b.dead, deadLetter{order: 1, Death: client.Death{Queue: orders.Payment}})
		}},
		{"an unknown order", "order 5 was not placed", func(b *books) { delete(b.placed, 5) }},
		{"a good order that is dead", "order 2 is dead in inventory (rejected, no), expected shipped", func(b *books) {
			b.placed[2] = placement{order: b.placed[1].order, body: []byte("{}")}
			b.finish(2, orders.Inventory, "no")
		}},
		{"a stolen card that is charged", "order 1 is shipped, expected dead in payment", func(b *books) {
			p := b.placed[1]
			p.order.Card = stolen + "card"
			b.placed[1] = p
		}},
		{"goods reserved twice", "[created paid reserved shipped reserved]", func(b *books) { repeat(b, 1, orders.Reserved) }},
		{"no refund", "has the steps [created paid]", func(b *books) { remove(b, 3, orders.Refunded) }},
		{"a refund beside the ledger", "order 1: +1 refunds", func(b *books) { b.calls.done["refund"]["x"] = orders.Call{Order: b.ledger[1].Order} }},
		{"a refund of another amount", "order 3: +1 refunds", func(b *books) { change(b, "refund", 3, func(c *orders.Call) { c.Order.Cents-- }) }},
		{"a charge of another card", "order 1: +1 charges", func(b *books) { change(b, "charge", 1, func(c *orders.Call) { c.Order.Card = "another" }) }},
		{"a second charge", "order 1: +1 charges", func(b *books) { b.calls.done["charge"]["x"] = orders.Call{Key: "x", Order: b.ledger[0].Order} }},
		{"a wrong price", "order 1 is {ID:1", func(b *books) { b.ledger[0].Cents++ }},
		{"missing goods", "rug: 10 at the beginning, but 9 left and 0 taken", func(b *books) { b.cards["rug"][0].Left-- }},
		{"a second stock card", "rug has 2 stock cards", func(b *books) { b.cards["rug"] = append(b.cards["rug"], b.cards["rug"][0]) }},
		{"no mail", "order.created 1: 0 calls of mail", func(b *books) { clear(b.calls.done["mail"]) }},
		{"a mail twice", "order.shipped 1: 2 calls of mail", func(b *books) { b.calls.done["mail"]["x"] = b.calls.done["mail"]["mailorder.shipped1"] }},
		{"a notification twice", "order.shipped 1: 2 calls of push", func(b *books) { b.calls.done["push"]["x"] = b.calls.done["push"]["pushorder.shipped1"] }},
		{"a mail to another customer", "mail for an event that did not happen", func(b *books) { change(b, "mail", 1, func(c *orders.Call) { c.Order.Customer = "another" }) }},
		{"a key for two calls", "the key of charge x", func(b *books) { b.calls.changed = []string{"charge x"} }},
		{"parcels out of order", "order 1 of customer was shipped after order 2", func(b *books) {
			i, j := find(b, 1, orders.Shipped), find(b, 2, orders.Shipped)
			b.ledger[i], b.ledger[j] = b.ledger[j], b.ledger[i]
		}},
		{"another error", "order 5 is dead in checkout (rejected, card declined), expected checkout", func(b *books) { b.dead[2].Error = "card declined" }},
		{"a refusal with enough in stock", "order 1 is dead in inventory (rejected, out of stock: 0 left, 1 ordered), expected shipped", func(b *books) {
			b.finish(1, orders.Inventory, "out of stock: 0 left, 1 ordered")
		}},
		{"a failure that no service reported", "order 1: 1 failures in payment, but 0 reported and 0 processes killed", func(b *books) { b.ledger[1].Failures = 1 }},
		{"a failure that was not counted", "order 10: 0 failures in shipping, but 1 reported", func(b *books) {
			b.placed[10] = b.placed[1]
			b.finish(10, orders.Shipped, "")
			b.ledger[len(b.ledger)-1].ID = 10
		}},
		{"a rejection that counts as a failure", "order 4: 1 failures in payment, but 0 reported", func(b *books) { b.dead[1].Failures = 1 }},
		{"a dead letter with a failure that no service reported", "order 7: 3 failures in checkout, but 2 reported", func(b *books) { b.dead[4].History = b.dead[4].History[1:] }},
		{"a dead letter before the limit", "order 7 is dead after 2 failures, but the limit of checkout is 3", func(b *books) { b.dead[4].Failures-- }},
		{"failures of messages that a killed process had not begun", "9 orders failed in payment", func(b *books) {
			b.kills[orders.Payment] = 1
			for range 9 {
				b.ledger = append(b.ledger, orders.Entry{Step: orders.Paid, Failures: 1})
			}
		}},
		{"an order that the new service lacks", "order 1 reached loyalty 0 times", func(b *books) { b.rewards = b.rewards[1:] }},
		{"an order both replayed and live", "order 2 reached loyalty 2 times", func(b *books) { b.rewards = append(b.rewards, b.rewards[1]) }},
		{"a replayed order that has changed", "loyalty got an order that was not accepted", func(b *books) { b.rewards[0].Cents++ }},
		{"an unreadable message", "message 0-1-0", func(b *books) { b.errors = []string{"message 0-1-0: damaged"} }},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := consistent()
			c.damage(b)
			r := b.audit()
			require.Contains(t, strings.Join(r.errors, "\n"), c.want)
			var out bytes.Buffer
			r.print(&out)
			require.Contains(t, out.String(), "conserved=no FAILED\n")
		})
	}
	b := consistent()
	clear(b.calls.done["push"])
	require.Empty(t, b.audit().errors, "notifications may be lost")
	b.rewards, b.replay = nil, nil
	require.Empty(t, b.audit().errors, "the new service need not be started")
}

// repaired returns the books of a live shop whose user has edited and redriven the poison order 7. It is shipped
// after order 8 of the same customer, with another quantity, and has kept its failures.
func repaired() *books {
	b := consistent()
	b.live, b.dead = true, b.dead[:len(b.dead)-1]
	poison, later := b.placed[7], b.placed[1].order
	later.ID = 8
	b.placed[8] = placement{order: later, body: orders.JSON(later)}
	b.finish(8, orders.Shipped, "")
	edited := poison
	edited.order.Quantity = 3
	b.placed[7] = edited
	b.finish(7, orders.Shipped, "")
	b.placed[7] = poison
	b.ledger[len(b.ledger)-len(steps[orders.Shipped])].Failures = 3
	return b
}

func TestAuditAcceptsARepairedOrder(t *testing.T) {
	require.Empty(t, repaired().audit().errors)

	b := consistent()
	b.live, b.dead[4].Death = true, b.dead[2].Death
	require.Empty(t, b.audit().errors, "an edit with another mistake loses nothing")

	for want, damage := range map[string]func(*books){
		"order 7 is lost":                               func(b *books) { b.ledger = b.ledger[:len(b.ledger)-1] },
		"order 8 is lost":                               func(b *books) { b.ledger = slices.DeleteFunc(b.ledger, func(e orders.Entry) bool { return e.ID == 8 }) },
		"order 7 ended twice: shipped, shipped":         func(b *books) { b.ledger = append(b.ledger, b.ledger[len(b.ledger)-1]) },
		"order 7 ended twice: shipped, checkout":        func(b *books) { b.dead = consistent().dead },
		"order 7 was not placed":                        func(b *books) { delete(b.placed, 7) },
		"order 7 is shipped, expected dead in checkout": func(b *books) { b.live = false },
	} {
		b := repaired()
		damage(b)
		require.Contains(t, strings.Join(b.audit().errors, "\n"), want)
	}
	b = consistent()
	b.live, b.dead = true, b.dead[:len(b.dead)-1]
	require.Equal(t, []string{"order 7 is lost"}, b.audit().errors, "its dead letter was deleted")
}

func TestAuditAllowsFailuresOfKilledProcesses(t *testing.T) {
	b := consistent()
	b.kills[orders.Payment], b.kills[orders.Checkout] = 1, 1
	b.ledger[1].Failures = 1
	b.dead[4].History[0].Error = "session lost"
	require.Empty(t, b.audit().errors)
}

// There are 10 lamps, and another order takes 3.
func TestRefusalMustMatchTheStockOfItsTime(t *testing.T) {
	const id = 1
	own := func(step string) orders.Entry { return orders.Entry{Step: step, Order: orders.Order{ID: id}} }
	paid, refunded := own(orders.Paid), own(orders.Refunded)
	taken := orders.Entry{Step: orders.Reserved, Order: orders.Order{ID: 2, Item: "lamp", Quantity: 3}}
	for _, c := range []struct {
		name   string
		ledger []orders.Entry
		left   int
		want   bool
	}{
		{"taken before", []orders.Entry{taken, paid, refunded}, 7, true},
		{"taken meanwhile", []orders.Entry{paid, taken, refunded}, 7, true},
		{"taken later", []orders.Entry{paid, refunded, taken}, 7, false},
		{"another number", []orders.Entry{taken, paid, refunded}, 6, false},
		{"enough", []orders.Entry{paid, taken, refunded}, 10, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := &books{
				placed: map[int]placement{id: {order: orders.Order{ID: id, Item: "lamp", Quantity: 8}}},
				stock:  map[string]int{"lamp": 10}, ledger: c.ledger,
			}
			d := deadLetter{order: id, Death: client.Death{Error: fmt.Sprintf("out of stock: %d left, 8 ordered", c.left)}}
			require.Equal(t, c.want, b.soldOut(d))
		})
	}
}
