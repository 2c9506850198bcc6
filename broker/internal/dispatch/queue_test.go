package dispatch

import (
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// queueOf is a queue to which tests add commands of a session and a size.
type queueOf struct {
	*testing.T
	q queue
	n uint64 // commands added
}

func newTestQueue(t *testing.T) *queueOf { return &queueOf{T: t, q: newQueue(256 << 10)} }

func (q *queue) take() *batch { return q.takeUpTo(q.limit) }

func sessionKey(session byte) flowKey { return flowKey{session: api.SessionID{session}} }

func (t *queueOf) add(key flowKey, kind command.Kind, size int) {
	t.n++
	o := op{Request: Request{Kind: kind, Stream: uint32(key.session[0])}, number: t.n}
	t.q.add(key, o, func(b []byte) []byte { return append(b, make([]byte, size)...) })
}

// order takes all commands, and returns their sessions with one word for each entry.
func (t *queueOf) order() string {
	var entries []string
	for b := t.q.take(); b != nil; b = t.q.take() {
		entry := ""
		for i := range b.ops {
			entry += string(rune(b.ops[i].Stream))
		}
		entries = append(entries, entry)
	}
	if t.q.bytes != 0 || t.q.commands != 0 || len(t.q.sessions) != 0 {
		t.Errorf("an empty queue has %d bytes in %d commands of %d sessions", t.q.bytes, t.q.commands, len(t.q.sessions))
	}
	return strings.Join(entries, " ")
}

// TestSmallCommandsDoNotWaitForBacklogs: a session with few bytes goes before the backlogs
// of others, and large commands share the rest.
func TestSmallCommandsDoNotWaitForBacklogs(t *testing.T) {
	q := newTestQueue(t)
	for range 3 {
		for _, bulk := range []byte("ABC") {
			q.add(sessionKey(bulk), command.KindPublish, 256<<10)
		}
	}
	q.add(sessionKey('x'), command.KindPublish, 300)
	q.add(sessionKey('y'), command.KindSettle, 600)
	if got, want := q.order(), "yx A B C A B C A B C"; got != want {
		t.Errorf("entries %q, want %q", got, want)
	}
}

// TestBacklogsShareByBytes: sessions get the same number of bytes, regardless of the size
// of their commands.
func TestBacklogsShareByBytes(t *testing.T) {
	q := newTestQueue(t)
	for range 8 {
		q.add(sessionKey('A'), command.KindPublish, 256<<10)
	}
	for range 8 * 256 {
		q.add(sessionKey('b'), command.KindPublish, 1<<10)
	}
	sent := map[uint32]int{}
	for b := q.q.take(); len(q.q.fairQueue) == 2; b = q.q.take() {
		for i := range b.ops {
			sent[b.ops[i].Stream] += int(b.ops[i].bytes)
		}
		if ahead := sent['A'] - sent['b']; ahead > 256<<10 || ahead < -256<<10 {
			t.Fatalf("one is ahead by %d bytes", ahead)
		}
	}
}

// TestFrequentSmallCommandsLeaveRoom: sessions that send small commands all the time do not
// block a large command of another session.
func TestFrequentSmallCommandsLeaveRoom(t *testing.T) {
	q := newTestQueue(t)
	q.add(sessionKey('A'), command.KindPublish, 256<<10)
	for range 8 {
		q.add(sessionKey('A'), command.KindPublish, 256<<10)
	}
	for _, s := range []byte("wxyz") {
		q.add(sessionKey(s), command.KindPublish, 60<<10)
	}
	large := 0
	for range 100 {
		b := q.q.take()
		for i := range b.ops {
			if s := b.ops[i].Stream; s != 'A' {
				q.add(sessionKey(byte(s)), command.KindPublish, 60<<10)
			} else if large++; large == 9 {
				return
			}
		}
	}
	t.Errorf("%d of 9 large commands in 100 entries, want a fifth of the bytes", large)
}

// TestSettlesGoFirst: settles are taken before publishes, even for a session that publishes
// much. The order of a session's commands does not change.
func TestSettlesGoFirst(t *testing.T) {
	q := newTestQueue(t)
	q.add(sessionKey('A'), command.KindPublish, 256<<10)
	q.add(sessionKey('B'), command.KindPublish, 256<<10)
	q.add(sessionKey('B'), command.KindSettle, 100)
	if got, want := q.order(), "A B B"; got != want {
		t.Errorf("entries %q, want %q: an operation was overtaken by a later one of its session", got, want)
	}
	q.add(sessionKey('B'), command.KindPublish, 256<<10)
	q.add(sessionKey('A'), command.KindPublish, 240<<10)
	q.add(sessionKey('C'), command.KindPublish, 10<<10)
	q.q.takeSmall() // C
	q.add(sessionKey('C'), command.KindSettle, 100)
	if got, want := q.order(), "CA B"; got != want {
		t.Errorf("entries %q, want %q", got, want)
	}
}

// TestSessionKeepsItsOrder: the commands of a session are taken in order, whatever their
// sizes are.
func TestSessionKeepsItsOrder(t *testing.T) {
	q := newTestQueue(t)
	const commands = 1000
	for i := range commands {
		kind := command.KindPublish
		if i%7 == 0 {
			kind = command.KindSettle
		}
		q.add(sessionKey(byte('a'+i%5)), kind, 1+i*7919%(90<<10))
	}
	last := map[uint32]uint64{}
	taken := 0
	for b := q.q.take(); b != nil; b = q.q.take() {
		size := 0
		for i := range b.ops {
			o := &b.ops[i]
			if o.number <= last[o.Stream] {
				t.Fatalf("command %d came after %d", o.number, last[o.Stream])
			}
			last[o.Stream] = o.number
			size += int(o.bytes)
		}
		taken += len(b.ops)
		if size != len(b.commands) || size > 256<<10 {
			t.Fatalf("an entry of %d bytes, its commands have %d", len(b.commands), size)
		}
		q.q.spare.put(b)
	}
	if taken != commands {
		t.Errorf("%d commands came out of %d", taken, commands)
	}
}

func TestTheEndOfALinkDropsOnlyItsCommands(t *testing.T) {
	q := newTestQueue(t)
	old, next := &peer{name: "b"}, &peer{name: "b"}
	q.add(flowKey{peer: old, session: api.SessionID{'a'}}, command.KindPublish, 100)
	q.add(flowKey{peer: next, session: api.SessionID{'b'}}, command.KindPublish, 100)
	q.q.drop(old)
	if got, want := q.order(), "b"; got != want {
		t.Errorf("entries %q, want %q", got, want)
	}
}

// TestQueueForgetsSessions: the queue uses no memory for sessions without commands.
func TestQueueForgetsSessions(t *testing.T) {
	q := newTestQueue(t)
	for i := range 100_000 {
		q.add(sessionKey('A'), command.KindPublish, 1<<10) // one command always waits
		key := flowKey{session: api.SessionID{1, byte(i >> 16), byte(i >> 8), byte(i)}}
		q.add(key, command.KindPublish, 1<<10)
		q.q.spare.put(q.q.takeSmall())
		if n := len(q.q.sessions); n > 4*idleSessions {
			t.Fatalf("%d sessions remembered after %d", n, i)
		}
	}
}

// Many messages in one entry would exceed the work that it may do for timers and topics.
func TestEntriesWithManyMessagesDoNotGrow(t *testing.T) {
	for items, want := range map[uint32]int{100: 12, 1000: 4, 0: 4} { // 0: forwarded
		q := newQueue(256 << 10)
		for range 20 {
			q.add(flowKey{}, op{Request: Request{Items: items}}, func(b []byte) []byte { return append(b, make([]byte, 64<<10)...) })
		}
		if got := len(q.takeUpTo(1 << 20).ops); got != want {
			t.Errorf("%d commands of %d messages in an entry, want %d", got, items, want)
		}
	}
}

func TestOversizedCommandsHaveTheirOwnTurnsAndTakeNoRoom(t *testing.T) {
	q := newTestQueue(t)
	for _, session := range []byte("AAB") {
		q.add(sessionKey(session), command.KindPublish, 3<<20)
	}
	q.add(sessionKey('A'), command.KindSettle, 100)
	q.add(sessionKey('x'), command.KindPublish, 1<<20)
	if b := q.q.take(); len(b.ops) != 1 || b.ops[0].Stream != 'x' || q.q.take() != nil || q.q.bytes != 100 {
		t.Fatalf("first %+v, and %d bytes are left", b.ops, q.q.bytes)
	}
	q.add(sessionKey('y'), command.KindPublish, 100)
	got := ""
	for q.q.hasLocalOversized() {
		got += string(rune(q.q.takeOversized().ops[0].Stream))
	}
	if got += " " + q.order(); got != "ABA Ay" || q.q.oversized != 0 {
		t.Errorf("order %q, and %d are left", got, q.q.oversized)
	}
}
