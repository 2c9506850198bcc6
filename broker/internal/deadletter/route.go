package deadletter

import (
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// Letters go through an exchange by a Commit, which removes them and routes their copies, all or
// nothing. Only its result shows that a queue behind the exchange is full. So after a refusal the
// forwarder tries the oldest letter alone, with growing pauses, and the others wait behind it.

const (
	routeLetters = api.MaxItems / 2 // in one commit; each is a settle and a message
	routeGrowth  = 4                // a commit may have so many times the letters of the last one that succeeded
	// unreadableLetters is how many letters that this node cannot read hold up no later one.
	unreadableLetters = 100
)

// pace is the state of the forwarder's attempts to route the letters of one queue.
type pace struct {
	letters int           // limit of the next commit; 0: routeLetters
	pause   time.Duration // after the last refusal; 0: there was none
}

func (p *pace) limit() int {
	if p.letters == 0 {
		return routeLetters
	}
	return p.letters
}

// Obstacle is why dead letters of a queue are not forwarded, if the state does not show it.
type Obstacle struct {
	Kind    string // api.ExplainTargetFull, -Denied or -Missing for an exchange; -Taken for a target
	Name    string // the exchange or target, or for the default exchange the queue that is denied
	Letters uint64 // whose IDs are taken
}

// Obstacle returns what has stopped the last attempt to forward the letters of a queue, if this node leads.
// It does not read the state.
func (f *Forwarder) Obstacle(queueID uint64) (Obstacle, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	o, ok := f.obstacles[queueID]
	return o, ok
}

func (f *Forwarder) setObstacle(queueID uint64, o Obstacle) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if o.Kind == "" {
		delete(f.obstacles, queueID)
	} else {
		f.obstacles[queueID] = o
	}
}

// commitOf returns the commit for the next letters of a queue, or nil if the first must wait.
func (f *Forwarder) commitOf(m *move, r *fsm.RoutedLetters, rules *access.Rules) *command.Commit {
	w := rewriter{
		route: m.Route, queue: r.Queue, queueID: m.queueID, messageMax: f.o.MessageMax,
		queueName: originalName(r.Queue, r.QueueLabels), exchangeName: originalName(m.Route.Exchange, r.ExchangeLabels),
	}
	f.o.View(func(s *fsm.View) { w.trails = s.Version().KeepsTrails() })
	denied := func(key string) bool { // behind the default exchange, each queue needs the right
		return m.Route.Exchange == "" && key != "" && m.Owner != "" && !rules.May(m.Owner, access.Publish, key)
	}
	var settles []api.SettleItem
	var messages []byte
	var obstacle Obstacle
	for i := 0; i < len(r.Letters) && len(settles) < f.queues[m.queueID].pace.limit(); i++ {
		letter := &r.Letters[i]
		c, err := w.read(letter)
		if err != nil {
			f.o.Unreadable(letter.ID, err)
			continue
		}
		to, data := c.to, c.record
		f.o.View(func(s *fsm.View) { to.Except = append(to.Except, s.QueueNames(c.trail)...) })
		if at := slices.IndexFunc(to.Keys, denied); at >= 0 {
			obstacle = Obstacle{Kind: api.ExplainTargetDenied, Name: to.Keys[at]}
			break
		}
		size := to.Size() + len(data)
		if len(settles) > 0 && len(messages)+size > api.MaxOperationBytes {
			break
		}
		messages = append(to.AppendTo(wire.AppendBytesLen(messages, size)), data...)
		settles = append(settles, r.Settle(letter))
	}
	if m.routed = len(settles); m.routed == 0 {
		f.wait(m.queueID, obstacle)
		return nil
	}
	return &command.Commit{Settles: settles, Publishes: []command.CommitPublish{{Count: uint32(m.routed), Records: messages}}}
}

// finishCommit counts the letters that a commit has routed and dropped, or prepares the next attempt.
func (f *Forwarder) finishCommit(m *move, r *transport.Result) {
	p := &f.queues[m.queueID].pace
	if r.Code.Accepted() { // also if full queues have dropped all copies
		dropped := 0
		for i := range r.Items {
			if r.Items[i].Code == api.CodeUnroutable {
				dropped++
			}
		}
		f.o.Moved(m.routed - dropped)
		f.o.Dropped(dropped)
		*p = pace{letters: min(routeGrowth*p.limit(), routeLetters)}
		f.setObstacle(m.queueID, Obstacle{})
		return
	}
	f.o.Logger.Debug("dead letters not routed", "queue", m.From, "exchange", m.To, "code", r.Code.String(), "detail", r.Detail)
	if p.letters = 1; m.routed > 1 {
		f.Changed([]uint64{m.queueID})
		return
	}
	var obstacle Obstacle
	switch {
	case r.Code == api.CodeRefused, r.Code == api.CodeTooLarge:
		obstacle = Obstacle{Kind: api.ExplainTargetFull, Name: m.To}
	case r.Cause == api.CauseOtherShard:
		obstacle = Obstacle{Kind: api.ExplainTargetMissing, Name: m.To}
	}
	f.wait(m.queueID, obstacle)
}

// wait makes a queue pause, twice as long as the last time and at most for refusedPause.
func (f *Forwarder) wait(queueID uint64, o Obstacle) {
	q := f.queues[queueID]
	q.pace.pause = min(max(2*q.pace.pause, recheckEvery/2), refusedPause)
	q.notBefore = time.Now().Add(q.pace.pause)
	f.setObstacle(queueID, o)
}
