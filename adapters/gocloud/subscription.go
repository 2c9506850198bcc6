package ferrypubsub

import (
	"context"
	"errors"
	"sync"
	"time"

	"gocloud.dev/gcerrors"
	"gocloud.dev/pubsub"
	"gocloud.dev/pubsub/batcher"
	"gocloud.dev/pubsub/driver"

	"github.com/ferrymq/ferrymq/client"
)

const (
	// receiveWait is the longest wait that Go Cloud allows for ReceiveBatch.
	receiveWait = time.Second
	// closeWait limits the wait for the cluster in Close, which has no context.
	closeWait = 5 * time.Second
	// settleBatches is how many batches of acks and nacks may be unanswered.
	settleBatches = 4
)

// OpenSubscription returns a Subscription that consumes a queue from its first Receive on. The client
// extends the lease of a message until it is acked or nacked. At most 32 messages are unsettled at a
// time, unless opts has client.WithPrefetch. Shutdown returns them to the queue, and leaves conn open.
func OpenSubscription(conn *client.Conn, queue string, opts ...client.ConsumeOption) *pubsub.Subscription {
	s := newSubscription(conn, queue, opts)
	s.portable = pubsub.NewSubscription(s, nil, &batcher.Options{MaxHandlers: settleBatches})
	return s.portable
}

type subscription struct {
	shared
	queue  string
	opts   []client.ConsumeOption
	life   context.Context // of the receiver
	cancel context.CancelFunc

	portable *pubsub.Subscription // that uses this driver; nil in Go Cloud's conformance tests

	mu       sync.Mutex // held while the receiver is attached
	receiver *client.Receiver
}

func newSubscription(conn *client.Conn, queue string, opts []client.ConsumeOption) *subscription {
	s := &subscription{shared: shared{conn}, queue: queue, opts: opts}
	s.life, s.cancel = context.WithCancel(context.Background())
	return s
}

// attach returns the receiver, and creates it at the first call: Go Cloud wants a missing queue to be
// an error of Receive.
func (s *subscription) attach() (r *client.Receiver, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.receiver == nil {
		s.receiver, err = s.conn.NewReceiver(s.life, s.queue, s.opts...)
	}
	return s.receiver, err
}

func (s *subscription) ReceiveBatch(ctx context.Context, n int) ([]*driver.Message, error) {
	r, err := s.attach()
	if err != nil {
		return nil, err
	}
	wait, cancel := context.WithTimeout(ctx, receiveWait)
	defer cancel()
	deliveries, err := r.Receive(wait, n)
	if errors.Is(err, context.DeadlineExceeded) && wait.Err() != nil {
		return nil, ctx.Err()
	}
	messages := make([]*driver.Message, len(deliveries))
	for i, d := range deliveries {
		metadata := make(map[string]string, len(d.Header))
		for name := range d.Header {
			metadata[name] = d.Header.Get(name)
		}
		messages[i] = &driver.Message{LoggableID: d.ID.String(), Body: d.Body, Metadata: metadata, AckID: d, AsFunc: as(d)}
	}
	return messages, err
}

func (*subscription) SendAcks(ctx context.Context, ids []driver.AckID) error {
	return settle(ctx, ids, (*client.Delivery).AckAsync)
}

func (*subscription) CanNack() bool { return true }

func (s *subscription) SendNacks(ctx context.Context, ids []driver.AckID) error {
	why := client.WithError("nacked through Go Cloud")
	if s.hasEnded() { // from Go Cloud 0.51 on, Shutdown nacks the messages that Receive has not returned
		why = client.WithReason(client.ReasonShutdown)
	}
	return settle(ctx, ids, func(d *client.Delivery, done func(error)) { d.NackAsync(done, why) })
}

// hasEnded reports whether Shutdown has begun. Go Cloud tells a driver only afterwards, but Receive returns that
// error before it looks at its context.
func (s *subscription) hasEnded() bool {
	if s.portable == nil {
		return false
	}
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := s.portable.Receive(ended)
	return gcerrors.Code(err) == gcerrors.FailedPrecondition
}

// settle settles all deliveries and waits for the answers. A lost lease is no error, because an error
// ends the Subscription: the message was settled before, or is delivered again.
func settle(ctx context.Context, ids []driver.AckID, start func(*client.Delivery, func(error))) (failed error) {
	answers := make(chan error, len(ids))
	for _, id := range ids {
		start(id.(*client.Delivery), func(err error) { answers <- err })
	}
	for range ids {
		select {
		case err := <-answers:
			if failed == nil && !isAny(err, client.ErrLeaseLost, client.ErrSessionExpired) {
				failed = err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return failed
}

// IsRetryable reports whether the cluster was only out of reach. A settle can be repeated safely.
func (*subscription) IsRetryable(err error) bool {
	return !isAny(err, client.ErrClosed, client.ErrDenied) &&
		isAny(err, client.ErrTimeout, client.ErrNoLeader, client.ErrBusy, client.ErrUnknownOutcome)
}

func (s *subscription) Close() error {
	s.cancel() // ends an attach that is under way
	s.mu.Lock()
	r := s.receiver
	s.mu.Unlock()
	if r == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeWait)
	defer cancel()
	return r.Close(ctx)
}
