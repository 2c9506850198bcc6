package sqs

import (
	"cmp"
	"encoding/json"
	"errors"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/filter"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/table"
)

const (
	protocolSQS     = "sqs"
	scopeAttributes = "MessageAttributes"
	// endpointArgument has the ARN of the queue as it was written, without the name. Libraries compare it.
	endpointArgument = "endpoint"
)

var subscriptionRules = attributeRules{
	snstopic.Raw:          anyCase(booleans),
	snstopic.FilterPolicy: jsonObjects, // store checks the rest, which depends on the scope
	snstopic.FilterScope:  words(scopeAttributes, snstopic.ScopeBody),
	attrRedrive:           jsonObjects,
	"DeliveryPolicy":      jsonObjects,
}

// subscriptionDefaults has the values that stand for no value.
var subscriptionDefaults = map[string]string{snstopic.Raw: "false", snstopic.FilterScope: scopeAttributes}

// subscription is the binding that counts for a key. While it changes, it has older revisions too.
type subscription struct {
	client.Binding
	revisions []client.Binding // all of them
}

func (s *subscription) attribute(name string) string {
	return cmp.Or(snstopic.Attribute(s.Arguments, name), subscriptionDefaults[name])
}

// subscriptionsOf lists the subscriptions that the user may see, ordered by key, from a key on.
func (c *call) subscriptionsOf(topic, key string) iter.Seq2[*subscription, error] {
	return func(yield func(*subscription, error) bool) {
		var s *subscription
		for b, err := range c.conn.Bindings(c.context(), client.BindingFilter{Source: topic, After: &client.Binding{Source: topic, Key: key}}) {
			switch {
			case err != nil:
				yield(nil, err)
				return
			case !snstopic.IsSubscription(topic, b.Destination, b.ToExchange, b.Key):
				continue
			case s != nil && s.Key != b.Key && !yield(s, nil):
				return
			case s == nil || s.Key != b.Key:
				s = &subscription{Binding: b.Binding}
			case snstopic.Compare(b.Arguments, s.Arguments) > 0:
				s.Binding = b.Binding
			}
			s.revisions = append(s.revisions, b.Binding)
		}
		if s != nil {
			yield(s, nil)
		}
	}
}

// findSubscription returns nil if the user sees no subscription with the key.
func (c *call) findSubscription(topic, key string) (*subscription, error) {
	for s, err := range c.subscriptionsOf(topic, key) {
		if err != nil || s.Key == key {
			return s, err
		}
		break
	}
	return nil, nil
}

// store binds the next revision with changed attributes, and then unbinds the others. So a concurrent publish
// always finds the subscription.
func (c *call) store(s *subscription, changes map[string]string) error {
	next := s.Binding
	next.Arguments = snstopic.NextRevision(s.Arguments, s.Arguments)
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		next.Arguments = next.Arguments.Without(name)
		if changes[name] != "" {
			next.Arguments = table.Append(next.Arguments, name, table.Text(changes[name]))
		}
	}
	if _, err := parseFilter(next.Arguments); err != nil {
		return invalid("the FilterPolicy is invalid: %v", err)
	}
	c.request.Detach()
	if err := c.conn.Bind(c.context(), next); err != nil {
		return err
	}
	return c.unbind(s)
}

func parseFilter(arguments table.Table) (*filter.Policy, error) {
	return filter.Parse(snstopic.Attribute(arguments, snstopic.FilterPolicy), snstopic.Attribute(arguments, snstopic.FilterScope) == snstopic.ScopeBody)
}

// unbind removes the revisions of a subscription. The one that counts is last, so no older one ever counts again.
func (c *call) unbind(s *subscription) error {
	slices.SortFunc(s.revisions, func(a, b client.Binding) int { return snstopic.Compare(a.Arguments, b.Arguments) })
	for _, b := range s.revisions {
		if err := c.conn.Unbind(c.context(), b); err != nil {
			return err
		}
	}
	return nil
}

type subscriptionRef struct {
	SubscriptionARN string `json:"SubscriptionArn"`
}

func (c *call) refOf(s *subscription) subscriptionRef {
	return subscriptionRef{c.topicARN(s.Source) + ":" + s.Key}
}

type subscribeInput struct {
	topicRef
	Protocol, Endpoint string
	entryList
	ReturnARN string `json:"ReturnSubscriptionArn"` // it is always returned
}

func subscribe(c *call, in *subscribeInput) (any, error) {
	t, err := c.topicOf("TopicArn", in.TopicARN)
	queue, isQueue := nameInARN(in.Endpoint)
	switch {
	case err != nil:
		return nil, err
	case in.Protocol != protocolSQS:
		return nil, invalid("the Protocol %.40q is not supported: only SQS queues can subscribe", in.Protocol)
	case !isQueue:
		return nil, invalid("Endpoint must be the QueueArn of a queue, unlike %.120q", in.Endpoint)
	}
	wanted, err := subscriptionRules.check("subscription", in.Attributes)
	if err == nil {
		err = c.checkSubscriber(t, queue)
	}
	if err != nil {
		return nil, err
	}
	key := snstopic.Key(t.name, queue)
	s, err := c.findSubscription(t.name, key)
	if err != nil {
		return nil, err
	}
	if s == nil {
		s = &subscription{Binding: client.Binding{Source: t.name, Destination: queue, Key: key}}
		wanted[endpointArgument] = strings.TrimSuffix(in.Endpoint, queue)
		return new(c.refOf(s)), c.store(s, wanted)
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		if !sameValue(cmp.Or(wanted[name], subscriptionDefaults[name]), s.attribute(name)) {
			return nil, invalid("the subscription already exists with another %s", name)
		}
	}
	return new(c.refOf(s)), c.conn.Rebind(c.context(), s.Binding) // the user becomes its owner, so a stopped one works again
}

// sameValue reports whether two attributes are equal, or are the same JSON.
func sameValue(a, b string) bool {
	var first, second any
	return a == b || (json.Unmarshal([]byte(a), &first) == nil && json.Unmarshal([]byte(b), &second) == nil && reflect.DeepEqual(first, second))
}

func (c *call) checkSubscriber(t topic, queue string) error {
	if isFIFO(queue) != isFIFO(t.name) {
		return invalid("a topic and its queue must both be FIFO, or both standard")
	}
	info, err := c.conn.Queue(c.context(), queue)
	switch {
	case errors.Is(err, client.ErrNotFound):
		return invalid("the queue %q of the Endpoint does not exist", queue)
	case err == nil && isFIFO(queue) && info.Settings.Dedup == 0:
		return invalid("the queue of a FIFO topic needs a deduplication window: %s", addWindow(queue))
	}
	return err
}

func addWindow(queue string) *remedy.Command {
	return remedy.Ferry("queue update", queue).Flag("--dedup-window", "5m").Flag("--dedup-capacity", "1000000")
}

// subscriptionOf returns the subscription of an ARN. If it is missing, sure says that it does not exist. Otherwise it
// may be that of a queue on which the user has no right.
func (c *call) subscriptionOf(ref subscriptionRef) (s *subscription, sure bool, _ error) {
	parts, err := inSNSARN("SubscriptionArn", ref.SubscriptionARN, 2)
	if err != nil {
		return nil, false, err
	}
	t, hidden, err := c.readTopic(parts[0])
	if err != nil {
		return nil, isNotFound(err), err
	}
	if s, err = c.findSubscription(t.name, parts[1]); s != nil || err != nil {
		return s, false, err
	}
	for _, err := range c.conn.Bindings(c.context(), client.BindingFilter{Source: t.name}) {
		if err != nil {
			return nil, false, err
		}
		hidden--
	}
	if hidden > 0 {
		return nil, false, wire.NotFound.Errorf("the subscription does not exist, or the user has no right on its queue")
	}
	return nil, true, wire.NotFound.Errorf("the topic %q has no subscription %.80q", t.name, parts[1])
}

func unsubscribe(c *call, in *subscriptionRef) (any, error) {
	s, gone, err := c.subscriptionOf(*in)
	switch {
	case gone:
		return nil, nil
	case err != nil:
		return nil, err
	}
	c.request.Detach()
	return nil, c.unbind(s)
}

type listedSubscription struct {
	subscriptionRef
	topicRef
	Owner, Protocol, Endpoint string
}

func (c *call) listed(s *subscription) listedSubscription {
	endpoint := cmp.Or(s.attribute(endpointArgument), arnOf(c.realm, "")) + s.Destination
	return listedSubscription{c.refOf(s), topicRef{c.topicARN(s.Source)}, c.Account, protocolSQS, endpoint}
}

type subscriptionList struct {
	Subscriptions []listedSubscription
	snsPaging
}

// addSubscriptions adds those of a topic from a key on, until the page is full.
func (c *call) addSubscriptions(list *subscriptionList, topic, key string) error {
	for s, err := range c.subscriptionsOf(topic, key) {
		if err != nil {
			return err
		}
		if len(list.Subscriptions) == snsPage {
			list.NextToken = tokenOf(topic, s.Key)
			break
		}
		list.Subscriptions = append(list.Subscriptions, c.listed(s))
	}
	return nil
}

type subscriptionsInput struct {
	topicRef
	snsPaging
}

func listSubscriptionsByTopic(c *call, in *subscriptionsInput) (any, error) {
	_, key, err := in.position()
	if err != nil {
		return nil, err
	}
	t, err := c.topicOf("TopicArn", in.TopicARN)
	if err != nil {
		return nil, err
	}
	list := &subscriptionList{Subscriptions: []listedSubscription{}}
	return list, c.addSubscriptions(list, t.name, key)
}

func listSubscriptions(c *call, in *snsPaging) (any, error) {
	first, key, err := in.position()
	list := &subscriptionList{Subscriptions: []listedSubscription{}}
	add := func(topic, key string) error {
		if err := c.addSubscriptions(list, topic, key); !errors.Is(err, client.ErrNotFound) { // it was deleted meanwhile
			return err
		}
		return nil
	}
	if first != "" {
		err = add(first, key)
	}
	if err != nil {
		return nil, err
	}
	for topic, err := range c.topicsAfter(first) {
		if err == nil && list.NextToken == "" {
			err = add(topic, "")
		}
		if err != nil || list.NextToken != "" {
			return list, err
		}
	}
	return list, nil
}

func getSubscriptionAttributes(c *call, in *subscriptionRef) (any, error) {
	s, _, err := c.subscriptionOf(*in)
	if err != nil {
		return nil, err
	}
	l := c.listed(s)
	all := map[string]string{
		"SubscriptionArn": l.SubscriptionARN, "TopicArn": l.TopicARN, "Owner": l.Owner, "Protocol": l.Protocol, "Endpoint": l.Endpoint,
		"PendingConfirmation": "false", "ConfirmationWasAuthenticated": "true",
	}
	for name := range subscriptionRules {
		if value := s.attribute(name); value != "" {
			all[name] = value
		}
	}
	if all[snstopic.FilterPolicy] == "" {
		delete(all, snstopic.FilterScope)
	}
	return entriesOf(all), nil
}

type setSubscriptionInput struct {
	subscriptionRef
	attributeChange
}

func setSubscriptionAttributes(c *call, in *setSubscriptionInput) (any, error) {
	changes, err := subscriptionRules.check("subscription", []entry{{in.AttributeName, in.AttributeValue}})
	if err != nil {
		return nil, err
	}
	s, _, err := c.subscriptionOf(in.subscriptionRef)
	if err != nil {
		return nil, err
	}
	return nil, c.store(s, changes)
}
