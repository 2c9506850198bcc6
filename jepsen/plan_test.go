//go:build linux

package jepsen

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/report"
	"github.com/ferrymq/ferrymq/jepsen/storage"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

// Every nemesis first has a run with the core workloads; then come the important
// nemeses with the other workloads, then the rest. Only a session with enough time
// gets that far.
func TestPlans(t *testing.T) {
	o := Options{Binary: "ferry", Dir: "report", Seed: 7, Rounds: 2}.withDefaults()
	require.NoError(t, o.Validate())
	met := map[workload.Set]map[string]int{workload.SetCore: {}, workload.SetFeatures: {}}
	spare, rest := 0, 0
	for i, p := range o.plans() {
		require.Equal(t, i+1, p.number)
		require.Equal(t, o.Seed+uint64(i), p.seed)
		require.False(t, spare > 0 && !p.spare, "%s comes after a plan that may be left out", p.name())
		require.Equal(t, p.set != workload.SetCore, p.spare, p.name())
		require.False(t, rest > 0 && p.nemesis.important, "%s comes after a less important plan", p.name())
		met[p.set][p.nemesis.name]++
		if p.spare {
			spare++
			if !p.nemesis.important {
				rest++
			}
		}
	}
	for _, set := range o.sets() {
		if len(set.Workloads()) == 0 {
			continue
		}
		require.Len(t, met[set], len(NemesisNames()), set)
		for name, n := range met[set] {
			require.Equal(t, 2, n, "%s with %s", name, set)
		}
	}
}

// A session with one set needs only the runs with that set.
func TestPlansOfOneSet(t *testing.T) {
	o := Options{Binary: "ferry", Dir: "report", Set: "core", Workloads: []string{"fifo"}}.withDefaults()
	require.NoError(t, o.Validate())
	all := o.plans()
	require.Len(t, all, len(NemesisNames()))
	for _, p := range all {
		require.False(t, p.spare)
		require.Equal(t, p.nemesis.name, p.name())
		loads := o.loads(p.set)
		require.Len(t, loads, 1)
		require.Equal(t, "fifo", loads[0].Name())
	}

	o.Set, o.Workloads = Both, []string{"fifo"}
	require.Len(t, o.plans(), len(all), "no run is without a workload")
}

func TestEveryNemesisMeetsAMQPAndSQS(t *testing.T) {
	o := Options{Binary: "ferry", Dir: "report", Set: "protocols"}.withDefaults()
	require.NoError(t, o.Validate())
	require.Len(t, o.plans(), len(NemesisNames()))
	for _, p := range o.plans() {
		require.False(t, p.spare)
		require.Equal(t, append(namesOf(workload.Core()), "amqp-work", "amqp10-work", "sqs", "sns", "replay"), namesOf(o.loadsOf(p)))
		require.Equal(t, defaultTimes[workload.SetCore], o.of(p).Time)
	}
}

func TestLastLineCountsTheRunsLeftOut(t *testing.T) {
	var out strings.Builder
	o := Options{Set: "protocols", Nemeses: []string{"pause", "ring"}, Budget: time.Minute, Out: &out}
	s := session{o: o.withDefaults(), longest: time.Hour}
	require.ErrorIs(t, s.runAll(t.Context()), ErrRed)
	require.Regexp(t, `ghost=0 left_out=2 FAILED.*\n$`, out.String())
}

func TestUpgradesHaveAllWorkloads(t *testing.T) {
	for _, set := range []string{"features", "protocols"} {
		o := Options{Binary: "ferry", Old: "released", Dir: "report", Set: set, Nemeses: []string{"upgrade"}}.withDefaults()
		require.Len(t, o.plans(), 1)
		p := o.plans()[0]
		require.Equal(t, namesOf(p.set.Workloads()), namesOf(o.loadsOf(p)), set)
	}
}

// A report has the options that repeat its run, and no others.
func TestReportMakesItsPlanAgain(t *testing.T) {
	for _, set := range workload.Sets() {
		s := session{o: Options{Binary: "ferry", Dir: "report", Seed: 7, Rate: 50, Faults: 3}.withDefaults()}
		n, _ := nemesisOf("kill-all")
		p := plan{number: 1, nemesis: n, set: set, seed: 9}
		again, err := optionsOf(report.Data{Options: s.savedOptions(p)})
		require.NoError(t, err)
		again.Binary, again.Dir = "ferry", "again"
		require.NoError(t, again.Validate())
		require.Equal(t, s.o.of(p).Time, again.Time)
		require.Equal(t, 50.0, again.Rate)
		require.Equal(t, 3, again.Faults)
		all := again.withDefaults().plans()
		if len(set.Workloads()) == 0 {
			require.Empty(t, all)
			continue
		}
		require.Len(t, all, 1)
		require.Equal(t, p.name(), all[0].name())
		require.Equal(t, p.seed, all[0].seed)
	}
	old, err := optionsOf(report.Data{Options: map[string]string{"nemesis": "none", "seed": "1", "time": "6s", "rate": "1", "nodes": "0"}})
	require.NoError(t, err)
	require.Equal(t, string(workload.SetCore), old.Set, "of before there were others")
}

func TestOptionsOfSets(t *testing.T) {
	o := Options{Binary: "ferry", Dir: "report", Set: "some", Time: timeMin - 1}
	require.ErrorContains(t, o.Validate(), `no set of workloads is called "some"`)
	require.ErrorContains(t, o.Validate(), "the time of a run")
	o = Options{Binary: "ferry", Dir: "report", Set: "features", Workloads: []string{"fifo"}}
	require.ErrorContains(t, o.Validate(), `workload "fifo" is not in the set "features"`)
	for _, set := range workload.Sets() {
		require.GreaterOrEqual(t, Options{}.of(plan{set: set}).Time, timeMin)
	}
	require.Equal(t, timeMin, Options{Time: timeMin}.of(plan{set: workload.SetCore}).Time)
}

// A budget may end a session of the set storage, and the report of each run repeats it.
func TestPlansOfTheSetStorage(t *testing.T) {
	s := session{o: Options{Binary: "ferry", Dir: "report", Set: Storage, Seed: 7, Rounds: 2}.withDefaults()}
	require.NoError(t, s.o.Validate())
	runs := map[string]int{}
	for i, p := range s.o.plans() {
		runs[p.nemesis.name]++
		require.Equal(t, i > 0, p.spare)
		again, err := optionsOf(report.Data{Options: s.savedOptions(p)})
		require.NoError(t, err)
		again.Binary, again.Dir = "ferry", "again"
		require.NoError(t, again.Validate())
		all := again.withDefaults().plans()
		require.Len(t, all, 1)
		require.Equal(t, p.name(), all[0].name())
		require.Equal(t, p.seed, all[0].seed)
		require.False(t, all[0].spare)
	}
	for _, pair := range storage.Pairs() {
		require.Equal(t, 2, runs[pair.String()], pair)
	}

	o := Options{Binary: "ferry", Dir: "report", Set: Storage, Nemeses: []string{"kill-one"}, Secure: true}
	require.ErrorContains(t, o.Validate(), `no pair of faults is called "kill-one"`)
	require.ErrorContains(t, o.Validate(), "without TLS")
}

// The set Shards has its own nemeses, and a budget may end it after their first round. Every
// workload is in one shard, and shares the memory shard only if no majority of that crashes.
func TestPlansOfShards(t *testing.T) {
	o := Options{Binary: "ferry", Dir: "report", Set: Shards, Rounds: 20}.withDefaults()
	require.NoError(t, o.Validate())
	drawn := map[string]bool{}
	for i, p := range o.plans() {
		require.Equal(t, i >= len(shardNemeses), p.spare)
		shards, loads := o.dealShards(p)
		var placed []string
		for _, s := range shards {
			require.True(t, len(s.Workloads) > 0 || p.nemesis.stock, s.Name)
			placed = append(placed, s.Workloads...)
		}
		require.Equal(t, p.nemesis.stock, slices.ContainsFunc(shards, isStock))
		placed = slices.DeleteFunc(placed, func(name string) bool { return name == workload.StockName })
		require.ElementsMatch(t, namesOf(loads), placed)
		require.True(t, p.nemesis.sturdy || len(shards.Memory().Workloads) == 1)
		require.NotContains(t, shards.Memory().Workloads, "admin")
		require.NotContains(t, shards.Memory().Workloads, "amqp-work")
		for _, name := range placed {
			drawn[name] = true
		}
	}
	require.Len(t, drawn, len(o.Workloads)+2) // and memory, and the twin of takes
	o.Nemeses, o.Nodes = []string{"kill-one"}, 3
	require.ErrorContains(t, o.Validate(), "memory-majority")
	require.ErrorContains(t, o.Validate(), "six nodes")
}

func TestFailedRunIsNotOverwritten(t *testing.T) {
	dir, kept := filepath.Join(t.TempDir(), "001-overlap"), map[string]string{}
	require.NoError(t, os.Mkdir(dir, 0o755))
	for _, session := range []string{"first", "second"} {
		err := os.WriteFile(filepath.Join(dir, "harness.log"), []byte(session), 0o644)
		require.NoError(t, err)
		kept[session], err = keepFailed(dir, report.Summary{Seed: 54, Error: session})
		require.NoError(t, err)
	}
	for session, directory := range kept {
		for _, file := range []string{"harness.log", "failures.txt"} {
			text, err := os.ReadFile(filepath.Join(directory, file))
			require.NoError(t, err)
			require.Contains(t, string(text), session)
		}
	}
}
