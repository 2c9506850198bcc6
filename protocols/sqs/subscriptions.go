package sqs

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/snstopic/subscription"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/table"
)

const protocolSQS = "sqs"

// subscriptionRules returns "" for each value that means the default, so that it is not stored. The broker checks
// the rest (snstopic.Check).
var subscriptionRules = attributeRules{
	snstopic.Raw:            withoutDefault(snstopic.Raw, anyCase(booleans)),
	snstopic.FilterScope:    withoutDefault(snstopic.FilterScope, words(snstopic.ScopeAttributes, snstopic.ScopeBody)),
	snstopic.FilterPolicy:   policyObjects,
	snstopic.RedrivePolicy:  policyObjects,
	snstopic.DeliveryPolicy: policyObjects,
	attrReplay:              replayPolicies,
}

// subscriptionDefaults has the values that stand for no value.
var subscriptionDefaults = map[string]string{snstopic.Raw: "false", snstopic.FilterScope: snstopic.ScopeAttributes}

func withoutDefault(name string, values func(string) (string, error)) func(string) (string, error) {
	return func(text string) (string, error) {
		value, err := values(text)
		if value == subscriptionDefaults[name] {
			return "", err
		}
		return value, err
	}
}

func policyObjects(text string) (string, error) {
	if snstopic.IsEmptyPolicy(text) {
		return "", nil
	}
	return jsonObjects(text)
}

func attributeOf(s *subscription.Subscription, name string) string {
	if name == attrReplay {
		name = snstopic.LastReplay
	}
	return cmp.Or(snstopic.Attribute(s.Arguments, name), subscriptionDefaults[name])
}

// revised returns the revision of a subscription that follows old, with the arguments of b and some changes.
func revised(b client.Binding, old table.Table, changes map[string]string) *client.Binding {
	b.Arguments = snstopic.NextRevision(b.Arguments, old)
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		b.Arguments = b.Arguments.Without(name)
		if changes[name] != "" {
			b.Arguments = table.Append(b.Arguments, name, table.Text(changes[name]))
		}
	}
	return &b
}

type subscriptionRef struct {
	SubscriptionARN string `json:"SubscriptionArn"`
}

func (c *call) refOf(b *client.Binding) subscriptionRef {
	return subscriptionRef{c.topicARN(b.Source) + ":" + b.Key}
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
		return nil, invalid("Amazon SNS does not support this protocol string: %.40q: in FerryMQ, only SQS queues can subscribe", in.Protocol)
	case !isQueue:
		return nil, invalid("SQS endpoint ARN: the Endpoint must be the QueueArn of a queue, unlike %.120q", in.Endpoint)
	}
	wanted, err := subscriptionRules.check("subscription", in.Attributes)
	if err = inAttributes(err); err == nil {
		err = c.checkSubscriber(t, queue)
	}
	var replay *replayRequest
	if err == nil && wanted[attrReplay] != "" {
		replay, err = c.requestReplay(t.name, queue, wanted[attrReplay])
	}
	if err != nil {
		return nil, err
	}
	b := client.Binding{Source: t.name, Destination: queue, Key: snstopic.Key(t.name, queue)}
	err = c.storeSubscription(b, strings.TrimSuffix(in.Endpoint, queue), wanted, replay)
	if errors.Is(err, client.ErrNotFound) && !errors.Is(err, client.ErrNoExchange) {
		err = invalid("the queue %q of the Endpoint does not exist: create it first, or finish the upgrade of all nodes", queue)
	}
	if err == nil && replay != nil {
		err = replay.start(true)
	}
	return new(c.refOf(&b)), err
}

// storeSubscription adds a subscription, or compares the wanted attributes with those that it has. replay may be nil.
func (c *call) storeSubscription(b client.Binding, endpoint string, wanted map[string]string, replay *replayRequest) (err error) {
	fresh := maps.Clone(wanted)
	fresh[snstopic.Endpoint] = endpoint
	delete(fresh, attrReplay)
	again := true
	edit := func(old *subscription.Subscription) (*client.Binding, error) {
		again = false
		if replay != nil && (old == nil || old.Outlived) {
			if err := replay.mark(old, fresh); err != nil {
				return nil, err
			}
		}
		switch {
		case old == nil:
			return revised(b, nil, fresh), nil
		case old.Outlived && replay != nil: // with only a new revision, the replay would skip the deleted queue's messages
			again = true
			return nil, nil
		case old.Outlived: // test suites delete their queues, and subscribe the next ones with other attributes
			return revised(b, old.Arguments, fresh), nil
		}
		for _, name := range slices.Sorted(maps.Keys(wanted)) {
			if !sameValue(cmp.Or(wanted[name], subscriptionDefaults[name]), attributeOf(old, name)) {
				return nil, invalid("Attributes Reason: Subscription already exists with different attributes: it has another %s", name)
			}
		}
		return &old.Binding, nil // the user becomes its owner, so a stopped one works again
	}
	for again && err == nil {
		err = subscription.Change(c.context(), c.conn, b.Source, b.Key, edit)
	}
	return err
}

// sameValue reports whether two attributes are equal, or are the same JSON.
func sameValue(a, b string) bool {
	var first, second any
	return a == b || (json.Unmarshal([]byte(a), &first) == nil && json.Unmarshal([]byte(b), &second) == nil && reflect.DeepEqual(first, second))
}

func (c *call) checkSubscriber(t topic, queue string) error {
	if err := c.checkFIFO(t, queue); err != nil {
		return err
	}
	info, err := c.conn.Queue(c.context(), queue)
	switch {
	case errors.Is(err, client.ErrNotFound): // a subscription may precede its queue
		return nil
	case err == nil && isFIFO(queue) && info.Settings.Dedup == 0:
		return invalid("the queue of a FIFO topic needs a deduplication window: %s", addWindow(queue))
	}
	return err
}

// checkFIFO returns an error unless the kind of a queue suits that of its topic.
func (c *call) checkFIFO(t topic, queue string) error {
	switch {
	case isFIFO(queue) == isFIFO(t.name):
		return nil
	case isFIFO(queue):
		return invalid("Endpoint Reason: FIFO SQS Queues can not be subscribed to standard SNS topics: subscribe it only to a FIFO topic")
	}
	raised, err := c.conn.Internal().HasVersion(c.context(), marksVersion) // until then only the queues deduplicate
	if err == nil && !raised {
		return invalid("a standard queue can subscribe to a FIFO topic from machine version %d on: finish the upgrade of all nodes", marksVersion)
	}
	return err
}

func addWindow(queue string) *remedy.Command {
	return remedy.Ferry("queue update", queue).Flag("--dedup-window", "5m").Flag("--dedup-capacity", "1000000")
}

// subscriptionPlace is the topic and the key that the ARN of a subscription names.
type subscriptionPlace struct {
	topic, key string
	bindings   int // of the topic
}

func (c *call) placeOf(ref subscriptionRef) (subscriptionPlace, error) {
	parts, err := inSNSARN("SubscriptionArn", ref.SubscriptionARN, 2)
	if err != nil {
		return subscriptionPlace{}, err
	}
	_, bindings, err := c.readTopic(parts[0])
	return subscriptionPlace{parts[0], parts[1], bindings}, err
}

// checkGone is for a subscription that the user does not see. It returns an error unless that surely does not exist:
// it may be that of a queue on which the user has no right.
func (c *call) checkGone(at subscriptionPlace) error {
	id, err := c.conn.Identity(c.context())
	if err != nil || id.WithoutUsers || id.Rights.MayAll(access.Any, access.All) {
		return err
	}
	hidden := at.bindings
	for _, err := range c.conn.Bindings(c.context(), client.BindingFilter{Source: at.topic}) {
		if err != nil {
			return err
		}
		hidden--
	}
	if hidden > 0 {
		return wire.NotFound.Errorf("Subscription does not exist, or the user has no right on its queue")
	}
	return nil
}

func (c *call) errNoSubscription(at subscriptionPlace) error {
	return cmp.Or[error](c.checkGone(at), wire.NotFound.Errorf("Subscription does not exist: the topic %q has no subscription %.80q", at.topic, at.key))
}

func unsubscribe(c *call, in *subscriptionRef) (any, error) {
	at, err := c.placeOf(*in)
	switch {
	case isNotFound(err):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return nil, subscription.Change(c.context(), c.conn, at.topic, at.key, func(old *subscription.Subscription) (*client.Binding, error) {
		if old == nil {
			return nil, c.checkGone(at)
		}
		if err := c.cancelReplay(old); !errors.Is(err, client.ErrDenied) { // or else it stops without its subscription
			return nil, err
		}
		return nil, nil
	})
}

type listedSubscription struct {
	subscriptionRef
	topicRef
	Owner, Protocol, Endpoint string
}

func (c *call) listed(s *subscription.Subscription) listedSubscription {
	endpoint := cmp.Or(attributeOf(s, snstopic.Endpoint), arnOf(c.realm, "")) + s.Destination
	return listedSubscription{c.refOf(&s.Binding), topicRef{c.topicARN(s.Source)}, c.Account, protocolSQS, endpoint}
}

type subscriptionList struct {
	Subscriptions []listedSubscription
	snsPaging
}

// addSubscriptions adds those of a topic from a key on, until the page is full.
func (c *call) addSubscriptions(list *subscriptionList, topic, key string) error {
	for s, err := range subscription.List(c.context(), c.conn, topic, key) {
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
	at, err := c.placeOf(*in)
	if err != nil {
		return nil, err
	}
	s, err := subscription.Find(c.context(), c.conn, at.topic, at.key)
	if err == nil && s == nil {
		err = c.errNoSubscription(at)
	}
	if err != nil {
		return nil, err
	}
	l := c.listed(s)
	all := map[string]string{
		"SubscriptionArn": l.SubscriptionARN, "TopicArn": l.TopicARN, "Owner": l.Owner, "Protocol": l.Protocol, "Endpoint": l.Endpoint,
		"PendingConfirmation": "false", "ConfirmationWasAuthenticated": "true",
	}
	for name := range subscriptionRules {
		if value := attributeOf(s, name); value != "" {
			all[name] = value
		}
	}
	if all[snstopic.FilterPolicy] == "" {
		delete(all, snstopic.FilterScope)
	}
	status, err := c.replayStatus(s)
	if status != "" {
		all[attrReplayStatus] = status
	}
	return entriesOf(all), err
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
	at, err := c.placeOf(in.subscriptionRef)
	if err != nil {
		return nil, err
	}
	if in.AttributeName == attrReplay {
		return nil, c.setReplayPolicy(at, changes[attrReplay])
	}
	return nil, subscription.Change(c.context(), c.conn, at.topic, at.key, func(old *subscription.Subscription) (*client.Binding, error) {
		if old == nil {
			return nil, c.errNoSubscription(at)
		}
		return revised(old.Binding, old.Arguments, changes), nil
	})
}
