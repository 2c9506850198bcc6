package fsm

import (
	"fmt"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// The leader paces a queue (pace.go) only after it has seen its failures or leases. With a thousand queues, that one
// batch of each would fill the memory. So the leader also brakes the whole shard (command.Brake):
//
//  1. A queue without a recent ack gets only a window of leases. Then it is paced until it has an ack or fewer leases.
//     Its worker may be collecting a batch, so the leader can let it take more, step by step.
//  2. The paced queues get their tokens in turn, so that many of them grow no faster than a few.
//  3. A length limit makes only one dead letter for each new message, and none above twice the limit. The rest waits.
//  4. The brake ends unless the leader repeats its command.

// brake is the last command.Brake, with times on the lease clock. It is zero while the shard does not brake.
type brake struct {
	until, ackedAfter int64
	window, every     uint32
}

const (
	brakeMillis = 5000 // how long a command lasts
	// brakeLookMillis is the interval of a queue at its window. The leader gets an entry this often, to repeat its command.
	brakeLookMillis = 1000
)

func (b *brake) on() bool { return b.until != 0 }

// setBrake begins or prolongs the brake.
func (s *state) setBrake(c *command.Brake) Result {
	switch {
	case !s.version.Brakes():
		return Result{Code: api.CodeUnsupported, Detail: "the brake needs machine version 10"}
	case c.Window == 0 || c.EveryMillis == 0:
		return Result{Code: api.CodeInvalid, Detail: "the window and the interval must be above 0"}
	case len(c.Widened) > api.MaxItems:
		return Result{Code: api.CodeInvalid, Detail: "the brake names too many queues"}
	}
	now := s.clock.LeaseMillis
	s.brake = brake{until: now + brakeMillis, ackedAfter: max(0, now-int64(c.AckedMillis)), window: c.Window, every: c.EveryMillis}
	for _, id := range c.Widened {
		if q := s.queue(id); q != nil && q.pace != nil {
			q.pace.tokens = max(q.pace.tokens, Widening(uint64(q.leased.Len())))
			s.deliverLater(q)
		}
	}
	return Result{}
}

// Widening returns the tokens that a queue with so many leases gets if a brake names it.
func Widening(leased uint64) uint64 { return min(leased, api.MaxItems) }

// expireBrake ends a brake that has run out, and lets the trims go on.
func (s *state) expireBrake() {
	if !s.brake.on() || s.clock.LeaseMillis < s.brake.until {
		return
	}
	s.brake = brake{}
	s.queues.Scan(func(_ uint64, q *queue) bool {
		s.markOverfull(q)
		return true
	})
}

// hasWindow reports whether rule 1 applies to a queue.
func (s *view) hasWindow(q *queue) bool { return s.brake.on() && q.ackedAt <= s.brake.ackedAfter }

func (s *view) atWindow(q *queue) bool {
	return s.hasWindow(q) && q.leased.Len() >= int(s.brake.window)
}

// stopsAtWindow paces a queue at its window, before the first delivery of a message. It reports whether that waits.
func (s *state) stopsAtWindow(q *queue, m *message) bool {
	if q.pace == nil && m.attempts == 0 && s.atWindow(q) {
		q.pace = &pace{every: brakeLookMillis, until: s.clock.LeaseMillis}
		s.timers.move(timerPace, q.id, &q.pace.due, s.clock.LeaseMillis+brakeLookMillis)
	}
	return q.awaitsPace(m)
}

// hasTurn reports whether a paced queue gets a token for the interval that ends now. Its turn comes once in b.every.
func (b *brake) hasTurn(q *queue, now int64) bool {
	const spread = 2654435761                        // a large prime, so that queues with near IDs have distant turns
	lasted := int64(q.pace.every) + now - q.pace.due // the entry may be late
	return !b.on() || (uint64(now)+q.id*spread)%uint64(b.every) < uint64(lasted)
}

// limitsTrims reports whether rule 3 applies to a queue. A limit that deletes its overflow frees memory.
func (s *view) limitsTrims(q *queue) bool { return s.brake.on() && !q.dropsDead(api.DeathOverflow) }

func (s *view) waitsToTrim(q *queue) bool { return s.limitsTrims(q) && q.overfull() }

// forgetAcks is for the change to the first version with a brake. No older snapshot has ackedAt, so replicas differ.
// It changes every queue, because work.changed must be the same on all of them.
func (s *state) forgetAcks() {
	for _, id := range s.queues.Keys() {
		s.queue(id).ackedAt = 0
	}
}

// append writes the brake to a snapshot, and readBrake reads it.
func (b *brake) append(to []byte) []byte {
	to = wire.AppendInt(wire.AppendInt(to, b.until), b.ackedAfter)
	return wire.AppendUint(wire.AppendUint(to, uint64(b.window)), uint64(b.every))
}

func readBrake(c *wire.Cursor) brake {
	return brake{until: readDeadline(c), ackedAfter: readDeadline(c), window: c.Uint32(), every: c.Uint32()}
}

// checkBrake checks that a brake has its figures, and will end.
func (s *checker) checkBrake() error {
	if b := s.brake; b.on() && (b.window == 0 || b.every == 0 || b.until > s.clock.LeaseMillis+brakeMillis) {
		return fmt.Errorf("brake %+v", b)
	}
	return nil
}
