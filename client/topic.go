package client

import (
	"context"
	"iter"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Subscription is a queue that receives the messages of a topic whose subject matches its
// filter. You consume, update and delete it like any queue. It has its own dead-letter
// queue.
type Subscription struct {
	Topic string
	Queue string
	// Filter selects messages by subject. It consists of words with dots in between. "*"
	// matches one word, and ">" at the end matches one or more words. "" means ">", which
	// matches everything.
	Filter string
	// Required makes the topic refuse a message that matches the subscription while the
	// subscription is full. Otherwise a full subscription moves its oldest messages to its
	// dead-letter queue, and misses new messages if that is full as well. A required
	// subscription can have OverflowDropOldest, but not OverflowDropNew.
	Required bool
	// Session deletes the subscription when the session of this connection ends, for
	// example with Close. After a session has expired, the program must subscribe again.
	Session  bool
	Settings QueueSettings
	// Rules are the options that a new subscription gets in the same step, as QueueOptions.Rules returns them.
	// QueueRules.FitSubscription reports whether it can have them, such as Unique, MinAge and DeadLetterTTL. An existing
	// subscription that lacks one of them counts as one with other settings.
	Rules QueueRules
}

// CreateTopic creates a topic. If it exists with the same settings, CreateTopic returns
// nil. If the settings differ, or if a queue has the name, the error Is ErrConflict. Use
// CreateTopicIfMissing to accept other settings.
func (c *Conn) CreateTopic(ctx context.Context, name string, s TopicSettings) error {
	_, err := c.createTopic(ctx, name, s, false)
	return err
}

// createTopic serves CreateTopic and CreateTopicIfMissing. With ifMissing, an existing topic may have other
// settings.
func (c *Conn) createTopic(ctx context.Context, name string, s TopicSettings, ifMissing bool) (transport.Result, error) {
	settings, err := s.wire()
	if err != nil {
		return transport.Result{}, about(err, "create topic", name)
	}
	m := transport.TopicCreate{Topic: name, Settings: settings, IfMissing: ifMissing, Durability: s.Durability}
	// create runs the operation in a shard with that durability. nil says that this is no subscription.
	return c.create(ctx, s.Durability, controlOf(transport.OpTopicCreate, "create topic", name, &m, &m.OpHeader), nil)
}

// DeleteTopic deletes a topic, its subscriptions and their messages. With IfUnused, the
// error Is ErrInUse if the topic has a subscription. IfEmpty has no effect.
func (c *Conn) DeleteTopic(ctx context.Context, name string, opts ...DeleteOption) error {
	var o deleteOptions
	for _, opt := range opts {
		opt(&o)
	}
	m := transport.TopicDelete{Topic: name, IfUnused: o.ifUnused}
	return c.change(ctx, transport.OpTopicDelete, "delete topic", name, &m, &m.OpHeader)
}

// Subscribe creates a subscription. Use Consume to receive its messages. If the same
// subscription exists, Subscribe returns nil. If it exists with other values, or belongs to
// another session, the error Is ErrConflict. It also Is one of
// ErrOtherSettings, ErrOtherFilter, ErrOtherTopic and ErrPlainQueue. Use SubscribeIfMissing
// to accept other settings. If the topic does not exist, the error Is ErrNotFound.
//
// A subscription is in the shard of its topic, and must have its Durability. Otherwise the
// error Is ErrOtherShard. It Is ErrOtherDurability instead if the memory shard of the topic
// owns the name already, and only the Durability is missing.
func (c *Conn) Subscribe(ctx context.Context, s Subscription) error {
	_, err := c.subscribe(ctx, s, false)
	return err
}

// subscribe serves Subscribe and SubscribeIfMissing. With ifMissing, an existing subscription may have other
// settings.
func (c *Conn) subscribe(ctx context.Context, s Subscription, ifMissing bool) (transport.Result, error) {
	settings, err := s.Settings.wire()
	if err != nil {
		return transport.Result{}, about(err, "subscribe", s.Queue)
	}
	if err := checkOther("subscribe", s.Queue, "topic", s.Topic); err != nil {
		return transport.Result{}, err
	}
	if err := CheckFilter(s.filter()); err != nil {
		return transport.Result{}, localError(api.CodeInvalid, "subscribe", s.Queue, "", err)
	}
	m := transport.Subscribe{
		Topic: s.Topic, Queue: s.Queue, Filter: s.filter(), Required: s.Required, Session: s.Session,
		Settings: settings, IfMissing: ifMissing, Durability: s.Settings.Durability,
	}
	if s.Rules != (QueueRules{}) {
		ctx, cancel := c.bounded(ctx)
		defer cancel()
		m.Options = &api.QueueOptions{Rules: s.Rules}
		if err := c.checkOptions(ctx, "subscribe", s.Queue, &api.OptionsChange{Set: *m.Options}); err != nil {
			return transport.Result{}, err
		}
	}
	return c.create(ctx, m.Durability, controlOf(transport.OpSubscribe, "subscribe", s.Queue, &m, &m.OpHeader), &s)
}

func (s *Subscription) filter() string {
	if s.Filter == "" {
		return ">"
	}
	return s.Filter
}

// Topic returns the settings and counters of a topic.
func (c *Conn) Topic(ctx context.Context, name string, opts ...ReadOption) (TopicInfo, error) {
	var info api.TopicInfo
	err := c.query(ctx, "read topic", transport.Query{Kind: transport.QueryTopic, Name: name}, &info, opts)
	return topicInfoFrom(info), err
}

// Topics lists the topics whose names begin with prefix, ordered by name. If it fails, the
// last pair has the error.
func (c *Conn) Topics(ctx context.Context, prefix string, opts ...ReadOption) iter.Seq2[TopicInfo, error] {
	q := transport.Query{Kind: transport.QueryTopics, Name: prefix, After: readOptionsOf(opts).after}
	return paged(q, func(q transport.Query) ([]api.TopicInfo, bool, error) {
		var list transport.TopicList
		err := c.query(ctx, "list topics", q, &list, opts)
		return list.Topics, list.More, err
	}, func(info api.TopicInfo) (TopicInfo, string) { return topicInfoFrom(info), info.Name })
}

// Subscriptions lists the subscriptions of a topic, ordered by name. If it fails, the last
// pair has the error.
func (c *Conn) Subscriptions(ctx context.Context, topic string, opts ...ReadOption) iter.Seq2[QueueInfo, error] {
	return c.queueList(ctx, "list subscriptions", transport.Query{Kind: transport.QuerySubscriptions, Name: topic}, opts)
}
