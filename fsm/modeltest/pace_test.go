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

func (q *queue) endInterval(now int64) {
	if now >= q.pace.until {
		q.pace = pace{}
		return
	}
	q.pace.due = now + q.pace.every
	if q.pace.spent == q.acked {
		q.pace.spent--
	}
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
