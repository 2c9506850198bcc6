package sqs

import (
	"cmp"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/doorcall"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/filter"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A publish reads the keys of its topic from the leader, so it reaches every subscription that was confirmed before.
// It evaluates their filters, and commits one routed message for each form in use. So all queues get it, or none does.
//
// A cache would miss a new subscription, and the list of bindings hides the queues of other users, so the keys
// have a query of their own. It also returns the delay of each queue, so no subscription has a copy that could
// be out of date. With a route for each form, a full queue and the retries of an SDK would put further copies
// into the healthy queues. A FIFO topic hashes its name into the deduplication ID, because two topics may share
// a queue.

const (
	// smallPublishBytes is the size up to which the memory of a request's socket covers its copies.
	smallPublishBytes = 4 << 10
	// decodedTimes is about how much larger than its text a decoded JSON document can be.
	decodedTimes = 24
)

// form is how a message is stored for some subscriptions.
type form struct {
	wrapped      bool
	delaySeconds int
}

// publication is a notification on its way to the queues.
type publication struct {
	*notification
	raw   client.Message
	err   error
	forms []formKeys
	id    client.MessageID // of one of its forms, once that is stored

	matcher          filter.Matcher
	attributes, body map[string]any // what filters see; nil until one needs it
}

type formKeys struct {
	form
	keys []string
}

type published struct {
	MessageID      string `json:"MessageId"`
	SequenceNumber string
}

func (p *publication) result() published {
	r := published{MessageID: p.raw.CorrelationID}
	if p.raw.GroupKey != "" && p.id != (client.MessageID{}) {
		r.SequenceNumber = sequenceNumber(p.id)
	}
	return r
}

type publishInput struct {
	topicRef
	TargetARN string `json:"TargetArn"`
	notification
}

func publish(c *call, in *publishInput) (any, error) {
	p := &publication{notification: &in.notification}
	if err := c.publish(cmp.Or(in.TopicARN, in.TargetARN), []*publication{p}); err != nil {
		return nil, err
	}
	return new(p.result()), p.err
}

type publishEntry struct {
	entryID
	notification
}

type publishBatchInput struct {
	topicRef
	Entries []publishEntry `json:"PublishBatchRequestEntries" is:"batch" max:"10"`
}

type publishedEntry struct {
	entryID
	published
}

type publishBatchResult struct {
	Successful []publishedEntry
	Failed     []failedEntry
}

func publishBatch(c *call, in *publishBatchInput) (any, error) {
	if err := checkEntries(in.Entries); err != nil {
		return nil, err
	}
	list, size := make([]*publication, len(in.Entries)), 0
	for i := range in.Entries {
		list[i] = &publication{notification: &in.Entries[i].notification}
		size += list[i].size()
	}
	if size > maxNotificationBytes {
		return nil, wire.BatchRequestTooLong.Errorf("the messages of a batch may have %d bytes together, and these have %d", maxNotificationBytes, size)
	}
	if err := c.publish(in.TopicARN, list); err != nil {
		return nil, err
	}
	errs, all := make([]error, len(list)), make([]int, len(list))
	for i, p := range list {
		errs[i], all[i] = p.err, i
	}
	if err := commonError(errs, all); err != nil {
		return nil, err
	}
	for i, err := range errs {
		if err != nil {
			errs[i] = snsErrorOf(err)
		}
	}
	good, f := batchResult(in.Entries, errs, func(id entryID, i int) publishedEntry { return publishedEntry{id, list[i].result()} })
	return &publishBatchResult{good, f.Failed}, nil
}

// publish stores the valid messages. Each gets its error or none, unless the whole request fails.
func (c *call) publish(arn string, list []*publication) error {
	name, err := topicInARN("TopicArn", arn)
	if err != nil {
		return err
	}
	if err := c.findSubscribers(name, list); err != nil {
		return err
	}
	size, forms := 0, 0
	for _, p := range list {
		size, forms = size+p.size(), max(forms, len(p.forms))
	}
	if size > smallPublishBytes && forms > 0 { // the envelope, and the records in the Tx and in its frame
		if err := c.request.Reserve(min(size*(2+2*forms), 3*api.MaxMessageBytes)); err != nil {
			return err
		}
	}
	stopGroups(list)
	err = c.commit(arn, name, list)
	if len(list) == 1 {
		return outcomeOf(err)
	}
	if !errors.Is(err, client.ErrRefused) && !errors.Is(err, client.ErrBusy) && !errors.Is(err, client.ErrTooLarge) {
		return err
	}
	for i, p := range list { // one of them may be the cause
		if p.err == nil {
			p.err = outcomeOf(c.commit(arn, name, list[i:i+1]))
			stopGroups(list[i:])
		}
	}
	return nil
}

// stopGroups fails the messages behind a failed one of their FIFO group, because they would overtake it.
func stopGroups(list []*publication) {
	for i, p := range list {
		for _, earlier := range list[:i] {
			if earlier.err != nil && p.err == nil && p.raw.GroupKey != "" && p.raw.GroupKey == earlier.GroupID {
				p.err = earlier.err
			}
		}
	}
}

// findSubscribers checks the messages, and gives each the keys of the subscriptions that it matches.
func (c *call) findSubscribers(name string, list []*publication) error {
	for first := ""; ; {
		page, err := doorcall.ReadKeys(c.context(), c.conn, name, first)
		if errors.Is(err, client.ErrUnsupported) { // its shard is behind
			return errUpgrade
		}
		t := topic{name, make(map[string]string, len(page.Labels))}
		for _, l := range page.Labels {
			t.labels[l.Name] = l.Value
		}
		if err := t.check(err); err != nil {
			return err
		}
		for i := 0; i < len(list) && first == ""; i++ {
			if err := list[i].requireIDs(t); err != nil { // as in SQS, this fails the whole batch
				return err
			}
			if list[i].raw, list[i].err = list[i].rawMessage(t); list[i].err == nil {
				c.addTrace(&list[i].raw)
			}
		}
		if err := c.match(list, page.Keys); err != nil {
			return err
		}
		if first = page.Next; first == "" {
			return nil
		}
	}
}

// match adds the keys whose filters let a message pass. A large message is decoded only in reserved memory.
func (c *call) match(list []*publication, keys []transport.KeyInfo) error {
	deliveries := c.parsed.of(keys)
	work := func(int) error {
		for _, p := range list {
			for i := 0; i < len(keys) && p.err == nil; i++ {
				p.offer(&keys[i], deliveries[i])
			}
			p.attributes, p.body = nil, nil
		}
		return nil
	}
	if size := decodedBytes(list, deliveries); size > smallPublishBytes {
		return c.request.Borrow(size*decodedTimes, work)
	}
	return work(0)
}

// decodedBytes returns the most text that the filters decode of one message.
func decodedBytes(list []*publication, deliveries []*delivery) (most int) {
	var ofBody, ofAttributes bool
	for _, d := range deliveries {
		if d.policy != nil {
			ofBody, ofAttributes = ofBody || d.ofBody, ofAttributes || !d.ofBody
		}
	}
	for _, p := range list {
		size := 0
		if ofBody {
			size += len(p.Message)
		}
		if ofAttributes {
			size += p.size() - len(p.Message)
		}
		most = max(most, size)
	}
	return most
}

func (p *publication) offer(k *transport.KeyInfo, d *delivery) {
	if d.policy != nil && !p.matcher.Match(d.policy, p.seenBy(d)) {
		return
	}
	f := form{wrapped: k.Subscribes && !d.raw} // the bindings of other protocols get the raw message
	if n, err := strconv.Atoi(cmp.Or(k.Delay, "0")); err == nil && n > 0 && n <= sqsqueue.MaxDelaySeconds {
		f.delaySeconds = n
	}
	i := slices.IndexFunc(p.forms, func(x formKeys) bool { return x.form == f })
	if i < 0 {
		i, p.forms = len(p.forms), append(p.forms, formKeys{form: f})
	}
	p.forms[i].keys = append(p.forms[i].keys, k.Key)
}

// seenBy returns the part of the message that a filter looks at.
func (p *publication) seenBy(d *delivery) map[string]any {
	switch {
	case d.ofBody && p.body == nil:
		p.body = map[string]any{}
		_ = json.Unmarshal(p.raw.Body, &p.body) // a body that is no JSON object passes no filter
	case !d.ofBody && p.attributes == nil:
		p.attributes = p.attributeValues()
	}
	if d.ofBody {
		return p.body
	}
	return p.attributes
}

// commit stores the messages that have no error, in one Tx.
func (c *call) commit(arn, topic string, list []*publication) error {
	tx := c.conn.NewTx()
	receipts, routes := make([]int, len(list)), 0 // for each message, the place of one of its routes
	for i, p := range list {
		receipts[i] = -1
		var wrapped client.Message
		for j := 0; j < len(p.forms) && p.err == nil; j++ {
			f, m := &p.forms[j], p.raw
			if f.wrapped && wrapped.Body == nil {
				wrapped = p.wrapped(p.raw, arn)
			}
			if f.wrapped {
				m = wrapped
			}
			m.Delay = seconds(f.delaySeconds)
			receipts[i] = routes
			for keys := range slices.Chunk(f.keys, api.MaxRouteKeys) {
				tx.Route(client.Route{Exchange: topic, Keys: keys, Message: m})
				routes++
			}
		}
	}
	result, err := tx.Commit(c.context())
	for i := 0; i < len(list) && err == nil; i++ {
		if at := receipts[i]; at >= 0 {
			list[i].id = cmp.Or(result.Receipts[at].First, result.Receipts[at].ID)
		}
	}
	return err
}

// outcomeOf returns the error of a commit of one message, as its publisher should see it.
func outcomeOf(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	switch {
	case !ok:
		return err
	case e.Code == api.CodeTooLarge:
		return invalid("the copies of the message are too large: there is one for each DelaySeconds of the queues, with and without %s: %s",
			snstopic.Raw, door.ProblemOf(err).Message)
	case e.Code != api.CodeRefused || e.Cause == api.CauseNone:
		return err
	case e.Cause == api.CauseIDReused: // a repeat has another envelope
		return nil
	}
	return door.Problemf(api.CodeBusy, "no subscriber got the message, because %s: see ferry explain", e.Detail)
}

// delivery is what the attributes of a subscription mean for a publish.
type delivery struct {
	raw, ofBody bool
	policy      *filter.Policy // nil: all messages pass
}

const (
	maxParsedBytes   = 512 << 10 // of arguments; their policies take some times as much
	parsedEntryBytes = 64
)

// deliveryCache has parsed arguments of subscriptions. The zero value is empty.
type deliveryCache struct {
	mu      sync.Mutex
	entries map[string]*delivery
	bytes   int
}

func (c *deliveryCache) of(keys []transport.KeyInfo) []*delivery {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make([]*delivery, len(keys))
	for i := range keys {
		arguments := keys[i].Arguments
		if all[i] = c.entries[string(arguments)]; all[i] != nil {
			continue
		}
		all[i] = &delivery{raw: snstopic.Attribute(arguments, snstopic.Raw) == "true", ofBody: snstopic.Attribute(arguments, snstopic.FilterScope) == snstopic.ScopeBody}
		all[i].policy, _ = parseFilter(arguments) // one that was not set through SNS may be invalid, and then loses no message
		if c.entries == nil || c.bytes > maxParsedBytes {
			c.entries, c.bytes = map[string]*delivery{}, 0
		}
		c.entries[string(arguments)], c.bytes = all[i], c.bytes+parsedEntryBytes+len(arguments)
	}
	return all
}
