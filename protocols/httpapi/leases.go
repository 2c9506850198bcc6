package httpapi

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
)

// maxWait is the longest wait of a take.
const maxWait = time.Minute

var (
	takeMax     = number("max", 1, maxItems)
	takeWait    = millis("wait_ms", maxWait)
	takeCollect = millis("collect_ms", maxWait)
	lease       = millis("lease_ms", client.MaxLease)

	nackReason = checked(text("reason"), checkReason)
	retryDelay = millis("delay_ms", client.MaxNackDelay)
	// The client shortens an error, so a stack trace does not make a nack fail.
	errorText = &field{name: "error", max: maxSettingsBytes}

	handle       = required(text("handle"))
	actionName   = required(text("action"))
	settleFields = fields{handle, actionName, nackReason, retryDelay, errorText, lease}

	settleItems     = required(list("items", settleFields))
	commitSettles   = list("settle", settleFields)
	publishTo       = checked(text("to"), client.CheckName)
	publishExchange = checked(text("exchange"), client.CheckName)
	commitPublishes = list("publish", fields{publishTo, publishExchange, routingKey}, messageFields)
)

func take(c *call) error {
	o := client.TakeOptions{Max: c.number(takeMax), Wait: c.duration(takeWait), Collect: c.duration(takeCollect), Lease: leaseOf(c.values)}
	if o.Wait+o.Collect > maxWait {
		return door.Invalid("wait_ms and collect_ms: together they must not exceed %d", maxWait.Milliseconds())
	}
	answered := false
	err := c.Take(c.conn, c.queue, o, func(taken []client.Taken) error {
		answered = true
		return writeMessages(c.w, taken, takenJSON, "")
	})
	if answered {
		return nil
	}
	return err
}

// leaseOf returns the length of a lease as the client wants it: there, 0 is that of the queue.
func leaseOf(v values) time.Duration {
	if !v.has(lease) {
		return 0
	}
	return cmp.Or(v.duration(lease), client.ZeroLease)
}

// action is a way to settle a lease. It has a route of its own, and a name in lists.
type action struct {
	fields fields
	of     func(client.Handle, values) client.Settlement
}

var (
	ack    = action{nil, func(h client.Handle, _ values) client.Settlement { return h.Ack() }}
	nack   = action{fields{nackReason, retryDelay, errorText}, nackOf}
	reject = action{fields{errorText}, func(h client.Handle, v values) client.Settlement { return h.Reject(v.text(errorText)) }}
	extend = action{fields{lease}, func(h client.Handle, v values) client.Settlement { return h.Extend(leaseOf(v)) }}

	actions = map[string]action{"ack": ack, "nack": nack, "reject": reject, "extend": extend}
)

var nackReasons = map[string]client.Reason{
	"message": client.ReasonMessage, "downstream": client.ReasonDownstream, "shutdown": client.ReasonShutdown, "unstarted": client.ReasonUnstarted,
}

func checkReason(name string) error {
	if _, ok := nackReasons[name]; !ok {
		return fmt.Errorf("%s is none of message, downstream, shutdown, unstarted", quote(name))
	}
	return nil
}

func nackOf(h client.Handle, v values) client.Settlement {
	opts := []client.NackOption{client.WithError(v.text(errorText))}
	if v.has(nackReason) {
		opts = append(opts, client.WithReason(nackReasons[v.text(nackReason)]))
	}
	if v.has(retryDelay) { // to the client, 0 is the delay of the retry policy
		opts = append(opts, client.WithDelay(max(v.duration(retryDelay), time.Millisecond)))
	}
	return h.Nack(opts...)
}

func (a action) serve(c *call) error {
	errs, err := c.conn.Settle(c.Context(), a.of(c.handle, c.values))
	if err == nil {
		err = errs[0]
	}
	if err != nil {
		return err
	}
	return c.noContent()
}

func settlementOf(v values) (client.Settlement, error) {
	name := v.text(actionName)
	a, ok := actions[name]
	if !ok {
		return client.Settlement{}, fmt.Errorf("the action %s is none of ack, nack, reject, extend", quote(name))
	}
	for _, f := range settleFields {
		if v.has(f) && !f.required && !slices.Contains(a.fields, f) {
			return client.Settlement{}, fmt.Errorf("the action %s takes no %s", name, f.name)
		}
	}
	return a.of(client.Handle(v.text(handle)), v), nil
}

// settlementsOf returns the settlements in a list of the body.
func (c *call) settlementsOf(list *field) ([]client.Settlement, error) {
	items := get[[]values](c.values, list)
	all := make([]client.Settlement, len(items))
	for i, item := range items {
		var err error
		if all[i], err = settlementOf(item); err != nil {
			return nil, atItem(list, i, err)
		}
	}
	return all, nil
}

func settle(c *call) error {
	all, err := c.settlementsOf(settleItems)
	if err != nil {
		return err
	}
	errs, err := c.conn.Settle(c.Context(), all...)
	if err != nil {
		return err
	}
	out := make([]failure, len(errs))
	for i, err := range errs {
		out[i] = failureOf(err)
	}
	return c.answer(http.StatusOK, results[failure]{out})
}

func commit(c *call) error {
	all, err := c.messagesOf(commitPublishes)
	if err != nil {
		return err
	}
	c.addTrace(all)
	if size := totalBytes(all); size > api.MaxOperationBytes {
		if err := c.ReserveLarge(door.TxCopies * size); err != nil {
			return err
		}
	}
	tx, err := c.transaction(all)
	if err != nil {
		return err
	}
	done, err := tx.Commit(c.Context())
	if err != nil {
		return err
	}
	items := get[[]values](c.values, commitPublishes)
	out, checkedExchanges := make([]receipt, len(done.Receipts)), map[string]bool{}
	for i, r := range done.Receipts {
		exchange := items[i].text(publishExchange)
		if exchange == "" {
			out[i] = c.receiptOf(items[i].text(publishTo), &all[i], r, true)
			continue
		}
		out[i].Receipt = view.ReceiptOf(exchange, r)
		switch {
		case r.Unroutable:
			out[i].Warning = unroutable
		case all[i].DedupID != "" && !checkedExchanges[exchange]: // one warning for each exchange
			checkedExchanges[exchange] = true
			if c.ignoresDedupIDs(exchange) {
				out[i].Warning = ignoredDedupID
			}
		}
	}
	return c.answer(http.StatusOK, results[receipt]{out})
}

// transaction returns the Tx of a commit with these messages.
func (c *call) transaction(all []client.Message) (*client.Tx, error) {
	settlements, err := c.settlementsOf(commitSettles)
	if err != nil {
		return nil, err
	}
	tx := c.conn.NewTx()
	for _, s := range settlements {
		tx.Settle(s)
	}
	hasWindow := map[string]bool{}
	for i, item := range get[[]values](c.values, commitPublishes) {
		to := item.text(publishTo)
		switch {
		case to == "" && !item.has(publishExchange):
			return nil, atItem(commitPublishes, i, errors.New("the field to is missing; a message for an exchange has exchange and key"))
		case to == "":
			tx.Route(client.Route{Exchange: item.text(publishExchange), Keys: []string{item.text(routingKey)}, Message: all[i]})
			continue
		case item.has(publishExchange) || item.has(routingKey):
			return nil, atItem(commitPublishes, i, errors.New("give either to, or exchange and key"))
		case all[i].DedupID != "" && !hasWindow[to]:
			if err := c.checkWindow(to, dedupID.name); err != nil {
				return nil, err
			}
			hasWindow[to] = true
		}
		tx.Publish(to, all[i])
	}
	return tx, nil
}
