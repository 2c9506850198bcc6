package check

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// requireKinds checks that a verdict has exactly the kinds of problems.
func requireKinds(t *testing.T, v Verdict, kinds ...string) {
	t.Helper()
	require.ElementsMatch(t, kinds, slices.Collect(maps.Keys(v.Found)), v.String())
	require.Equal(t, len(kinds) == 0, v.Result == Valid)
}

func TestResourcesFindsEachProblem(t *testing.T) {
	c := Resources{DiskConstant: 10, Reserve: 5, Memory: 100, OpenFiles: 20, Nodes: 2, Rests: 1}
	atLimits := func() *history.Storage {
		return &history.Storage{
			Nodes: []history.NodeUse{
				{Node: "n1", Memory: 100, OpenFiles: 20, Doctor: "good", Started: true},
				{Node: "n2", Memory: 1, OpenFiles: 1, Damaged: true, Doctor: "repairs", Started: true},
			},
			Rests: []history.Rest{{Live: 40, Disk: map[string]int64{"n1": 75, "n2": 1}, Reserve: map[string]int64{"n1": 5}}},
		}
	}
	requireKinds(t, c.Check(&history.Run{Storage: atLimits()}))
	requireKinds(t, c.Check(&history.Run{}), KindVacuous)
	for _, bad := range []struct {
		kind  string
		plant func(*history.Storage)
	}{
		{KindDisk, func(s *history.Storage) { s.Rests[0].Disk["n2"] = 71 }},
		{KindDisk, func(s *history.Storage) { s.Rests[0].Reserve["n1"] = 4 }},
		{KindDisk, func(s *history.Storage) { s.Rests[0].Disk["n1"], s.Rests[0].Reserve["n1"] = 76, 6 }},
		{KindMemory, func(s *history.Storage) { s.Nodes[0].Memory++ }},
		{KindOpenFiles, func(s *history.Storage) { s.Nodes[0].OpenFiles++ }},
		{KindRebuilt, func(s *history.Storage) { s.Nodes[1].Rebuilt = []string{"n2-b"} }},
		{KindCrash, func(s *history.Storage) { s.Nodes[1].Crashes = []string{"exit status 2"} }},
		{KindNoStart, func(s *history.Storage) { s.Nodes[0].NotStart = "no space" }},
		{KindSpread, func(s *history.Storage) { s.Nodes[0].Doctor = "repairs" }},
		{KindDamaged, func(s *history.Storage) { s.Nodes[1].Doctor = "rebuilds" }},
		{KindStuck, func(s *history.Storage) { s.Stuck = "n1 is not healthy" }},
		{KindBackup, func(s *history.Storage) { s.BadBackup = "not a valid backup" }},
		{KindVacuous, func(s *history.Storage) { s.Rests[0].Live, s.Rests[0].Disk["n1"] = 39, 1 }},
		{KindVacuous, func(s *history.Storage) { s.Rests = nil }},
		{KindVacuous, func(s *history.Storage) { s.Nodes[0].Memory = 0 }},
		{KindVacuous, func(s *history.Storage) { s.Nodes[0].Doctor = "" }},
		{KindVacuous, func(s *history.Storage) { s.Nodes[0].Started = false }},
	} {
		s := atLimits()
		bad.plant(s)
		requireKinds(t, c.Check(&history.Run{Storage: s}), bad.kind)
	}
}

func TestResourcesOfANodeFollowItsReplicasAndItsOwnLimit(t *testing.T) {
	c := Resources{DiskConstant: 10, DiskFurther: 3, Memory: 100}
	verdict := func(n1, n2, memory int64) Verdict {
		return c.Check(&history.Run{Storage: &history.Storage{
			Nodes: []history.NodeUse{{Node: "n1", Memory: memory, MemoryLimit: 50}},
			Rests: []history.Rest{{Live: 400, Disk: map[string]int64{"n1": n1, "n2": n2}, Replicas: map[string][]int64{"n1": {30, 10}}}},
		}})
	}
	requireKinds(t, verdict(73, 10, 50))
	requireKinds(t, verdict(74, 10, 50), KindDisk)
	requireKinds(t, verdict(73, 11, 50), KindDisk) // it has kept a replica that has left
	requireKinds(t, verdict(73, 10, 51), KindMemory)
}

// Messages of listedRun, by Seq. Its listing is from 100 to 200.
const (
	waits = iota + 1
	waitsToo
	ackedBefore
	ackedDuring
	ackedAfter
	ackUnknown
	refusedPublish
	unknownPublish
	publishedDuring
	publishedAfter
	neverPublished
)

func listedOf(seq uint64) history.Listed {
	return history.Listed{Queue: "q", ID: history.LogPosition{Index: seq}, Key: history.Key{Producer: 1, Seq: seq}, Group: "g", Delayed: true}
}

// listedRun returns a run with a listing of some messages.
func listedRun(seqs ...uint64) *history.Run {
	l := history.Listing{From: 100, To: 200}
	for _, seq := range seqs {
		l.Messages = append(l.Messages, listedOf(seq))
	}
	run := &history.Run{Storage: &history.Storage{Listings: []history.Listing{l}}}
	add := func(kind history.Kind, seq uint64, at int64, outcome history.Outcome) {
		m := listedOf(seq)
		run.Ops = append(run.Ops, history.Op{Workload: "w", Queue: m.Queue, Kind: kind, Key: m.Key, Call: at, Return: at + 1, Outcome: outcome, At: m.ID})
	}
	for seq := uint64(waits); seq <= ackUnknown; seq++ {
		add(history.Publish, seq, 10, history.OK)
	}
	add(history.Publish, refusedPublish, 10, history.Fail)
	add(history.Publish, unknownPublish, 10, history.Unknown)
	add(history.Ack, ackedBefore, 50, history.OK)
	add(history.Ack, ackUnknown, 50, history.Unknown)
	add(history.Publish, publishedDuring, 150, history.OK)
	add(history.Ack, ackedDuring, 150, history.OK)
	add(history.Publish, publishedAfter, 250, history.OK)
	add(history.Ack, ackedAfter, 250, history.OK)
	return run
}

var listings = Listings{Workload: "w", Floor: 1, Rules: map[string]ListingRule{
	"q": {Group: func(history.Key) string { return "g" }, Delayed: true},
}}

func TestListingsHaveTheMessagesOfOneMoment(t *testing.T) {
	requireKinds(t, listings.Check(listedRun(waits, waitsToo, ackedAfter)))
	requireKinds(t, listings.Check(listedRun(waits, waitsToo, ackedDuring, ackedAfter, ackUnknown, unknownPublish, publishedDuring)))

	requireKinds(t, listings.Check(listedRun(waits, ackedAfter)), KindLost)
	requireKinds(t, listings.Check(listedRun(waits, waitsToo)), KindLost)
	requireKinds(t, listings.Check(listedRun(waitsToo, waits, ackedAfter)), KindOrder)
	requireKinds(t, listings.Check(listedRun(waits, waitsToo, waitsToo, ackedAfter)), KindDoubled, KindOrder)
	requireKinds(t, listings.Check(listedRun(waits, waitsToo, ackedBefore, ackedAfter)), KindAfterAck)
	requireKinds(t, listings.Check(listedRun(waits, waitsToo, ackedAfter, refusedPublish)), KindGhost)
	requireKinds(t, listings.Check(listedRun(waits, waitsToo, ackedAfter, publishedAfter)), KindEarly)
	requireKinds(t, listings.Check(listedRun(waits, waitsToo, ackedAfter, neverPublished)), KindUnexpected)
	requireKinds(t, listings.Check(&history.Run{}), KindVacuous)
}

func TestListedMessagesAreAsTheyWerePublished(t *testing.T) {
	for _, bad := range []struct {
		kinds []string
		plant func(*history.Listed)
	}{
		{[]string{KindChanged}, func(m *history.Listed) { m.ID.Position++ }},
		{[]string{KindChanged}, func(m *history.Listed) { m.Queue = "other" }},
		{[]string{KindChanged}, func(m *history.Listed) { m.Group = "" }},
		{[]string{KindChanged}, func(m *history.Listed) { m.Delayed = false }},
		{[]string{KindDamaged, KindLost}, func(m *history.Listed) { m.Key, m.Damage = history.Key{}, "wrong checksum" }},
	} {
		run := listedRun(waits, waitsToo, ackedAfter)
		bad.plant(&run.Storage.Listings[0].Messages[0])
		requireKinds(t, listings.Check(run), bad.kinds...)
	}
}
