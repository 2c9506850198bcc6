package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
)

// report is the result of an audit.
type report struct {
	placed, shipped, dead   int
	reasons                 map[string]int // of the dead orders
	charged, refunded, sold int64          // cents
	stock                   []string
	events                  int
	rewarded                int
	replay                  *client.ReplayInfo // as in books
	calls                   calls
	errors                  []string
}

func (r *report) errorf(format string, args ...any) {
	r.errors = append(r.errors, fmt.Sprintf(format, args...))
}

func (r report) err() error {
	if len(r.errors) == 0 {
		return nil
	}
	return fmt.Errorf("%d errors, the first: %s", len(r.errors), r.errors[0])
}

// steps of an order, by its end: shipped, or the queue of its dead letter.
var steps = map[string][]string{
	orders.Shipped:   {orders.Created, orders.Paid, orders.Reserved, orders.Shipped},
	orders.Checkout:  nil,
	orders.Payment:   {orders.Created},
	orders.Inventory: {orders.Created, orders.Paid, orders.Refunded},
}

// audit compares the books with each other.
func (b *books) audit() report {
	r := report{placed: len(b.placed), reasons: map[string]int{}, calls: b.calls, errors: slices.Clone(b.errors)}
	b.acceptRepairs()
	ends := b.checkEnds(&r)
	b.checkSteps(&r, ends)
	b.checkFailures(&r)
	b.checkMoney(&r)
	b.checkStock(&r)
	b.checkEvents(&r, ends)
	b.checkRewards(&r)
	return r
}

// acceptRepairs replaces each poison order of a live shop with the order that checkout has accepted after an edit.
func (b *books) acceptRepairs() {
	for _, e := range b.ledger {
		if p, placed := b.placed[e.ID]; b.live && placed && e.Step == orders.Created && !json.Valid(p.body) {
			b.placed[e.ID] = placement{order: e.Order, body: orders.JSON(e.Order), repaired: true}
		}
	}
}

// checkEnds checks that every order ended once and as expected. It returns the
// ends: shipped, or the queue of the dead letter.
func (b *books) checkEnds(r *report) map[int]string {
	ends, last := map[int]string{}, map[string]int{}
	end := func(id int, end string) {
		if _, ok := b.placed[id]; !ok {
			r.errorf("order %d was not placed, but is %s", id, end)
		}
		if ends[id] != "" {
			r.errorf("order %d ended twice: %s, %s", id, ends[id], end)
		}
		ends[id] = end
	}
	for _, e := range b.ledger {
		if e.Step != orders.Shipped {
			continue
		}
		end(e.ID, orders.Shipped)
		r.shipped++
		if b.placed[e.ID].repaired { // later orders of its customer have passed it
			continue
		}
		if e.ID < last[e.Customer] {
			r.errorf("order %d of %s was shipped after order %d", e.ID, e.Customer, last[e.Customer])
		}
		last[e.Customer] = e.ID
	}
	for _, d := range b.dead {
		end(d.order, d.Queue)
		r.dead++
		text, _, _ := strings.Cut(d.Error, ":")
		r.reasons[fmt.Sprintf("%s, %s: %s", d.Queue, d.Reason, text)]++
		want, reason := b.expected(d.order)
		if want == orders.Shipped && b.soldOut(d) {
			want = orders.Inventory
		}
		if d.Queue != want || !strings.HasPrefix(d.Error, reason) {
			r.errorf("order %d is dead in %s (%s, %s), expected %s %s", d.order, d.Queue, d.Reason, d.Error, want, reason)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(b.placed)) {
		if want, _ := b.expected(id); ends[id] == "" {
			r.errorf("order %d is lost", id)
		} else if ends[id] == orders.Shipped && want != orders.Shipped {
			r.errorf("order %d is shipped, expected dead in %s", id, want)
		}
	}
	return ends
}

// expected returns the end of an order if its item is in stock, and the error of a
// dead one.
func (b *books) expected(id int) (end, reason string) {
	p := b.placed[id]
	switch {
	case !json.Valid(p.body) && b.live:
		return orders.Checkout, "" // an edit may have replaced its mistake with another
	case !json.Valid(p.body):
		return orders.Checkout, "invalid JSON"
	case p.order.Quantity < 1:
		return orders.Checkout, "quantity"
	case orders.PriceList[p.order.Item] == 0:
		return orders.Checkout, "no price"
	case strings.HasPrefix(p.order.Card, stolen):
		return orders.Payment, "card declined"
	}
	return orders.Shipped, ""
}

// soldOut reports whether an order was refused because the stock was too low. It
// rebuilds the stock from the reservations: between payment and refund it must once
// have been as the refusal says.
func (b *books) soldOut(d deadLetter) bool {
	o := b.placed[d.order].order
	left, paid := b.stock[o.Item], false
	for _, e := range b.ledger {
		switch {
		case e.ID == o.ID && e.Step == orders.Paid:
			paid = true
		case e.ID == o.ID && e.Step == orders.Refunded:
			return false
		case e.Item == o.Item && e.Step == orders.Reserved:
			left -= e.Quantity
		}
		if paid && left < o.Quantity && d.Error == fmt.Sprintf("out of stock: %d left, %d ordered", left, o.Quantity) {
			return true
		}
	}
	return false
}

// checkSteps checks that the ledger has every step of every order once, with the
// order as the customer sent it.
func (b *books) checkSteps(r *report, ends map[int]string) {
	done := map[int][]string{}
	for _, e := range b.ledger {
		done[e.ID] = append(done[e.ID], e.Step)
		if want := b.priced(e.ID, e.Charge); e.Order != want {
			r.errorf("order %d is %+v in the ledger, expected %+v", e.ID, e.Order, want)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(ends)) {
		if want := steps[ends[id]]; !slices.Equal(done[id], want) {
			r.errorf("order %d, which ended as %s, has the steps %v, expected %v", id, ends[id], done[id], want)
		}
	}
}

// queueOf is the queue of each step.
var queueOf = map[string]string{
	orders.Created: orders.Checkout, orders.Paid: orders.Payment, orders.Reserved: orders.Inventory,
	orders.Shipped: orders.Shipping, orders.Refunded: orders.Refunds,
}

// checkFailures compares the failures that the broker counted for each order with
// those that the services reported. Only a killed process adds more: one for each
// order that it was working on.
func (b *books) checkFailures(r *report) {
	lost := map[string]int{} // failures that no service reported, by queue
	check := func(id int, queue string, counted, reported int) {
		if n := counted - reported; n < 0 || n > b.kills[queue] {
			r.errorf("order %d: %d failures in %s, but %d reported and %d processes killed", id, counted, queue, reported, b.kills[queue])
		} else {
			lost[queue] += n
		}
	}
	for _, e := range b.ledger {
		if e.Step == orders.Created && b.placed[e.ID].repaired {
			continue // a redrive may keep the failures
		}
		reported := 0
		if e.Step == orders.Shipped && e.ID%orders.NoVanEvery == 0 {
			reported = 1
		}
		check(e.ID, queueOf[e.Step], e.Failures, reported)
	}
	for _, d := range b.dead {
		if b.live && d.Reason == "failures" && d.Failures > d.limit {
			continue // a redrive keeps the failures, and adds one
		}
		reported := 0
		if _, reason := b.expected(d.order); d.Reason == "failures" {
			for _, a := range d.History {
				if strings.HasPrefix(a.Error, reason) {
					reported++
				}
			}
			if d.Failures != d.limit {
				r.errorf("order %d is dead after %d failures, but the limit of %s is %d", d.order, d.Failures, d.Queue, d.limit)
			}
		}
		check(d.order, d.Queue, d.Failures, reported)
	}
	for queue, n := range lost {
		if most := b.kills[queue] * orders.Concurrency; n > most {
			r.errorf("%d orders failed in %s when processes were killed, which worked on at most %d", n, queue, most)
		}
	}
}

// priced returns an order as the customer sent it, with price and payment.
func (b *books) priced(id int, charge string) orders.Order {
	o := b.placed[id].order
	o.Cents, o.Charge = orders.PriceList[o.Item]*int64(o.Quantity), charge
	return o
}

// checkMoney compares the ledger with the payment provider: every charge and refund
// is in both, and the rest is the price of the shipped goods.
func (b *books) checkMoney(r *report) {
	open := map[orders.Call]int{} // calls, less those in the ledger
	for _, c := range b.calls.done["charge"] {
		r.charged += c.Order.Cents
		c.Order.Charge = c.Key
		open[orders.Call{Subject: "charge", Order: c.Order}]++
	}
	for _, c := range b.calls.done["refund"] {
		r.refunded += c.Order.Cents
		open[orders.Call{Subject: "refund", Order: c.Order}]++
	}
	for _, e := range b.ledger {
		switch e.Step {
		case orders.Paid:
			open[orders.Call{Subject: "charge", Order: e.Order}]--
		case orders.Refunded:
			open[orders.Call{Subject: "refund", Order: e.Order}]--
		case orders.Shipped:
			r.sold += e.Cents
		}
	}
	for c, n := range open {
		if n != 0 {
			r.errorf("order %d: %+d %ss that are not in the ledger: %+v", c.Order.ID, n, c.Subject, c.Order)
		}
	}
	if r.charged-r.refunded != r.sold {
		r.errorf("charged %d cents and refunded %d, but shipped goods for %d", r.charged, r.refunded, r.sold)
	}
}

// checkStock compares the stock cards with the ledger.
func (b *books) checkStock(r *report) {
	taken := map[string]int{}
	for _, e := range b.ledger {
		if e.Step == orders.Reserved {
			taken[e.Item] += e.Quantity
		}
	}
	for _, item := range slices.Sorted(maps.Keys(b.stock)) {
		if len(b.cards[item]) != 1 {
			r.errorf("%s has %d stock cards", item, len(b.cards[item]))
			continue
		}
		left := b.cards[item][0].Left
		r.stock = append(r.stock, fmt.Sprintf("%s %d = %d + %d", item, b.stock[item], left, taken[item]))
		if left < 0 || left+taken[item] != b.stock[item] {
			r.errorf("%s: %d at the beginning, but %d left and %d taken", item, b.stock[item], left, taken[item])
		}
	}
}

// checkEvents checks that customers got one mail for every event, and at most one
// notification.
func (b *books) checkEvents(r *report, ends map[int]string) {
	events := map[orders.Call]bool{}
	add := func(subject string, id int, charge string) {
		events[orders.Call{Subject: subject, Order: b.priced(id, charge)}] = true
	}
	charges := map[int]string{}
	for _, e := range b.ledger {
		switch e.Step {
		case orders.Created:
			add("order.created", e.ID, "")
		case orders.Paid:
			charges[e.ID] = e.Charge
		}
	}
	for id, end := range ends {
		switch end {
		case orders.Shipped:
			add("order.shipped", id, charges[id])
		case orders.Payment, orders.Inventory:
			add("order.refused", id, charges[id])
		}
	}
	r.events = len(events)
	for method, least := range map[string]int{"mail": 1, "push": 0} {
		sent := map[orders.Call]int{}
		for _, c := range b.calls.done[method] {
			c.Key = ""
			sent[c]++
			if !events[c] {
				r.errorf("%s for an event that did not happen: %s %+v", method, c.Subject, c.Order)
			}
		}
		for e := range events {
			if n := sent[e]; n < least || n > 1 {
				r.errorf("%s %d: %d calls of %s", e.Subject, e.Order.ID, n, method)
			}
		}
	}
	for _, key := range b.calls.changed {
		r.errorf("the key of %s was used for two different calls", key)
	}
}

// checkRewards checks that the service loyalty, if it was started, got every accepted order once.
func (b *books) checkRewards(r *report) {
	r.rewarded, r.replay = len(b.rewards), b.replay
	got := map[orders.Order]int{}
	for _, e := range b.rewards {
		got[e.Order]++
	}
	for _, e := range b.ledger {
		if b.replay == nil || e.Step != orders.Created {
			continue
		}
		if n := got[e.Order]; n != 1 {
			r.errorf("order %d reached loyalty %d times", e.ID, n)
		}
		delete(got, e.Order)
	}
	for o := range got {
		r.errorf("loyalty got an order that was not accepted: %+v", o)
	}
}

// errorsShown bounds the errors that are printed.
const errorsShown = 20

// print prints the report. The last line is for programs.
func (r report) print(out io.Writer) {
	fmt.Fprintf(out, "\norders     %d placed, %d shipped, %d dead\n", r.placed, r.shipped, r.dead)
	for _, reason := range slices.Sorted(maps.Keys(r.reasons)) {
		fmt.Fprintf(out, "           %5d dead in %s\n", r.reasons[reason], reason)
	}
	c := r.calls
	fmt.Fprintf(out, "money      %.2f charged - %.2f refunded = %.2f of shipped goods\n",
		float64(r.charged)/100, float64(r.refunded)/100, float64(r.sold)/100)
	fmt.Fprintf(out, "stock      %s (beginning = left + taken)\n", strings.Join(r.stock, ", "))
	fmt.Fprintf(out, "providers  %d charges, %d refunds, %d mails and %d notifications (at most once) for %d events\n",
		len(c.done["charge"]), len(c.done["refund"]), len(c.done["mail"]), len(c.done["push"]), r.events)
	fmt.Fprintf(out, "           %d repeated calls, done once; refused while e-mail was down: %d\n", c.repeated, c.refused)
	if r.replay != nil {
		fmt.Fprintf(out, "loyalty    %d orders, of which %d were replayed\n", r.rewarded, r.replay.Published)
	}
	for _, text := range r.errors[:min(len(r.errors), errorsShown)] {
		fmt.Fprintf(out, "error: %s\n", text)
	}
	conserved, result := "yes", "ok"
	if len(r.errors) > 0 {
		conserved, result = "no", "FAILED"
	}
	fmt.Fprintf(out, "orders: placed=%d shipped=%d dead=%d conserved=%s %s\n", r.placed, r.shipped, r.dead, conserved, result)
}
