// Package subscription reads and changes the subscriptions of SNS through a client. The SQS door, definitions files
// and restores use it, so that none of them undoes a concurrent change. Start reading at Change.
package subscription

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Version is the first machine version in which changes have a condition, and a subscription needs no queue.
const Version = 11

// maxAttempts bounds the attempts of a change. Each one that fails stands for another client's success.
const maxAttempts = 256

// Subscription is the binding that counts for a key.
type Subscription struct {
	client.BindingInfo
	revisions []client.Binding // all of them
}

// Renewed returns the binding that keeps the attributes of a subscription, also for a queue that was created again.
func (s *Subscription) Renewed() client.Binding {
	b := s.Binding
	if s.Outlived {
		b.Arguments = snstopic.NextRevision(b.Arguments, b.Arguments)
	}
	return b
}

// Is reports whether a binding is a subscription.
func Is(b *client.Binding) bool {
	return snstopic.IsSubscription(b.Source, b.Destination, b.ToExchange, b.Key)
}

// List returns the subscriptions of a topic that the user may see, ordered by key, from a key on.
func List(ctx context.Context, conn *client.Conn, topic, key string) iter.Seq2[*Subscription, error] {
	return func(yield func(*Subscription, error) bool) {
		var s *Subscription
		for b, err := range conn.Bindings(ctx, client.BindingFilter{Source: topic, After: &client.Binding{Source: topic, Key: key}}) {
			switch {
			case err != nil:
				yield(nil, err)
				return
			case !Is(&b.Binding):
				continue
			case s != nil && s.Key != b.Key && !yield(s, nil):
				return
			case s == nil || s.Key != b.Key:
				s = &Subscription{BindingInfo: b}
			case snstopic.Compare(b.Arguments, s.Arguments) > 0:
				s.BindingInfo = b
			}
			s.revisions = append(s.revisions, b.Binding)
		}
		if s != nil {
			yield(s, nil)
		}
	}
}

// Find returns nil if the topic is missing, or the user sees no subscription with the key.
func Find(ctx context.Context, conn *client.Conn, topic, key string) (*Subscription, error) {
	for s, err := range List(ctx, conn, topic, key) {
		if (err != nil && !errors.Is(err, client.ErrNotFound)) || (err == nil && s.Key == key) {
			return s, err
		}
		break
	}
	return nil, nil
}

// Edit returns the binding that a subscription shall have, or nil to remove it. old is nil if there is none. New
// arguments need snstopic.NextRevision. With the old ones, the user becomes the owner.
type Edit func(old *Subscription) (*client.Binding, error)

// Change reads a subscription, and stores the result of edit. It starts again if another client was faster.
func Change(ctx context.Context, conn *client.Conn, topic, key string, edit Edit) error {
	conditional, err := conn.Internal().HasVersion(ctx, Version)
	if err != nil {
		return err
	}
	for range maxAttempts {
		old, err := Find(ctx, conn, topic, key)
		if err != nil {
			return err
		}
		next, err := edit(old)
		if err != nil || (old == nil && next == nil) {
			return err
		}
		if !conditional {
			return storeInSteps(ctx, conn, old, next)
		}
		switch err := store(ctx, conn, old, next); {
		case isShardBehind(err):
			return storeInSteps(ctx, conn, old, next)
		case !errors.Is(err, client.ErrConflict):
			return err
		}
	}
	return &client.Error{Code: api.CodeBusy, Op: "change subscription", Resource: topic, Detail: "other clients keep changing it: try again"}
}

func isShardBehind(err error) bool {
	return errors.Is(err, client.ErrUnsupported) && !errors.Is(err, client.ErrOtherShard)
}

func store(ctx context.Context, conn *client.Conn, old *Subscription, next *client.Binding) error {
	switch {
	case old == nil:
		return conn.Internal().BindIf(ctx, *next, snstopic.Absent)
	case next == nil:
		_, err := conn.Internal().UnbindIf(ctx, old.Binding, snstopic.Condition(old.Arguments))
		return err
	case bytes.Equal(old.Arguments, next.Arguments):
		return conn.Internal().RebindIf(ctx, *next, snstopic.Condition(old.Arguments))
	}
	return conn.Internal().BindIf(ctx, *next, snstopic.Condition(old.Arguments))
}

// storeInSteps is for a cluster that is being upgraded. It binds first, so a concurrent publish always finds the
// subscription. The revision that counts is removed last, so no older one ever counts again.
func storeInSteps(ctx context.Context, conn *client.Conn, old *Subscription, next *client.Binding) (err error) {
	ctx = context.WithoutCancel(ctx) // the change must not stop halfway; each call has the client's timeout
	switch {
	case old == nil:
		return conn.Bind(ctx, *next)
	case next == nil:
	case bytes.Equal(old.Arguments, next.Arguments):
		return conn.Internal().Rebind(ctx, *next)
	default:
		err = conn.Bind(ctx, *next)
	}
	slices.SortFunc(old.revisions, func(a, b client.Binding) int { return snstopic.Compare(a.Arguments, b.Arguments) })
	for i := 0; i < len(old.revisions) && err == nil; i++ {
		err = conn.Unbind(ctx, old.revisions[i])
	}
	return err
}
