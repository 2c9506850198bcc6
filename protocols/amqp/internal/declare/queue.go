package declare

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/door"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
)

// maxRounds limits how often a declaration starts again because others create and delete the same name.
const maxRounds = 100

// queue returns the queue that a method other than declare names.
func (c *Channel) queue(name string) (declaration.Resource, error) {
	if name == "" && c.lastQueue == "" {
		return declaration.Resource{}, channel.ErrNoLastQueue
	}
	return c.resource(declaration.KindQueue, cmp.Or(name, c.lastQueue)), nil
}

func (c *Channel) declareQueue(ctx context.Context, m *frame.QueueDeclare) (*frame.QueueDeclareOk, error) {
	q := c.resource(declaration.KindQueue, m.Queue)
	var info client.QueueInfo
	var err error
	switch {
	case strings.HasPrefix(q.Name, channel.DirectReplyTo):
		info, err = c.findReplyQueue(ctx, q)
	case m.Passive:
		var touched client.TouchedQueue
		touched, err = c.touch(ctx, q)
		info = touched.QueueInfo
	case strings.HasPrefix(q.Name, declaration.ReservedPrefix):
		err = errReserved(q)
	case q.Name == "":
		q = c.randomQueue(declaration.GeneratedPrefix)
		err = c.createRandom(ctx, q, m)
	default:
		info, err = c.ensureQueue(ctx, q, m)
	}
	if err != nil {
		return nil, c.errorAbout(q, err)
	}
	c.lastQueue = q.Name
	return &frame.QueueDeclareOk{Queue: q.Name, MessageCount: count(info.Ready), ConsumerCount: uint32(info.Consumers - info.ConsumersCancelled)}, nil
}

// queueDeclaration returns the declaration of a method, or why no queue can be declared so.
func queueDeclaration(q declaration.Resource, m *frame.QueueDeclare) (declaration.Declaration, error) {
	return declaration.OfQueue(q, declaration.Queue{Durable: m.Durable, Exclusive: m.Exclusive, AutoDelete: m.AutoDelete,
		ServerNamed: m.Queue == "", Arguments: m.Arguments})
}

func (c *Channel) user() string { return cmp.Or(c.link.User, access.AnonymousUser) }

// touch reads a queue, and renews its expiry. It fails for an exclusive queue of another connection.
func (c *Channel) touch(ctx context.Context, q declaration.Resource) (touched client.TouchedQueue, err error) {
	if q.Native == "" {
		return touched, client.ErrNotFound
	}
	err = channel.WhileDetached(ctx, func() (err error) {
		touched, err = c.link.Client.TouchQueue(ctx, q.Native)
		return err
	})
	return touched, err
}

// ensureQueue creates a queue, or compares it with the method. It looks before it creates, because that
// needs no right to manage the queue, and usually no log entry.
func (c *Channel) ensureQueue(ctx context.Context, q declaration.Resource, m *frame.QueueDeclare) (client.QueueInfo, error) {
	d, err := queueDeclaration(q, m)
	if err != nil {
		return client.QueueInfo{}, err
	}
	for range maxRounds {
		existing, err := c.touch(ctx, q)
		if err == nil {
			return existing.QueueInfo, c.declareAgain(ctx, q, d, m.Exclusive, existing)
		}
		if !errors.Is(err, client.ErrNotFound) {
			return client.QueueInfo{}, err
		}
		// If another connection was quicker, the next round compares with its queue.
		if created, err := c.create(ctx, q, d, m.Exclusive); created || err != nil && !errors.Is(err, client.ErrOwnerDetached) {
			return client.QueueInfo{}, err
		}
	}
	return client.QueueInfo{}, errContended(q)
}

func errContended(r declaration.Resource) error {
	return frame.Errorf(frame.PreconditionFailed, "other clients keep creating and deleting %s", r)
}

// declareAgain returns why an existing queue is not the declared one, or nil.
func (c *Channel) declareAgain(ctx context.Context, q declaration.Resource, d declaration.Declaration, exclusive bool, existing client.TouchedQueue) error {
	if existing.Rules.Owned != exclusive {
		return client.ErrLocked
	}
	if err := d.CompareQueue(q, &existing.QueueInfo, existing.Labels); err != nil {
		return err
	}
	c.shared.note(ctx, q.Native, existing.Rules)
	if !existing.Rules.DeadLetterRoute.Set || cmp.Or(existing.DeadLetterOwner, access.AnonymousUser) == c.user() {
		return nil
	}
	// Dead letters stop when their owner loses a right. So a program that has changed its user takes them over.
	if _, err := c.create(ctx, q, d, exclusive); !errors.Is(err, client.ErrDenied) {
		return err
	}
	return nil
}

// randomQueue returns a queue with a new name. The name has that of the user, so that a pattern can
// give rights on these queues without those of other users.
func (c *Channel) randomQueue(prefix string) declaration.Resource {
	return c.resource(declaration.KindQueue, prefix+c.user()+"."+rand.Text())
}

// createRandom creates a queue whose name is random, so that it cannot exist.
func (c *Channel) createRandom(ctx context.Context, q declaration.Resource, m *frame.QueueDeclare) error {
	d, err := queueDeclaration(q, m)
	if err == nil {
		_, err = c.create(ctx, q, d, m.Exclusive)
	}
	return err
}

// create creates a queue unless it exists, and reports whether it did.
func (c *Channel) create(ctx context.Context, q declaration.Resource, d declaration.Declaration, exclusive bool) (created bool, err error) {
	o, err := d.Options(q)
	if err != nil {
		return false, err
	}
	o.Owned = exclusive
	if route := o.DeadLetterRoute; route != nil && route.Exchange == "" && route.Key != nil && *route.Key != "" {
		// The broker checks the shard of an exchange. Here the key names the target.
		if err := c.link.Client.CheckSameShard(ctx, q.Native, q.Vhost.Map(*route.Key)); err != nil {
			return false, err
		}
	}
	creation, err := c.link.Client.CreateQueueWithOptions(ctx, q.Native, d.Settings(), o)
	if err != nil || creation != client.Created {
		return false, err
	}
	c.shared.note(ctx, q.Native, o.Rules())
	return true, nil
}

// DeclareReplyQueue creates a queue for direct replies, which ends with its consumer, and returns its name.
func (c *Channel) DeclareReplyQueue(ctx context.Context) (string, error) {
	q := c.randomQueue(channel.DirectReplyTo + ".")
	return q.Name, c.errorAbout(q, c.createRandom(ctx, q, &frame.QueueDeclare{Exclusive: true, AutoDelete: true}))
}

// findReplyQueue answers the declaration of a name for direct replies. It creates nothing: a responder
// asks whether the requester is still there, and Spring asks with the bare name whether the feature exists.
func (c *Channel) findReplyQueue(ctx context.Context, q declaration.Resource) (_ client.QueueInfo, err error) {
	if q.Name != channel.DirectReplyTo {
		_, err = c.link.Client.Queue(ctx, q.Native)
	}
	return client.QueueInfo{Consumers: 1}, err
}

// IsQuorum reports whether a queue was declared as a quorum queue. A queue that cannot be read was not.
func (c *Channel) IsQuorum(ctx context.Context, native string) bool {
	labels, _ := c.link.Client.QueueLabels(ctx, native)
	return declaration.IsQuorum(labels)
}

func (c *Channel) purgeQueue(ctx context.Context, m *frame.QueuePurge) (*frame.QueuePurgeOk, error) {
	q, err := c.queue(m.Queue)
	if err != nil {
		return nil, err
	}
	var purged uint64
	err = channel.WhileDetached(ctx, func() (err error) {
		purged, err = c.link.Client.PurgeQueue(ctx, q.Native)
		return err
	})
	return &frame.QueuePurgeOk{MessageCount: count(purged)}, c.errorAbout(q, err)
}

func (c *Channel) deleteQueue(ctx context.Context, m *frame.QueueDelete) (*frame.QueueDeleteOk, error) {
	q, err := c.queue(m.Queue)
	if err != nil {
		return nil, err
	}
	var deleted uint64
	opts := []client.DeleteOption{client.OnlyReady(), client.CountDeleted(&deleted)}
	if m.IfEmpty {
		opts = append(opts, client.IfEmpty())
	}
	if m.IfUnused {
		opts = append(opts, client.IfUnused())
	}
	switch err := channel.WhileDetached(ctx, func() error { return door.DeleteQueue(ctx, c.link.Client, q.Native, opts...) }); {
	case err == nil, errors.Is(err, client.ErrNotFound):
		return &frame.QueueDeleteOk{MessageCount: count(deleted)}, nil
	case !errors.Is(err, client.ErrInUse), errors.Is(err, client.ErrLocked), errors.Is(err, client.ErrOwnerDetached):
		return nil, c.errorAbout(q, err)
	case m.IfEmpty && (!m.IfUnused || c.hasReady(ctx, q)):
		return nil, frame.Errorf(frame.PreconditionFailed, "%s not empty", q)
	}
	return nil, errInUse(q)
}

func (c *Channel) hasReady(ctx context.Context, q declaration.Resource) bool {
	info, err := c.link.Client.Queue(ctx, q.Native)
	return err == nil && info.Ready > 0
}

func errInUse(r declaration.Resource) error {
	return frame.Errorf(frame.PreconditionFailed, "%s in use", r)
}
