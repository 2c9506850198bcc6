package amqp

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Many programs declare before each publish, and would wait for the cluster each time. So the reader answers a
// repeated declaration early, with its last answer. These rules keep that safe:
//
//  1. It happens only in a streak, in which the connection sends nothing but declarations and publishes, all on
//     one channel without confirms or transactions.
//  2. The declaration still goes to the leader, and later publishes wait for it in the channel's queue. Equal
//     declarations in one batch of that queue run once, because all of them arrived before the first began.
//  3. Such declarations and publishes are owed: the client takes them for done. They run before any other command of
//     the connection, and even if a declaration or the connection fails.
//  4. A connection that may ack has no streaks. An early answer invites a publish that may be blocked, and the acks
//     that would end the block would wait behind it in the socket.
//  5. Producers throttle themselves by the message count. So a publish must lie between two equal declarations,
//     but at most one that can reach their queue. The count includes the publishes that the streak has sent to the
//     queue, straight or by its own bindings.

const (
	// exactRepeats is how many repeated declarations of a streak wait for the cluster. Short programs get exact counts.
	exactRepeats = 16
	// answerLife is how long an answer is used again. It stops a publisher soon if the cluster does not answer.
	answerLife = 100 * time.Millisecond
	// owedMax is the number of owed commands from which a declaration waits for the cluster again.
	owedMax = 512
	// owedTimeout is how long owed commands delay the timeouts of a lost connection.
	owedTimeout = 30 * time.Second
	// A streak has at most so many different declarations, of at most so many bytes each.
	repeatablesMax     = 16
	repeatableBytesMax = 512
)

// streak is a sequence of declarations and publishes on one channel.
type streak struct {
	channel *openChannel

	mu         sync.Mutex
	known      map[string]*repeatable // by keyOf
	queues     []*repeatable          // those that declare a queue
	sent       map[string]uint64      // for each declared queue, the publishes that lead to it
	publishes  uint64
	repeats    uint64
	inBatch    bool // a publish has come since the last declaration
	unanswered int  // declarations whose client waits for the cluster
}

// repeatable is a declaration of a streak.
type repeatable struct {
	streak *streak
	method frame.Method
	queue  string // that it declares, or ""
	batch  uint64 // in which it last ran as an owed command; only commands use it

	// The mutex of the streak guards these fields.
	publishes  uint64       // of the streak, when the declaration last arrived
	reaching   int          // publishes since then that can reach its queue; counted up to 2
	answer     frame.Method // nil unless it has succeeded last time
	answeredAt time.Time
	counted    uint64 // the publishes of streak.sent that were stored before the answer
}

// earlyAnswer returns the last answer, with a count that includes so many publishes of streak.sent.
func (r *repeatable) earlyAnswer(sent uint64) frame.Method {
	last, ok := r.answer.(*frame.QueueDeclareOk)
	if !ok {
		return r.answer
	}
	answer := *last
	answer.MessageCount = uint32(min(uint64(last.MessageCount)+sent-r.counted, math.MaxUint32))
	return &answer
}

// isRepeatable reports whether a method waits for an answer, and creates the same thing each time.
func isRepeatable(method frame.Method) bool {
	switch m := method.(type) {
	case *frame.QueueDeclare:
		name := vhost.Clean(m.Queue)
		return !m.NoWait && !m.Passive && name != "" && !strings.HasPrefix(name, channel.DirectReplyTo)
	case *frame.ExchangeDeclare:
		return !m.NoWait && !m.Passive
	case *frame.QueueBind:
		return !m.NoWait && m.Queue != ""
	case *frame.ExchangeBind:
		return !m.NoWait
	}
	return false
}

// keyOf returns the bytes of a repeatable method with its arguments, which come last, in order. Go's client sends
// them in another order each time.
func keyOf(method frame.Method, payload []byte) string {
	var arguments table.Table
	switch m := method.(type) {
	case *frame.QueueDeclare:
		arguments = m.Arguments
	case *frame.ExchangeDeclare:
		arguments = m.Arguments
	case *frame.QueueBind:
		arguments = m.Arguments
	case *frame.ExchangeBind:
		arguments = m.Arguments
	}
	return string(bytes.TrimSuffix(payload, arguments)) + string(arguments.Sorted())
}

// endStreak waits for the owed commands. The reader calls it before it submits any command outside the streak.
func (c *wire091) endStreak() {
	if c.streak != nil {
		c.streak = nil
		c.shared.Inflow.Arrived()
		c.changes.await(c.ending, c.owesNothing)
	}
}

func (c *wire091) owesNothing() bool { return c.owed.Load() == 0 }

// awaitOwed lets the owed commands of a client that has left outlast an election.
func (c *wire091) awaitOwed() {
	ctx, cancel := context.WithTimeout(c.port.stopping, owedTimeout)
	defer cancel()
	c.changes.await(ctx.Done(), c.owesNothing)
}

// notePublish adds a publish to the streak or ends the streak, on the reader.
func (ch *openChannel) notePublish(publish *command) {
	s := ch.conn.streak
	if s == nil || s.channel != ch {
		ch.conn.endStreak()
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publishes++
	m := &ch.content.publish
	for _, r := range s.queues {
		if r.reaching < 2 && s.canReach(m, r.queue) {
			r.reaching++
		}
	}
	s.inBatch = true
	for queue := range s.sent {
		if s.leadsTo(m, queue) {
			s.sent[queue]++
		}
	}
	if s.unanswered == 0 && !ch.conn.owesNothing() {
		s.owe(publish)
	}
}

// leadsTo reports whether the default exchange or a binding of the streak leads a publish to a queue.
func (s *streak) leadsTo(m *frame.BasicPublish, queue string) bool {
	if m.Exchange == "" {
		return vhost.Clean(m.RoutingKey) == queue
	}
	bound, fanout := false, m.Exchange == "amq.fanout"
	for _, r := range s.known {
		switch d := r.method.(type) {
		case *frame.ExchangeDeclare:
			fanout = fanout || (d.Exchange == m.Exchange && d.Type == "fanout")
		case *frame.QueueBind:
			if d.Exchange == m.Exchange && vhost.Clean(d.Queue) == queue {
				if mayMatch(d.RoutingKey, m.RoutingKey) {
					return true
				}
				bound = true
			}
		}
	}
	return bound && fanout
}

// canReach reports whether a publish may go to a queue. One through an exchange may go anywhere, unless the streak
// has bound the queue, and its bindings lead the message only to other queues.
func (s *streak) canReach(m *frame.BasicPublish, queue string) bool {
	if m.Exchange == "" {
		return vhost.Clean(m.RoutingKey) == queue
	}
	if s.inBatch { // the queue may have bindings that the streak does not know, and a batch could overflow it
		return true
	}
	var bound, elsewhere, otherKey bool
	byKey := m.Exchange == "amq.direct" || m.Exchange == "amq.topic"
	for _, r := range s.known {
		switch d := r.method.(type) {
		case *frame.ExchangeBind:
			return true
		case *frame.ExchangeDeclare:
			byKey = byKey || (d.Exchange == m.Exchange && (d.Type == "direct" || d.Type == "topic"))
		case *frame.QueueBind:
			own := vhost.Clean(d.Queue) == queue
			bound = bound || own
			switch {
			case d.Exchange != m.Exchange:
			case !own:
				elsewhere = true
			case mayMatch(d.RoutingKey, m.RoutingKey):
				return true
			default:
				otherKey = true
			}
		}
	}
	return !bound || !elsewhere || (otherKey && !byKey)
}

// mayMatch compares the key of a binding with a routing key, up to its first wildcard.
func mayMatch(pattern, key string) bool {
	if i := strings.IndexAny(pattern, "*#"); i >= 0 {
		return strings.HasPrefix(key+".", pattern[:i])
	}
	return pattern == key
}

// noteMethod is like notePublish for any other method. It answers the method if it may.
func (ch *openChannel) noteMethod(cmd *command, payload []byte) {
	c := ch.conn
	switch m := cmd.method.(type) {
	case *frame.BasicConsume:
		c.mayAck = c.mayAck || !m.NoAck
	case *frame.BasicGet:
		c.mayAck = c.mayAck || !m.NoAck
	}
	if c.mayAck || ch.confirms || ch.transacts || len(payload) > repeatableBytesMax || !isRepeatable(cmd.method) {
		c.endStreak()
		return
	}
	if s := c.streak; s == nil || s.channel != ch || !s.add(cmd, payload) {
		c.endStreak()
		c.streak = &streak{channel: ch, known: map[string]*repeatable{}, sent: map[string]uint64{}}
		c.streak.add(cmd, payload)
	}
}

// add takes a declaration, and returns false if the streak has too many.
func (s *streak) add(cmd *command, payload []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inBatch = false
	key := keyOf(cmd.method, payload)
	r := s.known[key]
	if r == nil {
		if len(s.known) == repeatablesMax {
			return false
		}
		r = &repeatable{streak: s, method: cmd.method, publishes: s.publishes}
		s.known[key] = r
		if m, ok := cmd.method.(*frame.QueueDeclare); ok {
			r.queue = vhost.Clean(m.Queue)
			s.queues = append(s.queues, r)
			if _, declared := s.sent[r.queue]; !declared {
				s.sent[r.queue] = 0
			}
		}
	}
	publishedOnce := r.publishes < s.publishes && r.reaching <= 1
	if publishedOnce {
		s.repeats++
	}
	cmd.repeatable, cmd.sentBefore = r, s.sent[r.queue]
	r.publishes, r.reaching = s.publishes, 0
	if publishedOnce && r.answer != nil && time.Since(r.answeredAt) < answerLife && s.mayAnswerEarly() {
		s.owe(cmd)
		s.channel.Send(r.earlyAnswer(cmd.sentBefore))
	} else {
		s.unanswered++
	}
	return true
}

func (s *streak) mayAnswerEarly() bool {
	c := s.channel.conn
	return s.repeats > exactRepeats && s.unanswered == 0 && c.owed.Load() < owedMax && !c.blocked.Load()
}

func (s *streak) owe(cmd *command) {
	cmd.owedBy = s
	s.channel.conn.owed.Add(1)
}

// endsOf returns the streak's declarations of the queues and exchanges that a binding names.
func (s *streak) endsOf(binding frame.Method) (ends []frame.Method) {
	var source, exchange, queue string
	switch m := binding.(type) {
	case *frame.QueueBind:
		source, queue = m.Exchange, m.Queue
	case *frame.ExchangeBind:
		source, exchange = m.Source, m.Destination
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.known {
		q, isQueue := r.method.(*frame.QueueDeclare)
		x, isExchange := r.method.(*frame.ExchangeDeclare)
		if r.answer != nil && ((isQueue && q.Queue == queue) || (isExchange && (x.Exchange == source || x.Exchange == exchange))) {
			ends = append(ends, r.method)
		}
	}
	return ends
}

// declare runs a declaration of a streak and keeps its answer, unless its count may lack earlier publishes. It also
// sends the answer, unless the reader has.
func (ch *openChannel) declare(ctx context.Context, c command) error {
	exact := c.owedBy == nil || c.sentBefore == 0 || ch.flushesSoon(ctx)
	answer, err := ch.handler.Declare(ctx, c.method)
	r, s := c.repeatable, c.repeatable.streak
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		r.answer = nil
		return err
	}
	if exact {
		r.answer, r.answeredAt, r.counted = answer, time.Now(), c.sentBefore
	}
	if c.owedBy == nil {
		s.unanswered--
		ch.Send(answer)
	}
	return nil
}

// flushesSoon waits a moment for the channel's publishes, and reports whether they are stored. A blocked publish
// must not hold up the owed commands. One that fails closes the channel by itself.
func (ch *openChannel) flushesSoon(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, answerLife)
	defer cancel()
	return ch.handler.Flush(ctx) == nil
}

// runOwed runs an owed command, unless an earlier publish has failed.
func (ch *openChannel) runOwed(ctx context.Context, c command) {
	defer ch.conn.owed.Add(-1)
	if f := ch.failure.Load(); ch.finished || (f != nil && f.cause == new(frame.BasicPublish).ID()) {
		return
	}
	run := ch.handle
	if c.repeatable != nil {
		run = ch.redeclare
	}
	if err := run(ctx, c); err != nil {
		ch.fail(err, c.method.ID())
	}
}

// redeclare runs a declaration that was answered early.
func (ch *openChannel) redeclare(ctx context.Context, c command) error {
	last := cmp.Or(c.repeatable.queue, ch.handler.LastQueue())
	defer ch.handler.SetLastQueue(last)
	if c.repeatable.batch == ch.batch {
		return nil
	}
	c.repeatable.batch = ch.batch
	err := ch.declare(ctx, c)
	if err == nil || channel.ErrorOf(err).Code != frame.NotFound {
		return err
	}
	// An end of the binding may have been deleted after the early answer, which is no fault of the client.
	for _, end := range c.owedBy.endsOf(c.method) {
		if _, err := ch.handler.Declare(ctx, end); err != nil {
			return err
		}
	}
	return ch.declare(ctx, c)
}
