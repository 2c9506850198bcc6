package watch

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// leaderWait is how long a watch waits for a leader before it is refused. Otherwise thousands of
	// watches would be repeated ten times a second during an election.
	leaderWait = 500 * time.Millisecond

	// answerTimeout is how long a watch may take besides its wait.
	answerTimeout = 10 * time.Second

	// wantMax limits Watch.Want, the number of messages that a watch asks for.
	wantMax = 1 << 16
)

// ShardOptions are the options of a Shard. All are required.
type ShardOptions struct {
	Node  string // the name of this node
	Group Group
	Relay *Relay

	// Leader returns the name of the leader, which may be this node, or an error if none is reachable.
	Leader func() (string, error)
}

// Shard takes the watches of this node's clients to the leader of one group. A watch waits until a queue has
// messages to take (see doc.go). A Shard needs no replica on this node.
type Shard struct {
	o      ShardOptions
	board  *board                        // has the waiting watches while this node leads
	polled atomic.Pointer[leadersAnswer] // caches the leader's list of polled queues; nil: no leader was asked yet

	mu       sync.Mutex
	route    context.Context // ends when the leader or the link to it changes
	endRoute context.CancelFunc
}

// NewShard returns a Shard without watches.
func NewShard(o ShardOptions) *Shard {
	s := &Shard{o: o, board: newBoard(o.Group)}
	s.route, s.endRoute = context.WithCancel(context.Background())
	return s
}

// RouteChanged ends all watches with CodeNoLeader, so that their clients repeat them. It returns at once.
func (s *Shard) RouteChanged() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endRoute()
	s.route, s.endRoute = context.WithCancel(context.Background())
}

// Applied is called after each entry of this leader. It wakes the watches of the queues that have changed. It also
// notes the queues that had a take as polled, so that operators see that they are read (polled.go).
func (s *Shard) Applied(a fsm.Activity) {
	s.board.takenFrom(a.TakenFrom)
	s.board.changed(a.Changed)
}

// Waiting returns the number of watches that wait at this leader.
func (s *Shard) Waiting() int {
	s.board.mu.Lock()
	defer s.board.mu.Unlock()
	return s.board.waiting
}

// WaitingByQueue reports the number of watches that wait for each queue. report must not call the Shard.
func (s *Shard) WaitingByQueue(report func(queue string, watches int)) {
	s.board.mu.Lock()
	defer s.board.mu.Unlock()
	for _, q := range s.board.queues {
		if n := q.watches.Len(); n > 0 {
			report(q.name, n)
		}
	}
}

// leader returns the leader, and a context that ends when that may be outdated.
func (s *Shard) leader() (node string, route context.Context, err error) {
	s.mu.Lock()
	// The route is read before the leader, so that a change in between ends it.
	route = s.route
	s.mu.Unlock()
	node, err = s.o.Leader()
	return node, route, err
}

// Watch answers the watch of a client. If ctx ends, the error is its cause.
func (s *Shard) Watch(ctx context.Context, m transport.Watch) (transport.WatchReply, error) {
	node, route, err := s.leader()
	if err != nil { // no leader: wait a moment for one, and try once more
		select {
		case <-route.Done():
		case <-time.After(leaderWait):
		case <-ctx.Done():
			return transport.WatchReply{}, context.Cause(ctx)
		}
		if node, route, err = s.leader(); err != nil {
			return transport.WatchReply{}, err
		}
	}
	m.Group = s.o.Group.ID()
	ctx, cancel := limit(ctx, route, m)
	defer cancel()
	if node == s.o.Node {
		return s.decide(ctx, m)
	}
	return s.o.Relay.forward(ctx, node, m)
}

// watchForPeer answers a watch that another node has forwarded.
func (s *Shard) watchForPeer(ctx context.Context, m transport.Watch) (transport.WatchReply, error) {
	node, route, _ := s.leader() // after an error, node is not this node either
	if node != s.o.Node {
		return transport.WatchReply{}, transport.Errorf(api.CodeNotLeader, "node %s does not lead group %d", s.o.Node, m.Group)
	}
	ctx, cancel := limit(ctx, route, m)
	defer cancel()
	return s.decide(ctx, m)
}

var (
	errRouteChanged = transport.Errorf(api.CodeNoLeader, "the leader has changed, or the link to it was lost")
	errSilent       = transport.Errorf(api.CodeNoLeader, "the leader has not answered a watch in time")
)

// limit returns a context that also ends with the route, and if the answer is overdue.
func limit(ctx, route context.Context, m transport.Watch) (context.Context, context.CancelFunc) {
	ctx, end := context.WithCancelCause(ctx)
	stop := context.AfterFunc(route, func() { end(errRouteChanged) })
	overdue := time.AfterFunc(waitOf(m)+answerTimeout, func() { end(errSilent) })
	return ctx, func() {
		stop()
		overdue.Stop()
		end(nil)
	}
}

func waitOf(m transport.Watch) time.Duration {
	return time.Duration(min(m.WaitMs, api.MaxWatchMillis)) * time.Millisecond
}

// decide answers a watch on the leader. A node that has lost the leadership without noticing may have an old state.
// That matters only if a watch without a wait finds nothing, because its client concludes that the queue is empty.
// So only then does decide verify the leadership, and look again. Any other answer is followed by a take or by
// another watch.
func (s *Shard) decide(ctx context.Context, m transport.Watch) (transport.WatchReply, error) {
	want := int(min(m.Want, wantMax))
	if m.WaitMs > 0 {
		return s.board.wait(ctx, m, want)
	}
	if r := s.board.ask(m, want); r.Messages > 0 || r.Gone {
		return r, nil
	}
	err := s.o.Group.Verify(ctx)
	if err != nil && ctx.Err() == nil { // if ctx has ended, its cause is returned below instead
		return transport.WatchReply{}, err
	}
	r := s.board.ask(m, want)
	// ctx ends with the route. If it has ended, the replica may have been replaced since Verify, and r proves nothing.
	return r, context.Cause(ctx)
}
