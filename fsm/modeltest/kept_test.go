package modeltest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// The model of the histories of messages, and their generator. As in package fsm their names have "kept": here a
// history is also a random log. Generated commands name such a history only to purge or delete it, or to delete
// messages. The tests of package fsm have the commands that it refuses, and replays.

// kept is the history of a source.
type kept struct {
	api.HistorySettings
	books    *queue // has only its name, ID, last sequence number and counts
	owner    string
	lacks    int64
	messages []keptMessage
	clocks   []keptClock
	grew     bool // in the current entry
}

type keptMessage struct {
	id           api.MessageID
	seq          uint64
	wall, steady int64
	size         uint64
	keys         uint64 // the memory of its group, tenant and routing keys
}

// keptClock has the offset of the wall clock for the messages from a sequence number on.
type keptClock struct {
	first  uint64
	offset int64
}

// keeper is the only user who loses rights. All sessions of the generator belong to the administrator p.
const keeper = "keeper"

func usersWith(revoked bool) []byte {
	u := access.User{Name: keeper, Manage: []string{access.All}, Consume: onlyIf(!revoked, []string{access.All})}
	return access.Document{Users: []access.User{u, {Name: "p", Admin: true}}}.Encode()
}

func (m *Model) setUsers(x *command.AccessSet) Outcome {
	m.revision++
	m.revoked = slices.Equal(x.Document, usersWith(true))
	return Outcome{Code: api.CodeOK, Value: m.revision}
}

func (m *Model) stopped(k *kept) bool { return k.owner == keeper && m.revoked }

// keptNamed returns the history with a name, or nil.
func (m *Model) keptNamed(name string) *kept {
	source, ok := strings.CutSuffix(name, api.HistorySuffix)
	return onlyIf(ok, m.kept[source])
}

// settledIn returns the queue that a settle names by its ID, or nil. A history is a queue that has never delivered.
func (m *Model) settledIn(id uint64) *queue {
	for _, k := range m.kept {
		switch id {
		case k.books.id:
			return &queue{lastSeq: k.books.lastSeq, messages: k.asMessages()}
		case k.books.id + 1:
			return new(queue)
		}
	}
	return m.queuesByID[id]
}

func (k *kept) asMessages() (all []*message) {
	for _, msg := range k.messages {
		all = append(all, &message{id: msg.id, seq: msg.seq, subqueue: new(subqueue)})
	}
	return all
}

func (m *Model) keptList() (all []*kept) {
	for _, source := range slices.Sorted(maps.Keys(m.kept)) {
		all = append(all, m.kept[source])
	}
	return all
}

// source reports whether the source of a history exists, and whether it may have had messages.
func (m *Model) source(h api.HistorySettings) (exists, used bool) {
	switch q, t := m.queues[h.Source], m.topics[h.Source]; {
	case h.Exchange:
		_, exists = m.exchange(h.Source)
		bound := slices.ContainsFunc(m.bindings, func(b binding) bool { return b.toExchange && b.destination == h.Source })
		return exists, bound || m.traffic[h.Source][0] > 0
	case t != nil:
		return true, t.published > 0
	case q != nil:
		return true, q.published > 0
	}
	return false, false
}

func (m *Model) keep(x *command.Keep) Outcome {
	h, k := x.Settings, m.kept[x.Settings.Source]
	exists, used := m.source(h)
	switch {
	case m.version < 11:
		return answer(api.CodeUnsupported)
	case !goodName(h.Source), h.AgeMs < 1000, h.AgeMs > api.TenYearsMillis, !h.Shared && min(h.Max.Bytes, h.Max.Memory) == 0:
		return answer(api.CodeInvalid)
	case k != nil && k.Exchange != h.Exchange:
		return answer(api.CodeConflict)
	case k == nil && !exists:
		return answer(api.CodeNotFound)
	}
	var fits bool
	if h.Max, fits = m.keptLimit(k, h, x.Room); !fits {
		return answer(api.CodeTooLarge)
	}
	if k == nil {
		k = &kept{books: &queue{name: h.Source + api.HistorySuffix, id: m.lastID + 1}, lacks: onlyIf(used, m.clock.WallMillis)}
		m.kept[h.Source] = k
		m.lastID += 2 // with a dead-letter queue
	}
	k.HistorySettings, k.owner = h, onlyIf(m.revision > 0, m.sessions[x.Session].principal)
	return Outcome{Code: api.CodeOK, Value: k.books.id}
}

// keptLimit returns the limit that a history gets, and whether the room allows it. k is nil for a new history.
func (m *Model) keptLimit(k *kept, h api.HistorySettings, room api.HistorySize) (limit api.HistorySize, fits bool) {
	var shared api.HistorySize
	for _, other := range m.kept {
		switch {
		case other.Shared && h.Shared:
			return other.Max, true
		case other == k:
		case other.Shared:
			shared = other.Max
		default:
			room = room.Less(other.Max)
		}
	}
	room, limit = room.Less(shared), h.Max
	if h.Shared {
		limit = api.HistorySize{Bytes: max(1, room.Bytes/2), Memory: max(1, room.Memory/2)}
	}
	var had api.HistorySize
	if k != nil && !k.Shared {
		had = k.Max
	}
	return limit, limit.Bytes <= max(room.Bytes, had.Bytes) && limit.Memory <= max(room.Memory, had.Memory)
}

// keepFor gives a message to the history of a queue or topic.
func (m *Model) keepFor(name string, d Draft, id api.MessageID) {
	if k := m.kept[name]; k != nil && !k.Exchange {
		m.addKept(k, d, id, nil)
	}
}

// keptOn returns the histories of the exchanges that a routed message passes.
func (m *Model) keptOn(d Draft) (all []*kept) {
	if len(m.kept) == 0 || m.addressFault(d).Code != api.CodeOK || d.Address.Mark == routed.Filtered {
		return nil
	}
	passed := map[string]bool{}
	m.reach(d.Address.Exchange, d.Address.Keys, true, passed)
	return slices.DeleteFunc(m.keptList(), func(k *kept) bool { return !k.Exchange || !passed[k.Source] })
}

// keepRouted keeps the first copy of a notification, and any other message unless it is only a repeat or refused.
func (m *Model) keepRouted(d Draft, id api.MessageID, v api.Verdict, copies uint64) {
	a := d.Address
	plain := a.Mark == routed.Unmarked
	if a.Mark == routed.Further || (plain && copies == 0 && v.Code != api.CodeUnroutable && v.Code != api.CodeDropped) {
		return
	}
	for _, k := range m.keptOn(d) {
		m.addKept(k, d, id, onlyIf(plain && !slices.Equal(a.Keys, []string{""}), a.Keys)) // every generated record has the key ""
	}
}

func (m *Model) addKept(k *kept, d Draft, id api.MessageID, keys []string) {
	k.books.lastSeq++
	if m.stopped(k) {
		k.lacks = max(k.lacks, m.clock.WallMillis)
		m.count(k.books, api.DropStopped)
		return
	}
	if k.size().Exceeds(k.Max) {
		m.forget(k)
	}
	msg := keptMessage{id: id, seq: k.books.lastSeq, wall: m.clock.WallMillis, steady: m.clock.SteadyMillis, size: d.Size}
	if n := len(d.Group) + len(d.Tenant); n > 0 {
		msg.keys = uint64(n + 8)
	}
	if keys != nil {
		msg.keys += uint64(56 + len(keys) + len(strings.Join(keys, "")))
	}
	k.messages = append(k.messages, msg)
	k.books.published++
	m.keeps++
	k.grew = true

	offset, n := msg.wall-msg.steady, len(k.clocks)
	if n == 0 || offset > k.clocks[n-1].offset+1000 || offset < k.clocks[n-1].offset-1000 {
		k.clocks = append(k.clocks, keptClock{msg.seq, offset})
	}
	if len(k.clocks) > 64 {
		k.clocks[0].offset = min(k.clocks[0].offset, k.clocks[1].offset)
		k.clocks = slices.Delete(k.clocks, 1, 2)
	}
}

func (k *kept) size() (sum api.HistorySize) {
	for _, msg := range k.messages {
		sum = sum.Plus(api.HistorySize{Bytes: msg.size + msg.keys + api.KeptDiskBytes, Memory: msg.keys + api.KeptMemoryBytes})
	}
	return sum
}

// end returns when a message has reached its age, on the steady clock.
func (k *kept) end(msg keptMessage) int64 {
	var offset int64
	for _, c := range k.clocks {
		if c.first <= msg.seq {
			offset = c.offset
		}
	}
	return (msg.wall-offset+int64(k.AgeMs))/1000*1000 + 2000
}

// due returns when the oldest message ends, on the steady clock; 0: there is none.
func (k *kept) due() int64 {
	switch {
	case len(k.messages) == 0:
		return 0
	case k.size().Exceeds(k.Max):
		return 1
	}
	return k.end(k.messages[0])
}

// forget ends the oldest message.
func (m *Model) forget(k *kept) {
	if k.end(k.messages[0]) <= m.clock.SteadyMillis {
		k.books.expired++
	} else {
		k.books.overflowed++
		m.count(k.books, api.DropOverflow)
	}
	k.remove(0)
}

func (k *kept) remove(i int) {
	k.lacks = max(k.lacks, k.messages[i].wall)
	k.messages = slices.Delete(k.messages, i, i+1)
}

func (m *Model) forgetDue() {
	for _, k := range m.kept {
		for len(k.messages) > 0 && k.due() <= m.clock.SteadyMillis {
			m.forget(k)
		}
	}
}

func (m *Model) sharedSize() (sum api.HistorySize) {
	for _, k := range m.kept {
		sum = sum.Plus(onlyIf(k.Shared, k.size()))
	}
	return sum
}

// trimShared takes messages from the largest shared history, and then from the next, while they exceed their limit.
// The machine must do so if one of them has grown, and may do so in other entries.
func (m *Model) trimShared(look Look) {
	shared := slices.DeleteFunc(m.keptList(), func(k *kept) bool { return !k.Shared })
	trimmed := func(k *kept) bool {
		rest := *k
		for len(rest.messages) > 0 && rest.due() <= m.clock.SteadyMillis {
			rest.messages = rest.messages[1:]
		}
		return k.grew || len(look(k.books.name)) < len(rest.messages)
	}
	if m.keeps == 0 || !slices.ContainsFunc(shared, trimmed) {
		return
	}
	var largest *kept
	for left, limit := m.bounds.Evictions+m.keeps, shared[0].Max; left > 0 && m.sharedSize().Exceeds(limit); left-- {
		if largest == nil || len(largest.messages) == 0 {
			largest = slices.MaxFunc(shared, func(a, b *kept) int {
				if m.sharedSize().Bytes > limit.Bytes {
					return int(a.size().Bytes) - int(b.size().Bytes)
				}
				return int(a.size().Memory) - int(b.size().Memory)
			})
		}
		m.forget(largest)
	}
}

// discardKept removes all messages of a history, and returns their number as an outcome.
func (m *Model) discardKept(k *kept, kind string, reason api.DropReason) Outcome {
	h := &discarded{queue: k.books.name, kind: kind, messages: k.asMessages()}
	k.messages = nil
	m.drop(k.books, reason, len(h.messages))
	m.discard(h)
	return Outcome{Code: api.CodeOK, Value: uint64(len(h.messages))}
}

func (m *Model) purgeKept(k *kept) Outcome {
	if len(k.messages) > 0 {
		k.lacks = max(k.lacks, m.clock.WallMillis)
	}
	return m.discardKept(k, api.TracePurged, api.DropPurged)
}

func (m *Model) deleteKept(k *kept) Outcome {
	delete(m.kept, k.Source)
	return m.discardKept(k, api.TraceQueueDeleted, api.DropQueueDeleted)
}

// amendKept deletes the one message that a generated command names.
func (m *Model) amendKept(k *kept, x *command.Amend) Outcome {
	it := x.Items[0]
	i := slices.IndexFunc(k.messages, func(msg keptMessage) bool {
		return msg.seq == it.Place && msg.id.Index == it.Index && msg.id.Position == it.Position
	})
	if i < 0 {
		return Outcome{Items: []api.Verdict{{Code: api.CodeNotFound}}}
	}
	k.remove(i)
	m.drop(k.books, api.DropPurged, 1)
	return Outcome{Items: []api.Verdict{{}}}
}

// sameKept compares the histories, page by page.
func sameKept(m *Model, s fsm.State) error {
	var all []api.QueueInfo
	for after, more := "", true; more; {
		var page []api.QueueInfo
		if page, more = s.Histories("", after, 2); len(page) > 0 {
			after = page[len(page)-1].Name
		}
		all = append(all, page...)
	}
	if len(all) != len(m.kept) {
		return fmt.Errorf("%d histories, want %d", len(all), len(m.kept))
	}
	for _, info := range all {
		k := m.kept[info.History.Settings.Source]
		if k == nil || info.Name != k.books.name || info.Incarnation != k.books.id {
			return fmt.Errorf("a history %s with the ID %d that must not be", info.Name, info.Incarnation)
		}
		if text := differences(*info.History, m.keptInfo(k)); text != "" {
			return fmt.Errorf("%s: %s", info.Name, text)
		}
		if err := sameKeptMessages(k, s); err != nil {
			return fmt.Errorf("%s: %w", info.Name, err)
		}
	}
	return nil
}

func (m *Model) keptInfo(k *kept) api.HistoryInfo {
	exists, _ := m.source(k.HistorySettings)
	i := api.HistoryInfo{Settings: k.HistorySettings, Messages: uint64(len(k.messages)), Size: k.size(), Full: k.size(), LacksMs: k.lacks,
		Kept: k.books.published, Expired: k.books.expired, Cut: k.books.overflowed, Owner: k.owner, Stopped: m.stopped(k), NoSource: !exists}
	if k.Shared {
		i.Full = m.sharedSize()
	}
	if len(k.messages) > 0 {
		i.OldestMs = k.messages[0].wall
	}
	return i
}

func sameKeptMessages(k *kept, s fsm.State) error {
	h, _ := s.History(k.books.name)
	page, _ := h.Read(make([]fsm.KeptMessage, 0, len(k.messages)+1), 0, h.Last(), 1<<40)
	if len(page) != len(k.messages) || h.Last() != k.books.lastSeq {
		return fmt.Errorf("%d messages up to the place %d, want %d up to %d", len(page), h.Last(), len(k.messages), k.books.lastSeq)
	}
	for i, want := range k.messages {
		if got := page[i]; got.Place != want.seq || got.ID != want.id || got.WallMillis != want.wall || uint64(got.Bytes) != want.size {
			return fmt.Errorf("message %+v, want %+v", got, want)
		}
		if end := k.end(want); end < want.steady+int64(k.AgeMs) {
			return fmt.Errorf("message %+v would end at %d, before its age of %d", want, end, k.AgeMs)
		}
	}
	var drops dropCounts
	counts, _ := s.QueueCounts(k.books.id)
	for _, d := range counts.Drops {
		drops[d.Reason] = d.Messages
	}
	if drops != k.books.drops {
		return fmt.Errorf("the drops %v, want %v", drops, k.books.drops)
	}
	return nil
}

// keep returns a Keep, mostly for a source that exists.
func (g *generator) keep(t *rapid.T) Command {
	return Command{Command: g.keepWith(t, g.header(t))}
}

func (g *generator) keepWith(t *rapid.T, header command.OpHeader) *command.Keep {
	h := api.HistorySettings{
		Source: g.destination(t), Shared: percent(t, "shared") < 40,
		AgeMs: choose[uint64](t, "age", 1000, 1000, 4000, 4000, 30_000, 30_000, api.TenYearsMillis, 999),
		Max: api.HistorySize{
			Bytes:  choose[uint64](t, "on disk", 40, 200, 200, 1000, 1000, 1000, 3000, 3000, 3000, 0),
			Memory: choose[uint64](t, "in memory", 50, 200, 200, 600, 600),
		},
	}
	switch p := percent(t, "source"); {
	case p < 15 && len(g.m.bindings) > 0:
		h.Source, h.Exchange = choose(t, "binding", g.m.bindings...).source, true
	case p < 30:
		h.Source, h.Exchange = g.exchangeName(t), true
	case p < 45 && len(g.m.kept) > 0:
		k := choose(t, "history", g.m.keptList()...)
		h.Source, h.Exchange = k.Source, k.Exchange != (percent(t, "other kind") < 15)
	}
	room := choose(t, "room", api.HistorySize{}, api.HistorySize{Bytes: 1500, Memory: 2000}, api.HistorySize{Bytes: 20_000, Memory: 800})
	if !h.Shared && percent(t, "much room") < 80 {
		room = api.HistorySize{Bytes: 1 << 20, Memory: 1 << 20}
	}
	return &command.Keep{OpHeader: header, Settings: h, Room: room}
}

// keepCommand returns a command that changes a history, or may give it messages.
func (g *generator) keepCommand(t *rapid.T) Command {
	p := percent(t, "about a history")
	switch {
	case p < 25 || len(g.m.kept) == 0:
		return g.keep(t)
	case p < 85:
		return choose(t, "published by", g.publish, g.publish, g.route, g.route, g.commit, g.subscribe, g.topicCreate, g.changeExchanges)(t)
	}
	k := choose(t, "history", g.m.keptList()...)
	switch {
	case p < 88:
		return Command{Command: &command.QueueDelete{OpHeader: g.header(t), Queue: k.books.name}}
	case p < 92 || len(k.messages) == 0:
		return Command{Command: &command.QueuePurge{OpHeader: g.header(t), Queue: k.books.name}}
	}
	msg := choose(t, "message", k.messages...)
	it := api.AmendItem{Place: msg.seq, Index: msg.id.Index, Position: msg.id.Position}
	return Command{Command: &command.Amend{OpHeader: g.header(t), Queue: k.books.name, Action: api.AmendDelete, Items: []api.AmendItem{it}}}
}

// actAsKeeper changes the rights of the user keeper, or lets that user own a history. Its session lasts for one entry,
// so that no loss of a right ends a session.
func (h *history) actAsKeeper(t *rapid.T) {
	m, id := h.model, sessionID(9)
	if m.revision == 0 || percent(t, "rights") < 30 {
		h.apply(t, []Command{{Command: &command.AccessSet{Revision: m.revision, Document: usersWith(m.revision > 0 && !m.revoked)}}})
		return
	}
	h.apply(t, []Command{
		{Command: &command.Open{Session: id, Principal: keeper}},
		{Command: &command.Attach{Session: id, Connection: 1, Epoch: 1, Node: nodes[0], Principal: keeper, Revision: m.revision}},
		{Command: h.generate.keepWith(t, command.OpHeader{Session: id, Connection: 1, Epoch: 1, Number: 1})},
		{Command: &command.End{Session: id, Connection: 1, Epoch: 1}},
	})
}

// keptStates are the states that TestKeptMessagesAgainstModel must reach.
var keptStates = map[string]func(*Model, *kept) bool{
	"kept for a queue":        func(m *Model, k *kept) bool { return !k.Exchange && m.queues[k.Source] != nil && len(k.messages) > 0 },
	"kept for a topic":        func(m *Model, k *kept) bool { return !k.Exchange && m.topics[k.Source] != nil && len(k.messages) > 0 },
	"kept for an exchange":    func(_ *Model, k *kept) bool { return k.Exchange && len(k.messages) > 0 },
	"kept for a topic of SNS": func(m *Model, k *kept) bool { return k.Exchange && m.needsMarks(k.Source) && len(k.messages) > 0 },
	"kept until their age":    func(_ *Model, k *kept) bool { return k.books.expired > 0 },
	"cut at an own limit":     func(_ *Model, k *kept) bool { return !k.Shared && k.books.overflowed > 0 },
	"cut at the shared limit": func(_ *Model, k *kept) bool { return k.Shared && k.books.overflowed > 0 },
	"missed while stopped":    func(_ *Model, k *kept) bool { return k.books.drops[api.DropStopped] > 0 },
	"purged from a history":   func(_ *Model, k *kept) bool { return k.books.drops[api.DropPurged] > 0 },
	"kept without a source":   func(m *Model, k *kept) bool { return m.keptInfo(k).NoSource && len(k.messages) > 0 },
}

// Logs in which many sources have a history, before and after the cluster has users.
func TestKeptMessagesAgainstModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	c := newCoverage()
	missed := func() []string {
		return slices.DeleteFunc(slices.Sorted(maps.Keys(keptStates)), func(what string) bool { return c.seen[what] > seenMin })
	}
	checkUntil(t, func() bool { return len(missed()) == 0 }, func(t *rapid.T) {
		h := newHistory(t, c)
		g := h.generate
		g.newest, g.keeps, g.sns, g.jobs = command.VersionCurrent, true, percent(t, "SNS") < 30, percent(t, "jobs") < 20
		h.apply(t, []Command{{Command: &command.SetVersion{Version: 10}}})
		raisedAt, usersAt := choose(t, "raised at", 0, 0, entries/16), choose(t, "users at", entries/16, entries/4, entries)
		for i := range entries * 2 / 3 {
			if i == raisedAt {
				h.apply(t, []Command{{Command: &command.SetVersion{Version: command.VersionCurrent}}})
			}
			if i >= usersAt && percent(t, "as keeper") < 10 {
				h.actAsKeeper(t)
			}
			h.step(t)
			for _, k := range h.model.kept {
				for what, holds := range keptStates {
					c.see(holds(h.model, k), what)
				}
			}
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if all := missed(); len(all) > 0 && !t.Failed() {
		t.Errorf("the run did not reach %q", all)
	}
}
