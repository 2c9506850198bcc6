package modeltest

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	group   = 7
	entries = 320 // of a history, with 2.5 commands each on average

	// compareEvery is the number of entries between comparisons of the whole state. Results
	// and effects are compared at every entry.
	compareEvery = 3

	behindFor = 4 // entries that only one replica applies
)

func TestMain(m *testing.M) {
	flag.Parse()
	set := map[string]bool{}
	flag.Visit(func(f *flag.Flag) { set[f.Name] = true })
	if !set["rapid.checks"] {
		if err := flag.Set("rapid.checks", fmt.Sprint(checks)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(2)
		}
	}
	os.Exit(m.Run())
}

// The machine has the results and effects of the model, and its state does not depend on
// how a replica got it: one applies entry by entry and is sometimes replaced by a restored
// snapshot, another replays the whole log at the end.
func TestMachineAgainstModel(t *testing.T) {
	c := newCoverage()
	checkUntil(t, func() bool { _, missed := c.table(t); return missed == 0 }, func(t *rapid.T) {
		h := newHistory(t, c)
		if h.generate.newest > command.VersionFirst && percent(t, "raised at once") < 50 {
			h.apply(t, []Command{{Command: &command.SetVersion{Version: h.generate.newest}}})
		}
		for range entries {
			h.step(t)
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if !t.Failed() {
		c.check(t)
	}
}

// history is the log of one group, with the machine, the model and a replica.
type history struct {
	cover    *coverage
	generate *generator
	model    *Model
	state    fsm.State
	replica  fsm.State
	bounds   fsm.Bounds
	index    uint64
	clock    command.Clock
	log      []logged
	pin      *pinned
	traced   traced
	files    body.MemoryFiles // with bodies of all states
}

// pinned is a snapshot that is written some entries later.
type pinned struct {
	snapshot fsm.Snapshot
	hash     [32]byte
}

type logged struct {
	index uint64
	entry []byte
}

func newHistory(t *rapid.T, c *coverage) *history {
	b := bounds(t)
	m := New(group, b)
	h := &history{
		cover: c, model: m, state: bounded(fsm.New(group), b), replica: bounded(fsm.New(group), b), bounds: b,
		generate: &generator{m: m, newest: choose(t, "newest version", command.VersionFirst, 2, 3, 4, 5, 6, 7, 8, 9, 10, command.VersionCurrent)},
		clock:    command.Clock{WallMillis: 1_000_000},
	}
	h.trace()
	return h
}

// bounds returns bounds that are mostly so low that a history reaches them.
func bounds(t *rapid.T) fsm.Bounds {
	b := fsm.New(group).Bounds()
	return fsm.Bounds{
		Evictions: choose(t, "room", 0, 0, 0, 1, 2, b.Evictions),
		Tenants:   choose(t, "tenants", 1, 1, 1, 1, 1, 1, 2, b.Tenants),
		Groups:    choose(t, "groups", 1, 2, 4, b.Groups),
		Subqueues: choose(t, "lines", 1, 2, 4, b.Subqueues),
		FanOut:    choose(t, "fan-out", 2, 2, 3, 3, 4, 5, b.FanOut),
		Held:      choose(t, "held", 1, 3, b.Held),
		Suspects:  choose(t, "suspects", 1, 2, b.Suspects, b.Suspects),
		Labels:    choose(t, "label bytes", 80, 150, b.Labels),
		Takes:     choose(t, "takes", 2, b.Takes, b.Takes),
		History:   choose(t, "history bytes", 0, b.History, b.History),
		Words:     b.Words,
		Move:      b.Move,
		Due:       b.Due,
		Collect:   choose(t, "reclaim", 1, 1, 2, 5, b.Collect),

		Exchanges:     choose(t, "exchanges", 2, b.Exchanges, b.Exchanges),
		Bindings:      choose(t, "bindings", 2, b.Bindings, b.Bindings),
		ExchangeBytes: choose(t, "exchange bytes", 40, b.ExchangeBytes, b.ExchangeBytes),
		Unbinds:       b.Unbinds,

		Schedules:     choose(t, "schedules", 2, b.Schedules, b.Schedules),
		ScheduleBytes: choose(t, "schedule bytes", 80, b.ScheduleBytes, b.ScheduleBytes),
		Scheduled:     choose(t, "scheduled", 1, b.Scheduled, b.Scheduled),
	}
}

func bounded(s fsm.State, b fsm.Bounds) fsm.State {
	s.SetBounds(b)
	return s
}

// step generates an entry and applies it.
func (h *history) step(t *rapid.T) {
	h.advance(t)
	h.generate.next, h.generate.reordered = map[api.SessionID]uint64{}, false
	var commands []Command
	for range choose(t, "commands", 0, 1, 2, 3, 4, 5) {
		commands = append(commands, h.generate.command(t))
	}
	h.apply(t, commands)
}

// apply applies an entry to the machine, the model and the replica.
func (h *history) apply(t *rapid.T, commands []Command) {
	h.index += uint64(1 + percent(t, "skipped index")/90)
	var body []byte
	for _, c := range commands {
		body = command.Append(body, c.Command)
	}
	entry := append(command.AppendEntryHeader(nil, command.VersionCurrent, h.clock, len(commands)), body...)
	h.log = append(h.log, logged{h.index, bytes.Clone(entry)})
	got, err := h.state.Apply(h.index, entry)
	if err != nil {
		t.Fatalf("entry %d: %v\n%s", h.index, err, h.lastEntries())
	}
	if err := h.model.Apply(h.index, h.clock, commands, got, h.look, h.traced.state); err != nil {
		t.Fatalf("entry %d: %v\n%s", h.index, err, h.lastEntries())
	}
	if h.index%compareEvery == 0 {
		h.compare(t)
	}
	h.cover.note(commands, got)
	h.cover.look(h.model)
	h.cover.lookAtDrops(h.model)
	h.follow(t, bytes.Clone(entry))
}

// compare compares all visible parts of the state.
func (h *history) compare(t *rapid.T) {
	for _, check := range []func(*Model, fsm.State) error{same, sameIDs, checkBooks, checkDeadlines, checkExplanations} {
		if err := check(h.model, h.state); err != nil {
			t.Fatalf("after entry %d: %v\n%s", h.index, err, h.lastEntries())
		}
	}
}

func (h *history) look(queue string) (all []fsm.MessageInfo) {
	h.state.Messages(queue, func(info fsm.MessageInfo) bool {
		all = append(all, info)
		return true
	})
	return all
}

// advance moves the clocks. Sometimes those of a new leader are behind.
func (h *history) advance(t *rapid.T) {
	h.clock.WallMillis += int64(choose(t, "wall", 0, 1, 7, 1000, -500))
	lease := h.clock.LeaseMillis
	h.clock.LeaseMillis += int64(choose(t, "lease", 0, 0, 1, 3, 10, 40, 40, 300, 300, 1000, 2500, -200, 5000))
	if chance := percent(t, "set clock"); chance < 2 {
		h.clock.WallMillis += int64(choose(t, "set", -3_600_000, -10_000, 10_000, 3_600_000))
	}
	if percent(t, "pause") < 2 {
		h.clock.LeaseMillis += 30_000
	}
	if percent(t, "long pause") == 0 && percent(t, "long") < 25 {
		h.clock.LeaseMillis += api.DefaultIdleExpiryMillis
	}
	h.clock.SteadyMillis += h.clock.LeaseMillis - lease
	if percent(t, "leaderless") < 3 {
		h.clock.SteadyMillis += int64(choose(t, "without", 1000, 8000, 60_000))
	}
	h.clock.WallMillis, h.clock.LeaseMillis = max(0, h.clock.WallMillis), max(0, h.clock.LeaseMillis)
	h.clock.SteadyMillis = max(0, h.clock.SteadyMillis)
}

// follow applies the entry to the replica, which is sometimes replaced by a restored
// snapshot of the machine or of itself.
func (h *history) follow(t *rapid.T, entry []byte) {
	if _, err := h.replica.Apply(h.index, entry); err != nil {
		t.Fatalf("replica, entry %d: %v", h.index, err)
	}
	if h.replica.Digest() != h.state.Digest() {
		t.Fatalf("the replica differs at entry %d", h.index)
	}
	if err := h.traced.same(); err != nil {
		t.Fatalf("entry %d: %v", h.index, err)
	}
	switch percent(t, "snapshot") {
	case 0:
		h.replica = h.restored(t, h.state)
	case 1:
		h.replica = h.restored(t, h.replica)
	case 2:
		h.unpin(t)
		h.pin = &pinned{h.state.Snapshot(), h.state.Hash()}
	case 3:
		h.unpin(t)
	case 4:
		if err := h.state.Check(); err != nil {
			t.Fatalf("after entry %d: %v\n%s", h.index, err, h.lastEntries())
		}
	case 5:
		h.fallBehind(t)
	}
}

// fallBehind applies entries only to the replica, with the clocks far ahead and low bounds,
// so that each entry leaves work for the next. A replica that is restored in between must
// do the same.
func (h *history) fallBehind(t *rapid.T) {
	s := h.replica
	h.replica = h.restored(t, h.state)
	low := h.bounds
	low.Due, low.Move = choose(t, "due", 1, 1, 2, 3), choose(t, "moved", 1, 1, 2)
	clock := h.clock
	clock.LeaseMillis += int64(choose(t, "behind", 1000, 10_000, 100_000, api.DefaultIdleExpiryMillis))
	clock.SteadyMillis += clock.LeaseMillis - h.clock.LeaseMillis
	clock.WallMillis += int64(choose(t, "late", 0, 1000, 30_000))
	bounded(s, low).SetTrace(nil)
	for range behindFor {
		other := bounded(h.copied(t, s), low)
		entry := h.entryWithoutModel(t, clock)
		for _, x := range []fsm.State{s, other} {
			if _, err := x.Apply(x.Index()+1, bytes.Clone(entry)); err != nil {
				t.Fatalf("behind, entry %d: %v", x.Index()+1, err)
			}
			if err := x.Check(); err != nil {
				t.Fatalf("behind, after entry %d: %v\n%s", x.Index(), err, h.lastEntries())
			}
		}
		sameHash(t, s, other, "behind")
		at, _ := s.NextDeadline()
		left := (at.LeaseMillis != 0 && at.LeaseMillis <= clock.LeaseMillis) ||
			(at.SteadyMillis != 0 && at.SteadyMillis <= clock.SteadyMillis) || (at.WallMillis != 0 && at.WallMillis <= clock.WallMillis)
		h.cover.see(left, "entries that leave something due")
	}
}

// entryWithoutModel returns an entry that the model does not apply.
func (h *history) entryWithoutModel(t *rapid.T, clock command.Clock) []byte {
	h.generate.next, h.generate.reordered = map[api.SessionID]uint64{}, false
	var commands []byte
	n := choose(t, "untold commands", 0, 0, 1, 2)
	for range n {
		commands = command.Append(commands, h.generate.command(t).Command)
	}
	return append(command.AppendEntryHeader(nil, command.VersionCurrent, clock, n), commands...)
}

// unpin writes the pinned snapshot. The entries since then must not have changed it.
func (h *history) unpin(t *rapid.T) {
	if h.pin == nil {
		return
	}
	var file bytes.Buffer
	_, err := h.pin.snapshot.WriteTo(&file)
	h.pin.snapshot.Release()
	if err != nil {
		t.Fatalf("write the snapshot held: %v", err)
	}
	back, err := fsm.Restore(&file, nil)
	if err != nil {
		t.Fatalf("restore the snapshot held: %v", err)
	}
	if back.Hash() != h.pin.hash {
		t.Fatalf("the snapshot of %d changed while it was held", back.Index())
	}
	h.pin = nil
	h.cover.seen["restored from a snapshot"]++
}

// restored returns a state that is restored from a snapshot of s.
func (h *history) restored(t *rapid.T, s fsm.State) fsm.State {
	h.cover.seen["restored from a snapshot"]++
	h.cover.see(h.model.hasDiscardedSubqueues(), "restored with discarded subqueues")
	back := h.copied(t, s)
	h.traced.follow(back)
	return bounded(back, h.bounds)
}

func (h *history) copied(t *rapid.T, s fsm.State) fsm.State {
	segments, err := s.Bodies().View().Save(&h.files, body.SegmentMax, body.SegmentMax, func(g *body.Segment, from, until uint64) error {
		err := s.Bodies().Adopt(g, from, until)
		for s.Bodies().Move(10) {
		}
		return err
	})
	if err != nil {
		t.Fatalf("save bodies at %d: %v", h.index, err)
	}
	snapshot := s.Snapshot()
	defer snapshot.Release()
	var file bytes.Buffer
	if _, err := snapshot.WriteIndex(&file, segments, fsm.SavedIndex{}); err != nil {
		t.Fatalf("snapshot at %d: %v", h.index, err)
	}
	names, err := fsm.SegmentNames(bytes.NewReader(file.Bytes()))
	if err != nil || !slices.EqualFunc(segments, names, func(g *body.Segment, name string) bool { return g.Name() == name }) {
		t.Fatalf("snapshot at %d: it names the segments %v: %v", h.index, names, err)
	}
	back, err := fsm.Restore(&file, &h.files)
	if err != nil {
		t.Fatalf("restore at %d: %v", h.index, err)
	}
	sameHash(t, s, back, "restored")
	return back
}

func sameHash(t *rapid.T, a, b fsm.State, what string) {
	if x, y := a.Hash(), b.Hash(); x != y || a.Digest() != b.Digest() {
		t.Fatalf("%s at %d: hash %x, want %x; digest %x, want %x", what, a.Index(), y[:4], x[:4], b.Digest(), a.Digest())
	}
}

// replay applies the whole log to an empty state.
func (h *history) replay(t *rapid.T) {
	again := bounded(fsm.New(group), h.bounds)
	for _, l := range h.log {
		if _, err := again.Apply(l.index, l.entry); err != nil {
			t.Fatalf("replay, entry %d: %v", l.index, err)
		}
	}
	sameHash(t, h.state, again, "replayed")
	sameHash(t, h.state, h.replica, "replica")
}
