package client

import (
	"crypto/rand"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// When a link breaks, the client cannot know which of its unanswered operations were applied. A session
// solves that. It numbers its operations, and the shard's Raft group remembers the result of each
// number. So the client simply sends them again under the same numbers, and none is applied twice.
//
// Each operation also carries answeredThrough, the number up to which the client has all answers. The
// group may forget those results. For example, 5, 6 and 7 are sent, and the answers to 5 and 7 arrive:
// answeredThrough is 5. The link breaks, and on the next link the session resends only 6. With its
// answer, answeredThrough becomes 7.
//
// A session is attached to one link at a time, with an epoch that rises for each link. The group fences
// (refuses) a lower epoch. Another process takes a session over by attaching with a higher epoch (see
// WithSession and owner).

const (
	// windowItems limits the messages and settles in unanswered operations. A group keeps
	// the results of at most 16,384 for a session.
	windowItems = 16000
)

// identity is the ID of a session and the secret that proves its ownership.
type identity struct{ id, secret [16]byte }

func newIdentity() identity {
	var i identity
	rand.Read(i.id[:]) // never fails
	rand.Read(i.secret[:])
	return i
}

// owner is the identity that the sessions of a Conn have in all shards, so that WithSession can take
// over all of them.
type owner struct {
	mu       sync.Mutex
	identity identity
	// claim is the epoch with which WithSession takes the session over. It is the same in every shard, so
	// of two competing processes the same one wins everywhere. It may rise until a shard connection has
	// attached with it. Then final is set.
	claim uint64
	final bool
}

func (o *owner) current() identity {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.identity
}

// replace returns the identity that follows old. It makes a new one only for the first shard connection
// that asks, so all of them get the same.
func (o *owner) replace(old identity) identity {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.identity == old {
		o.identity = newIdentity()
	}
	return o.identity
}

// outbid returns the epoch with which to take over a session that has the given epoch. It returns false
// if the claim is final and not above that epoch: a later process has taken the session over.
func (o *owner) outbid(epoch uint64, now time.Time) (claim uint64, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if epoch >= o.claim && !o.final {
		o.claim = nextEpoch(epoch, now)
	}
	return o.claim, epoch < o.claim
}

// confirm makes the claim final after a shard connection has attached with an epoch. It returns false if the
// epoch is below the claim, which another shard connection has raised in the meantime.
func (o *owner) confirm(epoch uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	ok := epoch > 0 && epoch >= o.claim // 0 is the epoch of a session that was never attached
	o.final = o.final || ok
	return ok
}

// nextEpoch returns an epoch above the given one, for taking over a session. The shard that answers
// first may not know the former holder, so the epoch is also above the current time, counted in 2^20
// epochs for each millisecond. With equal epochs, neither of two processes would be fenced. So nextEpoch
// adds 2, which passes the epoch+1 of the holder's next link, and a random number, which separates processes
// that take the session over at the same time.
func nextEpoch(epoch uint64, now time.Time) uint64 {
	return max(epoch, uint64(max(now.UnixMilli(), 0))<<20) + 2 + mathrand.Uint64N(1<<24)
}

// payload is the content of an operation: messages (*batch), acks and the like (*settleBatch), or anything
// else (*control).
type payload interface {
	opcode() transport.Op
	items() int // messages and settles, for each of which the group keeps a result
	size() int  // estimated size of the frame
	appendTo(dst []byte, h transport.OpHeader) []byte
}

// operation is a payload with a number. It was sent or is about to be.
type operation struct {
	payload payload // nil once it is answered
	items   int     // of the payload, which is gone when the operation is removed
	number  uint64
	// through is the answeredThrough that every send of the operation carries: the value when it got its number. A
	// publish may name an earlier one as its predecessor, and depend on its result (batch.go). A later value could
	// let the group forget that result.
	through  uint64
	stream   uint32    // the number that its last send on this link shares with the answer; 0: none
	sends    int       // how often it was sent
	sentAt   time.Time // of the last send
	state    sendState
	answered bool
}

// sendState says whether an unanswered operation has to be sent.
type sendState uint8

const (
	sendDue          sendState = iota
	sendDone                   // since the last attach
	sendBehindMarker           // see resendBehindMarker
)

// session is the client's session in one group, with its numbered operations. The manager, the goroutine
// that sends them, owns it.
type session struct {
	identity
	group   uint32
	handle  uint32 // stands for the session in frames; a new session gets the next number
	epoch   uint64
	user    string // who opened it, as the node reported
	opened  bool   // the group has created it
	resumed bool   // it is to be taken over from another process
	taken   bool   // it was taken over, and may have consumers of another process
	used    bool   // was attached at least once

	last            uint64 // the last number used
	processed       uint64 // the highest number that the group is known to have processed
	marker          uint64 // the number of the last marker while it is unanswered, see resendBehindMarker
	answeredThrough uint64
	operations      []*operation          // ordered by number, beginning with the first unanswered one
	cursor          int                   // index of the next operation to send on this attachment
	itemsKept       int                   // messages and settles in operations, whose results the group must keep
	received        []uint64              // see responseReceived
	streams         map[uint32]*operation // the unanswered operations on this link, by stream
}

func newSession(group, handle uint32, i identity) *session {
	return &session{identity: i, group: group, handle: handle, streams: map[uint32]*operation{}}
}

// reopened returns the session that follows an expired one under the same ID. Its epochs and operation
// numbers continue, so that no late frame of the old session is taken for one of the new.
func (s *session) reopened() *session {
	next := newSession(s.group, s.handle+1, s.identity)
	next.epoch, next.last, next.answeredThrough, next.taken = s.epoch, s.last, s.last, s.taken
	return next
}

// hasRoom reports whether the session can take another operation. window limits the operations above
// answeredThrough, and the items must stay below windowItems even after a full frame, which has settleItems.
// The last number that a group accepts is kept for a marker.
func (s *session) hasRoom(window uint32) bool {
	return s.last-s.answeredThrough < uint64(min(window, api.WindowOperations-1)) && s.itemsKept < windowItems-settleItems
}

// add gives a payload the next operation number.
func (s *session) add(p payload) {
	s.last++
	s.operations = append(s.operations, &operation{payload: p, items: p.items(), number: s.last, through: s.answeredThrough})
	s.itemsKept += p.items()
}

// next returns the next unanswered operation that has to be sent, or nil.
func (s *session) next() *operation {
	for s.cursor < len(s.operations) {
		if op := s.operations[s.cursor]; !op.answered && op.state == sendDue {
			return op
		}
		s.cursor++
	}
	return nil
}

// sending records that the operation is sent on the stream, and returns its header.
func (s *session) sending(op *operation, stream uint32, now time.Time) transport.OpHeader {
	delete(s.streams, op.stream)
	op.stream, op.sentAt = stream, now // an answer to an earlier send no longer finds op
	op.sends++
	op.state = sendDone
	s.streams[stream] = op
	s.cursor++
	return transport.OpHeader{Handle: s.handle, Number: op.number, AnsweredThrough: op.through}
}

// answer removes an answered operation. It advances answeredThrough to the last number
// before the first unanswered operation.
func (s *session) answer(op *operation) {
	delete(s.streams, op.stream)
	op.answered, op.payload = true, nil
	for len(s.operations) > 0 && s.operations[0].answered {
		first := s.operations[0]
		s.answeredThrough = first.number
		s.itemsKept -= first.items
		s.operations[0] = nil
		s.operations = s.operations[1:]
		// The cursor is an index into operations, which has lost its first element.
		if s.cursor > 0 {
			s.cursor--
		}
	}
}

// rewind makes the session resend all unanswered operations.
func (s *session) rewind() {
	s.cursor = 0
	for _, op := range s.operations {
		op.state = sendDue
	}
}

// linkLost clears the stream numbers, which belonged to the link.
func (s *session) linkLost() {
	clear(s.streams)
	for _, op := range s.operations {
		op.stream = 0
	}
}

// continueFrom skips the operation numbers that another process used before it lost the
// session.
func (s *session) continueFrom(n uint64) {
	if n > s.last {
		s.last = n
		// answeredThrough must not pass an unanswered operation.
		if len(s.operations) == 0 {
			s.answeredThrough = n
		}
	}
}

// oldest returns when the oldest unanswered operation was sent, or zero if there is none.
func (s *session) oldest() time.Time {
	if len(s.operations) == 0 || s.cursor == 0 { // cursor 0: none was sent since the last attach
		return time.Time{}
	}
	return s.operations[0].sentAt
}

// receivedMax limits the received responses that are reported to the group. The group keeps
// the others until their deadlines.
const receivedMax = 4 * api.MaxTaken

// responseReceived records that the responses to calls of Conn.Request have arrived, by the numbers of the
// requests. The group keeps a response until a later request reports that it was received.
func (s *session) responseReceived(numbers ...uint64) {
	for _, n := range numbers {
		if !slices.Contains(s.received, n) {
			s.received = append(s.received, n)
		}
	}
	s.received = s.received[max(0, len(s.received)-receivedMax):]
}

// takeReceived returns the responses that the next request reports to the group.
func (s *session) takeReceived() []uint64 {
	n := min(len(s.received), api.MaxTaken)
	now := slices.Clone(s.received[:n])
	s.received = slices.Delete(s.received, 0, n)
	return now
}
