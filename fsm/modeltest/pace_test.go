package modeltest

import (
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// pace limits the first deliveries of a queue. It is zero if the queue is not paced.
type pace struct {
	every, due, until int64
	spent             uint64 // the queue has a token for each ack beyond this number

	// overlooked is set from the detach of a consumer until the next delivery. Before the brake, the machine does not
	// look then for retries that have waited behind a message of that consumer's group.
	overlooked bool
}

func (m *Model) setPace(x *command.Pace) Outcome {
	q, now, every := m.queues[x.Queue], m.clock.LeaseMillis, int64(x.EveryMillis)
	switch {
	case m.version < 8:
		return answer(api.CodeUnsupported)
	case every == 0:
		return answer(api.CodeInvalid)
	case q == nil:
		return answer(api.CodeNotFound)
	case q.pace.due == 0:
		q.pace = pace{due: now + every, spent: q.acked}
	}
	q.pace.every, q.pace.until = every, now+2*every+10_000
	return answer(api.CodeOK)
}

// endInterval gives a token or ends the pacing. The model has too few queues to reach the limit of ends in an entry.
func (m *Model) endInterval(q *queue) {
	now := m.clock.LeaseMillis
	if now >= q.pace.until && !m.atWindow(q) {
		q.pace = pace{}
		return
	}
	if q.pace.spent == q.acked && m.hasTurn(q) {
		q.pace.spent--
	}
	q.pace.due = now + q.pace.every
}

func (q *queue) awaitsPace(msg *message) bool {
	return q.pace.due != 0 && q.pace.spent == q.acked && msg.attempts == 0 && !q.breaker.probing()
}

func (q *queue) spendPace(msg *message) {
	if q.pace.due != 0 && q.pace.spent != q.acked && msg.attempts == 0 {
		q.pace.spent++
	}
}

func (g *generator) pace(t *rapid.T) Command {
	return Command{Command: &command.Pace{Queue: g.queue(t), EveryMillis: choose[uint32](t, "interval", 0, 100, 1000, 10_000, 10_000)}}
}
