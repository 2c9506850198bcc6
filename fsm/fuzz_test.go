package fsm

import (
	"bytes"
	"slices"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// fuzzInput turns fuzzed bytes into choices; at its end it chooses 0.
type fuzzInput struct{ b []byte }

func (f *fuzzInput) byte() byte {
	if len(f.b) == 0 {
		return 0
	}
	v := f.b[0]
	f.b = f.b[1:]
	return v
}

func (f *fuzzInput) upTo(n int) uint64 { return uint64(f.byte()) % uint64(n) }

// command returns a random command. Its fields have few different values, so that most
// commands have an effect.
func (f *fuzzInput) command() command.Command {
	session := sessionID(string(rune('a' + f.upTo(3))))
	name := []string{"q", "r", "q.dlq", "$x", "t"}[f.upTo(5)]
	h := command.OpHeader{Session: session, Epoch: f.upTo(3), Number: f.upTo(64), AnsweredThrough: f.upTo(40)}
	switch f.upTo(28) {
	case 0:
		return &command.Leader{Node: "n"}
	case 1:
		return &command.DetachNode{Node: "n"}
	case 2:
		return &command.Open{Session: session, IdleExpiryMillis: uint32(f.upTo(3)) * 2000}
	case 3:
		a := &command.Attach{Session: session, Epoch: f.upTo(3), Node: "n"}
		for range f.upTo(4) {
			a.Tokens = append(a.Tokens, f.upTo(20))
		}
		return a
	case 4:
		return &command.Detach{Session: session, Epoch: f.upTo(3), Node: "n", Cause: command.DetachCause(f.upTo(4))}
	case 5:
		return &command.End{Session: session, Epoch: f.upTo(3)}
	case 6:
		return &command.Credit{Session: session, Epoch: f.upTo(3), Consumer: uint32(f.upTo(3)), Through: f.upTo(10)}
	case 7:
		return &command.Consume{OpHeader: h, Queue: name, Consumer: uint32(f.upTo(3)), CreditMessages: uint32(f.upTo(4)),
			CreditBytes: uint32(f.upTo(60)), Concurrency: uint32(f.upTo(3)), NoAck: f.upTo(2) == 1, LeaseMillis: uint32(f.upTo(3)) * 1000}
	case 8:
		return &command.Cancel{OpHeader: h, Consumer: uint32(f.upTo(3)), Return: f.upTo(2) == 1}
	case 9:
		return &command.QueueCreate{OpHeader: h, Queue: name, Settings: f.settings()}
	case 10:
		return &command.QueueUpdate{OpHeader: h, Queue: name, Settings: f.settings()}
	case 11:
		return &command.QueueDelete{OpHeader: h, Queue: name, IfEmpty: f.upTo(2) == 1, IfUnused: f.upTo(2) == 1}
	case 12:
		return &command.QueuePurge{OpHeader: h, Queue: name}
	case 13:
		return &command.QueuePause{OpHeader: h, Queue: name, Paused: f.upTo(2) == 1}
	case 22:
		return &command.GroupResume{OpHeader: h, Queue: name, Group: []string{"", "x", "y"}[f.upTo(3)]}
	case 23:
		return &command.TenantWeight{OpHeader: h, Queue: name, Tenant: []string{"", "t"}[f.upTo(2)], Weight: uint32(f.upTo(4))}
	case 16:
		x := &command.Amend{OpHeader: h, Queue: name, Action: api.AmendAction(f.upTo(6)), To: []string{"", "q", "r", "q.dlq"}[f.upTo(4)],
			AtMillis: int64(f.upTo(20)) * 1000, Reset: f.upTo(2) == 1}
		for range f.upTo(4) {
			x.Items = append(x.Items, api.AmendItem{Place: f.upTo(12), Index: f.upTo(5), Position: uint32(f.upTo(16))})
		}
		return x
	case 24:
		return &command.Request{OpHeader: h, Queue: name, NoRetry: f.upTo(2) == 1, Taken: []uint64{f.upTo(64)},
			Records: recordsOfKind(int(f.upTo(3)), 8, record.Message{DeadlineMillis: f.upTo(40) * 1000})}
	case 25:
		return &command.Reply{OpHeader: h, Incarnation: f.upTo(4), Place: f.upTo(14), Token: f.upTo(30), Records: testRecords(1, 5)}
	case 27:
		return &command.Breaker{OpHeader: h, Queue: name, Action: api.BreakerAction(f.upTo(4))}
	case 26:
		return &command.Await{Session: session, Epoch: f.upTo(3), Number: f.upTo(64)}
	case 29:
		return &command.Unread{Incarnation: f.upTo(9), Place: f.upTo(20), Token: f.upTo(40)}
	case 14, 15:
		x := &command.Settle{OpHeader: h}
		x.Ordered, x.Predecessor = f.upTo(4) == 1, f.upTo(8)
		for range f.upTo(5) {
			x.Items = append(x.Items, api.SettleItem{Incarnation: f.upTo(4), Place: f.upTo(10), Token: f.upTo(20),
				Action: api.Action(f.upTo(6)), Reason: api.Reason(f.upTo(5)), Error: "e",
				DelayMs: uint32(f.upTo(4)) * 300})
		}
		return x
	case 18:
		return &command.TopicCreate{OpHeader: h, Topic: name, Settings: api.TopicSettings{DedupMs: 1000, DedupCapacity: uint32(f.upTo(3))}}
	case 19:
		return &command.TopicDelete{OpHeader: h, Topic: name, IfUnused: f.upTo(2) == 1}
	case 20:
		return &command.Subscribe{OpHeader: h, Topic: "t", Queue: name, Filter: []string{">", "a", "*", "a..b"}[f.upTo(4)],
			Required: f.upTo(2) == 1, Session: f.upTo(2) == 1, Settings: f.settings()}
	case 21:
		x := &command.Commit{OpHeader: h}
		for range f.upTo(3) {
			x.Settles = append(x.Settles, api.SettleItem{Incarnation: f.upTo(4), Place: f.upTo(10), Token: f.upTo(20),
				Action: api.Action(f.upTo(6)), Reason: api.Reason(f.upTo(5))})
		}
		for range f.upTo(3) {
			n := f.upTo(4)
			x.Publishes = append(x.Publishes, command.CommitPublish{Queue: []string{"q", "r", "t"}[f.upTo(3)], Count: uint32(n),
				Records: recordsOfKind(int(n), int(f.upTo(30)), f.message())})
		}
		return x
	default:
		x := &command.Publish{OpHeader: h, Queue: name, Count: uint32(f.upTo(5))}
		x.Ordered, x.Predecessor = f.upTo(4) == 1, f.upTo(8)
		x.Records = recordsOfKind(int(x.Count), int(f.upTo(30)), f.message())
		if f.upTo(8) == 1 {
			x.Count++
		}
		return x
	}
}

// message returns a message with random attributes that determine its subqueue and its
// times.
func (f *fuzzInput) message() (m record.Message) {
	switch kind := f.upTo(8); kind {
	case 0, 1:
		m.GroupKey = []string{"x", "y"}[kind]
	case 2, 3:
		m.Priority = new(uint8)
		*m.Priority = uint8(kind) * 2
	case 4:
		m.Tenant = "t"
	}
	if f.upTo(3) == 1 {
		m.TTLMillis, m.DelayMillis = f.upTo(3)*800, f.upTo(3)*600
	}
	m.Subject, m.DedupID = []string{"", "a", "b", ".."}[f.upTo(4)], []string{"", "x", "y"}[f.upTo(3)]
	return m
}

func (f *fuzzInput) settings() api.QueueSettings {
	window := uint32(f.upTo(4) / 3)
	return api.QueueSettings{DedupMs: window * 1000, DedupCapacity: window * 2,
		StarvationGuard: int32(f.upTo(4)) - 1, GroupFailure: api.GroupFailure(f.upTo(5)), GroupBatch: uint32(f.upTo(3)),
		Fair: f.upTo(3) == 1, MaxMessages: f.upTo(8), MaxBytes: f.upTo(3) * 50, FailureLimit: int32(f.upTo(4)) - 1,
		LeaseMs: uint32(f.upTo(3)) * 1000, DLQMessages: f.upTo(3),
		Retry: api.Retry(f.upTo(5)), RetryBaseMs: uint32(f.upTo(3)) * 700, ExpiredDead: f.upTo(2) == 1,
		TTLMs: f.upTo(3) * 900, Overflow: api.Overflow(f.upTo(3)),
		Breaker: f.upTo(2) == 1, DispatchRate: uint32(f.upTo(3)), DispatchBurst: uint32(f.upTo(3))}
}

// entry returns an entry of up to eight commands, and sometimes one of random bytes.
func (f *fuzzInput) entry(lease *int64) []byte {
	*lease += int64(f.upTo(16)) * 500
	at := command.Clock{WallMillis: *lease + 1000, LeaseMillis: *lease}
	if f.upTo(64) == 63 {
		n := min(int(f.byte()), len(f.b))
		raw := f.b[:n]
		f.b = f.b[n:]
		return append(command.AppendEntryHeader(nil, command.VersionCurrent, at, int(f.upTo(4))), raw...)
	}
	var commands []byte
	n := int(f.upTo(8))
	for range n {
		commands = command.Append(commands, f.command())
	}
	return append(command.AppendEntryHeader(nil, command.VersionCurrent, at, n), commands...)
}

// prepared returns a state in which most commands have an effect. Discarded messages stay
// for some entries.
func prepared(t testing.TB) *state {
	s := newState(1)
	s.bounds.Collect = 2
	var c []byte
	n := 0
	add := func(x command.Command) { c, n = command.Append(c, x), n+1 }
	for i, name := range []string{"a", "b", "c"} {
		id := sessionID(name)
		add(&command.Open{Session: id})
		add(&command.Attach{Session: id, Epoch: 1, Node: "n"})
		if i == 0 {
			add(&command.QueueCreate{OpHeader: command.OpHeader{Session: id, Epoch: 1, Number: 1}, Queue: "q",
				Settings: api.QueueSettings{Fair: true, GroupFailure: api.GroupDead, GroupBatch: 2, StarvationGuard: 2, FailureLimit: 2, DLQMessages: 2, LeaseMs: 1000}})
			add(&command.TopicCreate{OpHeader: command.OpHeader{Session: id, Epoch: 1, Number: 4}, Topic: "t"})
			add(&command.Subscribe{OpHeader: command.OpHeader{Session: id, Epoch: 1, Number: 5}, Topic: "t", Queue: "r", Filter: ">", Session: true})
			add(&command.Publish{OpHeader: command.OpHeader{Session: id, Epoch: 1, Number: 6}, Queue: "t", Count: 2, Records: testRecords(2, 10)})
		}
		add(&command.Consume{OpHeader: command.OpHeader{Session: id, Epoch: 1, Number: 2}, Queue: "q", Consumer: 1, CreditMessages: 3, NoAck: i == 2})
		add(&command.Publish{OpHeader: command.OpHeader{Session: id, Epoch: 1, Number: 3}, Queue: "q", Count: 4,
			Records: recordsOfKind(4, 10, record.Message{GroupKey: []string{"", "x", "y"}[i]})})
	}
	if _, err := s.Apply(1, append(command.AppendEntryHeader(nil, 1, command.Clock{}, n), c...)); err != nil {
		t.Fatal(err)
	}
	return s
}

// copyOf returns a state that is restored from a snapshot: at every second index from one with
// its bodies in files, where those of s are then, too.
func copyOf(t testing.TB, s *state) *state {
	t.Helper()
	var b bytes.Buffer
	var files body.MemoryFiles
	var segments []*body.Segment
	var err error
	if s.index%2 == 1 {
		if segments, err = s.Bodies().SaveAll(&files); err != nil {
			t.Fatal(err)
		}
	}
	p := s.Snapshot()
	defer p.Release()
	if s.index%2 == 1 {
		var index SavedIndex
		if index, err = p.SaveIndex(&files, nil, 0); err == nil {
			_, err = p.WriteIndex(&b, segments, index)
		}
	} else {
		_, err = p.WriteTo(&b)
	}
	if err != nil {
		t.Fatal(err)
	}
	c, err := restoreState(&b, &files)
	if err != nil {
		t.Fatal(err)
	}
	c.SetBounds(s.bounds)
	return c
}

// FuzzApplyTwoReplicas applies the same entries to two replicas, one of which is restored
// from a snapshot before each. Apply must not panic, every invariant must hold, and both
// must have the same errors, digests and hashes.
func FuzzApplyTwoReplicas(f *testing.F) {
	f.Add([]byte{})
	f.Add([]byte("abcdefghijklmnopqrstuvwxyz0123456789abcdefghijklmnopqrstuvwxyz"))
	for seed := range 24 {
		b := make([]byte, 900)
		x := uint32(seed)*2654435761 + 1
		for i := range b {
			x ^= x << 13
			x ^= x >> 17
			x ^= x << 5
			b[i] = byte(x >> 11)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		in := &fuzzInput{b: data}
		s := prepared(t)
		replica := copyOf(t, s)
		var lease int64
		for len(in.b) > 0 {
			entry := in.entry(&lease)
			replica = copyOf(t, replica)
			_, err := s.Apply(s.Index()+1, entry)
			_, other := replica.Apply(replica.Index()+1, slices.Clone(entry))
			if (err == nil) != (other == nil) {
				t.Fatal(err, other)
			}
			if err != nil {
				return // the node stops
			}
			if err := s.Check(); err != nil {
				t.Fatal(err)
			}
			if s.Digest() != replica.Digest() {
				t.Fatal("digests differ")
			}
		}
		if s.Hash() != replica.Hash() {
			t.Fatal("hashes differ")
		}
	})
}

// FuzzEntryDecode decodes arbitrary bytes. An entry that can be decoded is the same after
// it is encoded and decoded again, and Apply applies or refuses it without a panic.
func FuzzEntryDecode(f *testing.F) {
	in := &fuzzInput{b: bytes.Repeat([]byte("The quick brown fox jumps over the lazy dog"), 40)}
	var lease int64
	for range 20 {
		f.Add(in.entry(&lease))
	}
	f.Add([]byte{1, 0, 1})
	f.Fuzz(func(t *testing.T, entry []byte) {
		h, commands, err := command.DecodeEntry(entry)
		if err == nil {
			b := command.AppendEntryHeader(nil, h.Version, h.Clock, len(commands))
			for _, c := range commands {
				b = command.Append(b, c)
			}
			h2, again, err := command.DecodeEntry(b)
			if err != nil || h2 != h || len(again) != len(commands) {
				t.Fatalf("encoded again: %v", err)
			}
		}
		s := prepared(t)
		if _, applied := s.Apply(2, entry); applied == nil {
			if err != nil {
				t.Fatalf("applied, but not decoded: %v", err)
			}
			if err := s.Check(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func snapshotOf(t testing.TB, s *state) []byte {
	var b bytes.Buffer
	if _, err := s.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// FuzzSnapshotRestore restores arbitrary bytes. It expects an error, or a valid state that
// can apply entries and writes the same bytes again.
func FuzzSnapshotRestore(f *testing.F) {
	for _, n := range []int{0, 40, 400} {
		s := newState(3)
		if n > 0 {
			s = prepared(f)
		}
		in := &fuzzInput{b: bytes.Repeat([]byte("Pack my box with five dozen liquor jugs"), n/39)}
		var lease int64
		for len(in.b) > 0 {
			if _, err := s.Apply(s.Index()+1, in.entry(&lease)); err != nil {
				f.Fatal(err)
			}
		}
		f.Add(snapshotOf(f, s))
	}
	f.Add(snapshotOf(f, withDiscarded(f).s))
	f.Add(snapshotOf(f, withSchedule(f).s))
	f.Add(snapshotOf(f, withHistories(f).s))
	f.Fuzz(func(t *testing.T, data []byte) {
		s, err := restoreState(bytes.NewReader(fixSums(data)), nil)
		if err != nil {
			return
		}
		before := s.Hash()
		if copyOf(t, s).Hash() != before {
			t.Fatal("restored again, it differs")
		}
		in := &fuzzInput{b: data}
		lease := s.Clock().LeaseMillis
		for range 4 {
			if _, err := s.Apply(s.Index()+1, in.entry(&lease)); err != nil {
				return
			}
			if err := s.Check(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// fixSums corrects the checksums, so that the fuzzer reaches the code after the check.
func fixSums(data []byte) []byte {
	b := slices.Clone(data)
	for at := len(snapshotMagic) + 2; at+frameHead <= len(b); {
		n := int(uint32(b[at+1])<<24 | uint32(b[at+2])<<16 | uint32(b[at+3])<<8 | uint32(b[at+4]))
		if n > len(b)-at-frameHead {
			break
		}
		frame := b[at : at+frameHead+n]
		sum := frameSum(frame)
		frame[5], frame[6], frame[7], frame[8] = byte(sum>>24), byte(sum>>16), byte(sum>>8), byte(sum)
		at += frameHead + n
	}
	return b
}
