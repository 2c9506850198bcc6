package httpapi

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/internal/admin/receivers"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/protocols/door"
)

// The fields of a message.
var (
	attributes    = attributeFields()
	header        = &field{name: "header", kind: headerKind}
	textBody      = &field{name: "body", kind: bodyKind}
	base64Body    = &field{name: "body_base64", kind: base64Kind}
	messageFields = slices.Concat(fields{textBody, base64Body, header}, attributes)
	messages      = required(list("messages", messageFields))

	// A single publish has these two in headers of HTTP.
	contentType   = attributes.of("content_type")
	dedupID       = attributes.of("dedup_id")
	messageParams = append(attributes.except(func(f *field) bool { return f == contentType || f == dedupID }), header)
)

func attributeFields() (all fields) {
	for _, a := range attribute.All {
		f := text(a.JSON)
		switch {
		case a.Kind == attribute.Priority:
			f = number(a.JSON, 0, client.MaxPriority)
		case a.Kind == attribute.Duration:
			f = millis(a.JSON, a.Max)
		case a.Check != nil:
			f = checked(f, a.Check)
		}
		f.attribute = a
		all = append(all, f)
	}
	return all
}

// idempotencyKey is the header of HTTP with the deduplication ID of a single message.
const idempotencyKey = "Idempotency-Key"

func messageOf(v values) (client.Message, error) {
	m := client.Message{Body: get[[]byte](v, textBody), Header: get[client.Header](v, header)}
	for _, f := range attributes {
		if !v.has(f) {
			continue
		}
		given := fmt.Sprint(v[f])
		if f.attribute.Kind == attribute.Duration {
			given += "ms"
		}
		if err := f.attribute.Set(&m, given); err != nil {
			return m, at(f.name, err)
		}
	}
	if m.Delay != 0 && !m.DeliverAt.IsZero() {
		return m, door.Invalid("give either delay_ms or deliver_at")
	}
	if v.has(base64Body) {
		if v.has(textBody) {
			return m, errors.New("give either body or body_base64")
		}
		m.Body = get[[]byte](v, base64Body)
	}
	return m, nil
}

// messagesOf returns the messages in a list of the body.
func (c *call) messagesOf(list *field) ([]client.Message, error) {
	if c.HTTP.Header[idempotencyKey] != nil {
		return nil, door.Invalid("%s is for a single message; here each message has its own dedup_id", idempotencyKey)
	}
	items := get[[]values](c.values, list)
	all := make([]client.Message, len(items))
	for i, item := range items {
		var err error
		if all[i], err = messageOf(item); err != nil {
			return nil, atItem(list, i, err)
		}
	}
	return all, nil
}

func atItem(list *field, i int, err error) error { return at(fmt.Sprintf("%s[%d]", list.name, i), err) }

// readHeader reads a header of HTTP as the value of a field.
func (c *call) readHeader(name string, f *field) (err error) {
	switch all := c.HTTP.Header[name]; {
	case len(all) > 1:
		err = errTwice
	case len(all) == 1:
		c.values[f], err = f.parse(all[0])
	}
	if err != nil {
		return at(name, err)
	}
	return nil
}

// rawMessage returns the message whose body is that of the request.
func rawMessage(c *call) (client.Message, error) {
	if err := cmp.Or(c.readHeader("Content-Type", contentType), c.readHeader(idempotencyKey, dedupID)); err != nil {
		return client.Message{}, err
	}
	if c.has(dedupID) && c.text(dedupID) == "" {
		return client.Message{}, door.Invalid("%s: it is empty", idempotencyKey)
	}
	c.values[textBody] = c.raw
	m, err := messageOf(c.values)
	one := []client.Message{m}
	c.addTrace(one)
	return one[0], err
}

func publish(c *call) error {
	m, err := rawMessage(c)
	to := cmp.Or(c.queue, c.topic)
	if err == nil && m.DedupID != "" {
		err = c.checkWindow(to, idempotencyKey)
	}
	if err != nil {
		return err
	}
	r, err := c.conn.Publish(c.Context(), to, m)
	if err != nil {
		return withFirst(r, err)
	}
	return c.answer(http.StatusOK, c.receiptOf(to, &m, r, false))
}

// warned is part of the answer to a publish that was confirmed, but may not have done what its sender meant.
type warned struct {
	Warning string `json:"warning,omitempty"`
}

// receipt is the JSON of a confirmed message.
type receipt struct {
	view.Receipt
	warned
}

// receiptOf returns the receipt of a queue or topic. Only a query tells a topic without a subscription from a
// queue, so the messages that look like those for a queue are spared it.
// The cluster reports only the sum of the queues of a batch, so the filters are read if the batch is
// mixed: its subjects or targets may differ.
func (c *call) receiptOf(to string, m *client.Message, r client.Receipt, mixed bool) receipt {
	v := receipt{Receipt: view.ReceiptOf(to, r)}
	switch {
	case r.Duplicate, c.topic == "" && m.Subject == "":
	case r.Queues == 0 && c.subscriptionsOf(to) != nil:
		v.Warning = unmatched + ", or each is full, is stopped or has this unique job"
	case r.Queues < 0 && mixed && c.subscriptionsOf(to) != nil:
		if all, known := c.subscriptionsOf(to)(); known && !receivers.Match(all, m.Subject) {
			v.Warning = unmatched
		}
	}
	return v
}

const unmatched = "the message reached no queue: no subscription matches its subject"

func subjectsDiffer(all []client.Message) bool {
	return slices.ContainsFunc(all, func(m client.Message) bool { return m.Subject != all[0].Subject })
}

// subscriptionsFunc reads the subscriptions of a topic, and reports whether these are all.
type subscriptionsFunc func() ([]client.QueueInfo, bool)

// subscriptionsOf returns nil unless a name is known to be that of a topic. The topic and its
// subscriptions are read at most once in a request.
func (c *call) subscriptionsOf(name string) subscriptionsFunc {
	if c.topics == nil {
		c.topics = map[string]subscriptionsFunc{}
	}
	read, asked := c.topics[name]
	if !asked {
		if t, err := c.conn.Topic(c.Context(), name); err == nil {
			read = sync.OnceValues(func() ([]client.QueueInfo, bool) { return receivers.Subscriptions(c.Context(), c.conn, t) })
		}
		c.topics[name] = read
	}
	return read
}

// withFirst adds the message that has the same deduplication ID to a conflict.
func withFirst(r client.Receipt, err error) error {
	if !errors.Is(err, client.ErrConflict) || r.First == (client.MessageID{}) {
		return err
	}
	p := *door.ProblemOf(err)
	p.Message += fmt.Sprintf("; the message %v has this deduplication ID and other content", r.First)
	return &p
}

// checkWindow refuses a deduplication ID that the queue or topic would ignore.
func (c *call) checkWindow(name, given string) error {
	q, err := c.conn.Queue(c.Context(), name)
	counts := receivers.Deduplicates(q)
	if errors.Is(err, client.ErrNotFound) {
		if t, topicErr := c.conn.Topic(c.Context(), name); !errors.Is(topicErr, client.ErrNotFound) {
			counts, err = t.Settings.Dedup != 0, topicErr
		}
		if err == nil && !counts {
			counts, err = c.hasUniqueSubscription(name)
		}
	}
	if err == nil && !counts {
		return door.Invalid("%s: %q has no deduplication window; it needs dedup_window_ms and dedup_capacity, or unique jobs", given, name)
	}
	return err
}

// hasUniqueSubscription reports whether a subscription of a topic has unique jobs.
func (c *call) hasUniqueSubscription(topic string) (bool, error) {
	for q, err := range c.conn.Subscriptions(c.Context(), topic) {
		if err != nil || q.Rules.Unique {
			return err == nil, err
		}
	}
	return false, nil
}

// result is the JSON of one message of a batch: a receipt or an error.
type result struct {
	*receipt
	failure
}

type results[T any] struct {
	Results []T `json:"results"`
}

func publishBatch(c *call) error {
	to := cmp.Or(c.queue, c.topic)
	all, err := c.messagesOf(messages)
	if err == nil && slices.ContainsFunc(all, func(m client.Message) bool { return m.DedupID != "" }) {
		err = c.checkWindow(to, dedupID.name)
	}
	if err != nil {
		return err
	}
	for i := range all {
		c.addTrace(all[i : i+1])
	}
	published, err := c.conn.PublishBatch(c.Context(), to, all)
	if err = cmp.Or(err, commonError(published)); err != nil {
		return err
	}
	out, mixed := make([]result, len(published)), subjectsDiffer(all)
	for i, r := range published {
		if r.Err != nil {
			out[i].failure = failureOf(withFirst(r.Receipt, r.Err))
		} else {
			out[i].receipt = new(c.receiptOf(to, &all[i], r.Receipt, mixed))
		}
	}
	return c.answer(http.StatusOK, results[result]{out})
}

// commonError returns the error of a batch that has failed as a whole: the queue is missing, the
// user lacks the right, or the node has no leader. It returns nil if a message has another result.
func commonError(published []client.PublishResult) error {
	if len(published) == 0 || published[0].Err == nil {
		return nil
	}
	first := door.ProblemOf(published[0].Err)
	if !slices.Contains([]int{http.StatusNotFound, http.StatusForbidden, http.StatusServiceUnavailable}, first.Status) {
		return nil
	}
	for _, r := range published[1:] {
		if r.Err == nil || door.ProblemOf(r.Err).Status != first.Status {
			return nil
		}
	}
	return first
}
