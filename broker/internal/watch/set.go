package watch

import (
	"context"
	"errors"
	"sync"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// ErrReplaced ends a waiting watch that its client has replaced or withdrawn.
var ErrReplaced = errors.New("the watch was replaced")

// Set has the unanswered watches of a connection. The zero value is empty.
type Set struct {
	mu      sync.Mutex
	count   int                                 // all unanswered watches
	waiting map[string]*context.CancelCauseFunc // by queue: the watches with a wait; pointers, so that they can be compared
}

// Add counts a watch until done is called, and returns its context. A watch with a wait replaces
// the one that waits for the same queue.
func (s *Set) Add(ctx context.Context, m transport.Watch) (_ context.Context, done func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.count >= api.MaxWatches {
		return nil, nil, transport.Errorf(api.CodeBusy, "the connection has %d unanswered watches", s.count)
	}
	s.count++
	ctx, end := context.WithCancelCause(ctx)
	if m.WaitMs > 0 { // a watch without a wait only asks whether there are messages now
		s.end(m.Queue, ErrReplaced)
		if s.waiting == nil {
			s.waiting = map[string]*context.CancelCauseFunc{}
		}
		s.waiting[m.Queue] = &end
	}
	return ctx, func() {
		end(nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.count--
		if s.waiting[m.Queue] == &end { // otherwise it was ended, and a newer watch may have its place
			delete(s.waiting, m.Queue)
		}
	}, nil
}

// Len returns the number of unanswered watches.
func (s *Set) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.count
}

// End ends the context of the watch that waits for a queue, if there is one.
func (s *Set) End(queue string, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end(queue, cause)
}

// end is End for a caller that holds s.mu.
func (s *Set) end(queue string, cause error) {
	if end := s.waiting[queue]; end != nil {
		(*end)(cause)
		delete(s.waiting, queue)
	}
}

// Queues returns the queues for which watches wait.
func (s *Set) Queues() (queues []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for queue := range s.waiting {
		queues = append(queues, queue)
	}
	return queues
}
