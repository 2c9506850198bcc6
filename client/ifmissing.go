package client

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the calls that create a queue, topic or subscription unless it exists.

// Creation is the result of CreateQueueIfMissing, CreateTopicIfMissing and
// SubscribeIfMissing.
type Creation uint8

const (
	Created                  Creation = 1 // it did not exist
	Existed                  Creation = 2 // with the same settings
	ExistedWithOtherSettings Creation = 3 // unchanged: an operator may have chosen them
)

func (c Creation) String() string {
	return api.NameOf(c, "not created", "created", "existed", "existed with other settings")
}

// CreateQueueIfMissing creates a queue and its dead-letter queue, unless the queue exists.
// It never changes an existing queue, whatever its settings, so a service can call it at
// each start. The error Is ErrConflict if the name belongs to a subscription or a topic.
//
// If several clients create the queue at the same time, only one call returns Created.
// While the cluster runs machine version 1, several calls with the same settings may.
func (c *Conn) CreateQueueIfMissing(ctx context.Context, name string, s QueueSettings) (Creation, error) {
	return ifMissing("create queue", name, func() (transport.Result, error) { return c.createQueue(ctx, name, s, true) },
		func() (uint64, api.Cause, error) {
			q, err := c.Queue(ctx, name)
			// A subscription has the name. That conflict must stay an error, so it is not reported as other settings.
			if q.Topic != "" {
				return q.Incarnation, api.CauseNone, err
			}
			return q.Incarnation, api.CauseSettings, err
		})
}

// CreateTopicIfMissing creates a topic unless it exists, in the same way as
// CreateQueueIfMissing. The error Is ErrConflict if the name belongs to a queue.
func (c *Conn) CreateTopicIfMissing(ctx context.Context, name string, s TopicSettings) (Creation, error) {
	return ifMissing("create topic", name, func() (transport.Result, error) { return c.createTopic(ctx, name, s, true) },
		func() (uint64, api.Cause, error) {
			t, err := c.Topic(ctx, name)
			return t.Incarnation, api.CauseSettings, err
		})
}

// SubscribeIfMissing creates a subscription unless it exists, in the same way as
// CreateQueueIfMissing. An existing subscription must have the same topic, Filter, Required
// and Session. These cannot be changed, and if they differ, the service would not get the
// messages that it expects. The call then returns the same error as Subscribe.
func (c *Conn) SubscribeIfMissing(ctx context.Context, s Subscription) (Creation, error) {
	return ifMissing("subscribe", s.Queue, func() (transport.Result, error) { return c.subscribe(ctx, s, true) },
		func() (uint64, api.Cause, error) {
			q, err := c.Queue(ctx, s.Queue)
			return q.Incarnation, s.conflictWith(&q), err
		})
}

// ifMissing creates a queue, topic or subscription unless it exists. look returns the ID of
// the existing one, and the difference that made create refuse it.
//
// Calling look is necessary because older nodes, and clusters at machine version 1, ignore
// the if-missing flag of create. They refuse other settings, and report neither that the
// queue existed nor how it differs.
func ifMissing(op, resource string, create func() (transport.Result, error),
	look func() (uint64, api.Cause, error)) (Creation, error) {
	before, _, err := look() // 0 if it does not exist
	if err != nil && !errors.Is(err, ErrNotFound) {
		return 0, about(err, op, resource)
	}
	r, err := create()
	var e *Error
	// A conflict without a cause comes from such an older cluster, so the client finds the cause itself.
	if errors.As(err, &e) && e.Code == api.CodeConflict && e.Cause == api.CauseNone {
		if _, cause, lookErr := look(); lookErr == nil {
			refused := *e
			refused.Cause = cause
			err = &refused
		}
	}
	switch {
	case errors.Is(err, ErrOtherSettings), r.Cause == api.CauseSettings: // refused, or accepted because of the flag
		return ExistedWithOtherSettings, nil
	case err != nil:
		return 0, err
	case r.Code == api.CodeDuplicate, r.Value == before: // r.Value is the ID, and a new queue has a new one
		return Existed, nil
	}
	return Created, nil
}

// conflictWith returns how an existing queue differs from the subscription. It returns
// CauseSettings if only the settings can differ.
func (s *Subscription) conflictWith(q *QueueInfo) api.Cause {
	switch {
	case q.Topic == "":
		return api.CausePlainQueue
	case q.Topic != s.Topic:
		return api.CauseOtherTopic
	case q.Filter != s.filter() || q.Required != s.Required || q.Session || s.Session:
		return api.CauseFilter // a subscription bound to a session may belong to another session
	}
	return api.CauseSettings
}
