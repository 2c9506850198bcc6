package sqs

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/transport"
)

// Each publish asks the leader for the keys of its topic, so it needs its right at that moment, and reaches every
// subscription that was confirmed before. The leader sends them only if they differ from those in the cache. The list
// of bindings would not do, because it hides the queues of other users.

// subscriber is a key of a topic, with what its arguments mean for a publish.
type subscriber struct {
	transport.KeyInfo
	snstopic.Filter
	raw   bool
	fault error // why the filter does not work
}

// subscriberOf parses the arguments of a key, unless an earlier state of the key has the same. earlier may be nil.
func subscriberOf(k transport.KeyInfo, earlier *subscriber) (s subscriber) {
	if earlier != nil && slices.Equal(earlier.Arguments, k.Arguments) {
		s = *earlier
	} else {
		s.raw = snstopic.Attribute(k.Arguments, snstopic.Raw) == "true"
		s.Filter, s.fault = snstopic.ReadFilter(k.Arguments)
	}
	s.KeyInfo = k
	return s
}

// findSubscribers checks the messages, and gives each the keys of the subscriptions that it matches.
func (c *call) findSubscribers(name string, list []*publication) error {
	known := c.topics.find(name)
	t, head, err := c.readKeys(name, "", known.stamp)
	if err != nil {
		return err
	}
	if !head.Unchanged {
		known = c.topics.renew(name, head.Stamp)
	}
	defer c.topics.done(known)
	if err := c.admit(t, int(head.Version), list); err != nil {
		return err
	}
	for _, p := range list {
		p.marked, p.kept, p.checksum = head.Version >= marksVersion, head.Kept, head.Checksum
	}
	for first := ""; ; {
		pages, err := c.topics.pagesFrom(known, first, func() (transport.KeyList, error) {
			if first == "" && !head.Unchanged {
				return head, nil
			}
			_, keys, err := c.readKeys(name, first, "")
			return keys, err
		})
		if err == nil && head.Version >= snstopic.VersionFilters {
			err = c.refuseFaults(name, pages)
		}
		if err == nil {
			err = c.match(name, list, pages)
		}
		if err != nil {
			return err
		}
		if first = pages[len(pages)-1].next; first == "" {
			return nil
		}
	}
}

// queryKeys is a variable so that a test can change its answer.
var queryKeys = client.Internal.ReadKeys

// readKeys returns a topic with a page of its keys, or without if they still have the stamp.
func (c *call) readKeys(name, first, stamp string) (topic, transport.KeyList, error) {
	keys, err := queryKeys(c.conn.Internal(), c.context(), name, first, stamp)
	t := topic{name, make(map[string]string, len(keys.Labels))}
	for _, l := range keys.Labels {
		t.labels[l.Name] = l.Value
	}
	return t, keys, t.check(err)
}

// refuseFaults refuses a publish to a topic with a filter that does not work. To pass the message would misdeliver
// it, and to skip the subscription would lose it. The publisher need not have a right on the queue, so it is not named.
func (c *call) refuseFaults(topic string, pages []*subscriberPage) error {
	const remedy = "ferry cluster status names its queue"
	for _, page := range pages {
		switch s := page.faulty; {
		case s == nil:
		case s.fault != nil:
			return invalid("no subscriber got the message, because the subscription %s:%s must be corrected: %v; %s", c.topicARN(topic), s.Key, s.fault, remedy)
		default:
			return invalid("no subscriber got the message, because the binding with the key %q must be corrected: %v; %s", s.Key, snstopic.ErrStrayFilter, remedy)
		}
	}
	return nil
}

// match adds the keys whose filters let a message pass. A large message is decoded only in reserved memory.
func (c *call) match(topic string, list []*publication, pages []*subscriberPage) error {
	work := func(int) error {
		for _, p := range list {
			for _, page := range pages {
				for i := 0; i < len(page.subscribers) && p.err == nil; i++ {
					s := &page.subscribers[i]
					if err := p.offer(s); err != nil {
						p.err = invalid("no subscriber got the message, because of the FilterPolicy of the subscription %s:%s: %v", c.topicARN(topic), s.Key, err)
					}
				}
			}
			p.attributes, p.body = nil, nil
			p.matcher.Release()
			p.stoppedMatcher.Release()
		}
		return nil
	}
	if size := decodedBytes(list, pages); size > smallPublishBytes {
		return c.request.Borrow(size*decodedTimes, work)
	}
	return work(0)
}

// decodedBytes returns the most text that the filters decode of one message.
func decodedBytes(list []*publication, pages []*subscriberPage) (most int) {
	var ofBody, ofAttributes bool
	for _, page := range pages {
		ofBody, ofAttributes = ofBody || page.ofBody, ofAttributes || page.ofAttributes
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

// offer adds the key of a subscriber to its form, if the message passes its filter.
func (p *publication) offer(s *subscriber) error {
	if s.Policy != nil {
		if s.Stopped { // its filter only decides whether a drop is counted, and must refuse no message
			if passes, _ := p.stoppedMatcher.Match(s.Policy, p.seenBy(s.Filter)); !passes {
				return nil
			}
		} else if passes, err := p.matcher.Match(s.Policy, p.seenBy(s.Filter)); !passes {
			return err
		}
	}
	f := form{wrapped: s.Subscribes && !s.raw} // the bindings of other protocols get the raw message
	f.ungrouped = p.marked && s.Standard && p.raw.GroupKey != ""
	if n, err := strconv.Atoi(cmp.Or(s.Delay, "0")); err == nil && n > 0 && n <= sqsqueue.MaxDelaySeconds {
		f.delaySeconds = n
	}
	i := slices.IndexFunc(p.forms, func(x formKeys) bool { return x.form == f })
	if i < 0 {
		i, p.forms = len(p.forms), append(p.forms, formKeys{form: f})
	}
	p.forms[i].keys = append(p.forms[i].keys, s.Key)
	return nil
}

// seenBy returns the part of the message that a filter looks at.
func (p *publication) seenBy(f snstopic.Filter) map[string]any {
	switch {
	case f.OfBody && p.body == nil:
		p.body = snstopic.BodyValues(p.raw.Body)
	case !f.OfBody && p.attributes == nil:
		p.attributes = snstopic.FilterValues(p.attributeList(&p.raw))
	}
	if f.OfBody {
		return p.body
	}
	return p.attributes
}
