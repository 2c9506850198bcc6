package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

const december2026 = 1_798_000_000_000

// founding returns a catalog in which the shard "here" begins a generation, and owns "h.>".
func founding(t *testing.T, revision, start uint64, more ...route.Assignment) Catalog {
	c := EmptyCatalog()
	c.Layout = testLayout(t, revision, func(l *layout.Layout) {
		l.Assign(append(more, assigned("h.>", groupHere)))
		here := l.Shard(groupHere)
		here.Generation, here.Founder, here.Start = revision, "f", start
	})
	return c
}

// openGeneration gives a shard the layout in which its generation is open.
func (d *driver) openGeneration() {
	l := d.s.layout.Edit()
	shard := l.Shard(d.s.Group())
	shard.Opened, shard.Founder = shard.Generation, ""
	l, err := l.Seal()
	require.NoError(d.t, err)
	d.takeLayout(l)
}

func TestOnlyMainChangesTheLayoutFromTheRevisionThatWasRead(t *testing.T) {
	first := &command.LayoutSet{Document: owning(t, 3).Text()}
	require.Equal(t, api.CodeUnsupported, (&driver{t: t, s: newState(route.Main)}).code(first))
	d := newShardDriver(t, route.Main)
	require.EqualValues(t, 3, d.ok(first).Results[0].Value)
	r := d.do(first).Results[0]
	require.Equal(t, []any{api.CodeConflict, uint64(3)}, []any{r.Code, r.Value})
	require.Equal(t, api.CodeInvalid, d.code(&command.LayoutSet{Revision: 3, Document: first.Document}), "the revision must rise")
	require.Equal(t, api.CodeInvalid, d.code(&command.LayoutSet{Revision: 3, Document: []byte(`{"revision":4}`)}))
	require.Equal(t, api.CodeInvalid, d.code(&command.Copy{Layout: owning(t, 9).Text()}))

	d = newShardDriver(t, groupHere)
	d.takeLayout(owning(t, 3))
	for _, c := range []command.Command{&command.LayoutSet{Revision: 3, Document: owning(t, 4).Text()}, &command.Copy{Access: []byte{1}},
		&command.AccessSet{Document: access.OpenDocument().Encode()}, &command.Certificates{User: "u"}} {
		require.Equal(t, api.CodeInvalid, d.code(c), "%T", c)
	}
}

func TestSnapshotKeepsTheCatalogAndTheGeneration(t *testing.T) {
	main := newShardDriver(t, route.Main)
	for range 2 { // without users, and with them
		c := founding(t, 5, NextStart(0, december2026)).Newest(main.s.Catalog())
		s := newState(groupHere)
		_, err := s.StartGeneration(c, 0, december2026)
		require.NoError(t, err)
		for _, other := range []*state{copyOf(t, s), s.Hollow().(*state)} {
			require.Equal(t, c.CopyFor(0, 0), other.Catalog().CopyFor(0, 0))
			require.EqualValues(t, 5, other.Generation())
		}
		require.Equal(t, s.Hash(), copyOf(t, s).Hash())
		main.setUsers(access.User{Name: "u"})
		main.ok(&command.Certificates{User: "u"})
	}
}

func TestShardAcceptsSessionsOnlyWhileItsGenerationIsOpen(t *testing.T) {
	d := &driver{t: t, s: newState(groupHere)}
	_, err := d.s.StartGeneration(founding(t, 5, NextStart(0, december2026)), 0, december2026)
	require.NoError(t, err)
	closed := func() {
		t.Helper()
		for _, r := range d.do(&command.Open{}, &command.Attach{Epoch: 1, Node: "n"}).Results {
			require.Equal(t, []any{api.CodeBusy, api.CauseLayout}, []any{r.Code, r.Cause})
		}
	}
	closed()
	d.openGeneration()
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "h.q"})
	d.takeLayout(testLayout(t, 9, func(l *layout.Layout) { l.Shards = l.Shards[:1] }))
	closed()
}

func TestRecoveredMainTakesNewerUsersUntilItIsOpen(t *testing.T) {
	old := newShardDriver(t, route.Main)
	old.setUsers(access.User{Name: "u"})
	c := EmptyCatalog()
	c.Layout = testLayout(t, 5, func(l *layout.Layout) { l.Shards[0].Generation, l.Shards[0].Founder = 5, "f" })
	d := &driver{t: t, s: newState(route.Main)}
	_, err := d.s.StartGeneration(c, 0, december2026)
	require.NoError(t, err)
	require.Equal(t, api.CodeBusy, d.code(&command.Open{}))
	d.ok(old.s.Catalog().CopyFor(0, 0))
	d.openGeneration()
	d.as("u")
	require.Equal(t, api.CodeInvalid, d.code(old.s.Catalog().CopyFor(0, 0)))
}

// Each generation loses all data, and follows within a millisecond, or with a clock that is set back.
func TestGenerationsNeverRepeatNumbersAndUseFew(t *testing.T) {
	var start, used uint64
	for i := range uint64(50) {
		now := december2026 - int64(i%3)*3_600_000
		start = NextStart(start, now)
		d := &driver{t: t, s: newState(groupHere)}
		_, err := d.s.StartGeneration(founding(t, 2*i+1, start), 0, now)
		require.NoError(t, err)
		require.Greater(t, min(d.s.Index(), d.s.LastToken()), used)
		used = d.s.Numbers() + 1<<30
	}
	require.Less(t, used, NextStart(0, december2026)+50*newClusterGap)
}

func TestGenerationBeginsFarAboveACopiedState(t *testing.T) {
	start := NextStart(0, december2026)
	for _, known := range []uint64{1, start - 1, start, start + newClusterGap} {
		s := newState(groupHere)
		s.tokens = known
		_, err := s.StartGeneration(founding(t, 1, start), known, december2026)
		require.NoError(t, err)
		require.GreaterOrEqual(t, min(s.Index(), s.LastToken()), max(start, known+newClusterGap/2))
	}
}

func TestNewGenerationDropsTheNamesOfOtherShards(t *testing.T) {
	d := newShardDriver(t, groupHere)
	d.takeLayout(owning(t, 1, assigned("h.>", groupHere)))
	for _, name := range []string{"h.kept", "h.gone"} {
		d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: name})
		d.ok(&command.TopicCreate{OpHeader: d.as(""), Topic: name + ".t"})
		d.ok(&command.Publish{OpHeader: d.as(""), Queue: name, Count: 3, Records: testRecords(3, 4)})
		d.ok(&command.Consume{OpHeader: d.as(""), Queue: name})
	}
	for queue, topic := range map[string]string{"h.s1": "h.kept.t", "h.s2": "h.gone.t", "h.gone.s": "h.kept.t"} {
		d.ok(&command.Subscribe{OpHeader: d.as(""), Topic: topic, Queue: queue, Filter: ">"})
	}
	c := founding(t, 7, NextStart(0, december2026), assigned("h.gone", groupBilling), assigned("h.gone.>", route.Main))
	dropped, err := d.s.StartGeneration(c, 0, december2026)
	require.NoError(t, err)
	require.Equal(t, []string{"h.gone", "h.gone.s", "h.gone.t", "h.s2"}, dropped)
	d.s = copyOf(t, d.s)
	require.Equal(t, []string{"h.kept", "h.kept.dlq", "h.s1", "h.s1.dlq"}, d.s.names.Keys())
	require.EqualValues(t, 3, d.queue("h.kept").Ready)
	require.EqualValues(t, 3, d.s.Bodies().Len())
	require.Zero(t, d.s.Sessions())
}

func TestGenerationWithoutALayoutOwnsAllNames(t *testing.T) {
	d := newShardDriver(t, route.Main)
	d.takeLayout(owning(t, 1, assigned("h.>", groupHere)))
	_, err := d.s.StartGeneration(EmptyCatalog(), 0, december2026)
	require.NoError(t, err)
	d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: "h.q"})
	_, err = newState(groupHere).StartGeneration(EmptyCatalog(), 0, december2026)
	require.ErrorContains(t, err, "no group 7")
}

func TestShardEndsSessionsByItsCopyOfTheUsers(t *testing.T) {
	main, d := &driver{t: t, s: newState(route.Main)}, newShardDriver(t, groupHere)
	main.ok(&command.SetVersion{Version: command.VersionCurrent})
	d.takeLayout(owning(t, 1, assigned("h.>", groupHere)))
	copyUsers := func() { d.ok(main.s.Catalog().CopyFor(0, d.s.access.Rules.Revision())) }
	all := []string{">"}
	a, b, mayNothing := access.User{Name: "a", Consume: all}, access.User{Name: "b", Consume: all}, access.User{Name: "a"}
	main.setUsers(a, b)
	first := main.s.Catalog().CopyFor(0, 0)
	d.ok(&command.Open{Principal: "a"})
	r := d.do(&command.Attach{Connection: 1, Epoch: 1, Node: "n", Principal: "a", Revision: 1}).Results[0]
	require.Equal(t, []any{api.CodeBusy, api.CauseLag}, []any{r.Code, r.Cause}, "the shard does not know the user yet")
	copyUsers()
	admin, ofA, ofB := d.as(access.AdminUser), d.as("a"), d.as("b")
	d.ok(&command.TopicCreate{OpHeader: admin, Topic: "h.t"})
	d.ok(&command.Subscribe{OpHeader: ofA, Topic: "h.t", Queue: "h.a", Filter: ">"})
	alive := func() []bool {
		return []bool{d.s.HasSession(admin.Session), d.s.HasSession(ofA.Session), d.s.HasSession(ofB.Session)}
	}

	main.setUsers(a, b, access.User{Name: "c"})
	main.setUsers(a, b, access.User{Name: "c", Consume: all})
	copyUsers()
	require.Equal(t, []bool{true, true, true}, alive(), "the skipped revision took nothing away")

	main.setUsers(mayNothing, b, access.User{Name: "c", Consume: all})
	copyUsers()
	require.Equal(t, []bool{true, false, true}, alive())
	require.True(t, d.queue("h.a").Stopped)
	d.ok(first)
	require.True(t, d.queue("h.a").Stopped, "an older copy changes nothing")
	d.ok(&command.Open{Principal: "a"})
	require.Equal(t, api.CodeBusy, d.code(&command.Attach{Connection: 1, Epoch: 1, Node: "n", Principal: "a", Revision: 3}), "a node with the old rules")

	// The rules before and after are equal, but in between the user had a right, and used it.
	ofA = d.as("a")
	main.setUsers(a, b, access.User{Name: "c", Consume: all})
	d.ok(&command.Consume{OpHeader: ofA, Queue: "h.a"})
	main.setUsers(mayNothing, b, access.User{Name: "c", Consume: all})
	copyUsers()
	require.Equal(t, []bool{true, false, false}, alive())
	require.Zero(t, d.queue("h.a").Consumers)
}

// Whatever a copy has, a shard gives a result, and its state stays one that a snapshot restores.
func FuzzCopy(f *testing.F) {
	main := &driver{t: f, s: newState(route.Main)}
	main.ok(&command.SetVersion{Version: command.VersionCurrent})
	main.takeLayout(testLayout(f, 2, func(l *layout.Layout) {
		l.Assign([]route.Assignment{assigned("q", groupHere), {Pattern: "web.>", Groups: []uint32{groupHere, groupMemory}}})
		l.Handover = &layout.Handover{Revision: 2, Changes: []route.Assignment{{Pattern: "q"}}}
	}))
	main.setUsers(access.User{Name: "u", Publish: []string{">"}})
	main.ok(&command.Certificates{User: "u"})
	seed := main.s.Catalog().CopyFor(0, 0)
	f.Add(seed.Layout, seed.Access, uint8(0))
	f.Add(seed.Layout, []byte(nil), uint8(1))
	f.Add([]byte(`{"revision":1}`), append(seed.Access, 0), uint8(2))
	f.Fuzz(func(t *testing.T, text, users []byte, durability uint8) {
		x := &command.Copy{Layout: text, Access: users}
		d := newShardDriver(t, groupHere)
		h := d.as("")
		_, err := ReadCatalog(x)
		require.Equal(t, err == nil, d.code(x) == api.CodeOK, err)
		d.do(&command.Subscribe{OpHeader: h, Topic: "web.t", Queue: "q", Filter: ">", Durability: api.Durability(durability)})
		h.Number++
		d.do(&command.QueueCreate{OpHeader: h, Queue: "web.q", Durability: api.Durability(durability)})
		d.s.LeavingName()
		require.Equal(t, d.s.Hash(), copyOf(t, d.s).Hash())
	})
}
