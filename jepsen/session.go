//go:build linux

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/lab"
	"github.com/ferrymq/ferrymq/jepsen/report"
	"github.com/ferrymq/ferrymq/jepsen/report/progress"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

// ErrRed means that a run had a problem.
var ErrRed = errors.New("the run is red")

// WorkloadNames returns the workloads of a session without Options.Workloads.
func WorkloadNames() []string { return namesOf(workload.All()) }

// SetNames lists the values for Options.Set.
func SetNames() []string {
	names := []string{Both}
	for _, s := range workload.Sets() {
		names = append(names, string(s))
	}
	return append(names, Storage, Shards)
}

// SetTexts returns a line with the workloads of each set.
func SetTexts() string {
	var lines strings.Builder
	for _, s := range workload.Sets() {
		fmt.Fprintf(&lines, "Workloads (%s): %s.\n", s, strings.Join(namesOf(s.Workloads()), ", "))
	}
	return lines.String()
}

func namesOf(loads []workload.Workload) []string {
	var names []string
	for _, w := range loads {
		names = append(names, w.Name())
	}
	return names
}

// Run makes a session of runs. It first restarts this program in an isolated process
// (see lab.Enter), and returns only there.
func Run(ctx context.Context, o Options) error {
	o = o.withDefaults()
	if err := o.Validate(); err != nil {
		return err
	}
	if err := lab.Enter(); err != nil {
		return err
	}
	s := &session{o: o}
	return s.runAll(ctx)
}

// session is a series of runs. It runs in the lab.
type session struct {
	o         Options
	screen    *progress.Display
	summaries []report.Summary
	longest   time.Duration
}

// runAll makes all runs, one after another, writes the report of each, and prints
// the last line.
func (s *session) runAll(ctx context.Context) error {
	began := time.Now()
	plans := s.o.plans()
	s.screen = progress.New(s.o.Out, len(plans))
	var leftOut []plan
	for i, p := range plans {
		if s.o.Budget > 0 && time.Since(began)+s.longest > s.o.Budget {
			leftOut = plans[i:]
			s.screen.Say("no time is left for %d of %d runs", len(leftOut), len(plans))
			break
		}
		if err := s.runOne(ctx, p); err != nil {
			s.screen.Stop()
			return err
		}
		if ctx.Err() != nil {
			break
		}
	}
	s.screen.Stop()
	sum := report.Sum(s.summaries)
	sum.LeftOut = len(leftOut)
	if len(leftOut) > 0 && !leftOut[0].spare {
		sum.Failed = append(sum.Failed, "out of time")
	}
	fmt.Fprintln(s.o.Out, sum.String())
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case !sum.OK():
		return ErrRed
	}
	return nil
}

// runOne makes one run and writes its report. It returns only errors of the harness.
func (s *session) runOne(ctx context.Context, p plan) error {
	name := fmt.Sprintf("%03d-%s", p.number, p.name())
	dir := filepath.Join(s.o.Dir, name)
	// Nodes append to their logs, so the files of an earlier session would mix with this history.
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755)); err != nil {
		return err
	}
	began := time.Now()
	d := report.Data{Version: s.o.Version, Options: s.savedOptions(p)}
	makeRun := s.makeRun
	if p.set == Storage {
		makeRun = s.makeStorageRun
	}
	run, verdicts, failed := makeRun(ctx, p, dir)
	d.Run, d.Verdicts, d.Logs = run, verdicts, logsIn(dir)
	var summary report.Summary
	if run == nil {
		summary = report.Summary{Dir: name, Nemesis: p.nemesis.name, Seed: p.seed}
	} else {
		if err := report.Write(dir, d); err != nil {
			return err
		}
		summary = report.Summarize(name, d)
	}
	if failed != nil {
		summary.Error = failed.Error()
	}
	s.longest = max(s.longest, time.Since(began))
	s.summaries = append(s.summaries, summary)
	s.printResult(p, summary, time.Since(began))
	if !summary.OK() {
		kept, err := keepFailed(dir, summary)
		if err != nil {
			return fmt.Errorf("keep the history of a failed run: %w", err)
		}
		s.screen.Say("    its history is kept in %s", kept)
	}
	if err := report.WriteIndex(s.o.Dir, s.summaries); err != nil {
		return err
	}
	if errors.Is(failed, errLeftOver) {
		return failed
	}
	return nil
}

// keepFailed copies the directory of a failed run to a new one, which no later session overwrites. The
// same seed may never fail again.
func keepFailed(dir string, r report.Summary) (kept string, err error) {
	all := filepath.Join(filepath.Dir(dir), "failed")
	if err := os.MkdirAll(all, 0o755); err != nil {
		return "", err
	}
	if kept, err = os.MkdirTemp(all, fmt.Sprintf("%s-seed-%d-", filepath.Base(dir), r.Seed)); err != nil {
		return "", err
	}
	reasons := []byte(strings.Join(r.Failures(), "\n") + "\n")
	return kept, errors.Join(os.Chmod(kept, 0o755), os.CopyFS(kept, os.DirFS(dir)), os.WriteFile(filepath.Join(kept, "failures.txt"), reasons, 0o644))
}

func (s *session) printResult(p plan, r report.Summary, took time.Duration) {
	cells := 0
	for _, c := range r.Cells {
		if c.Workload != "" {
			cells++
		}
	}
	s.screen.End(r.OK(), "%-16s seed %d: %d cells, %d of %d faults bit, %d confirmed, longest gap %v, %v",
		p.name(), r.Seed, cells, r.Bites, r.Faults, r.Confirmed, r.Gap.Round(time.Millisecond), took.Round(100*time.Millisecond))
	for _, f := range r.Failures() {
		s.screen.Say("    %s", f)
	}
	if p.set == Storage || (p.set == Shards && !r.OK()) {
		s.screen.Say("    to repeat it: ferry jepsen run --set %s --nemesis %s --seed %d", p.set, p.nemesis.name, p.seed)
	}
}

// aside is the approximate time that a run takes in addition to its faults.
const aside = 15 * time.Second

// makeRun makes one run and checks it. The checkers also get the recorded part of a
// run that failed.
func (s *session) makeRun(ctx context.Context, p plan, dir string) (run *history.Run, verdicts []check.Verdict, err error) {
	o := s.o.of(p)
	patience := runPatience + o.Time + time.Duration(o.Faults)*faultPatience
	if p.nemesis.stock {
		patience *= 2
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	events, err := os.Create(filepath.Join(dir, "harness.log"))
	if err != nil {
		return nil, nil, err
	}
	a, err := newArena(ctx, o, p, dir, events)
	if err != nil {
		return nil, nil, errors.Join(err, events.Close())
	}
	s.screen.Begin(progress.Run{
		Name: p.name(), Length: o.Time + aside,
		Confirmed: func() int64 { return a.rec.Counts().Confirmed },
	})
	a.phase = s.screen.Phase
	loads := o.loadsOf(p)
	if p.set == Shards {
		a.shards, loads = o.dealShards(p)
		a.logf("shards: %+v", a.shards)
	}
	run, agreement, err := a.run(p.nemesis, loads)
	err = errors.Join(err, a.close(), events.Close())
	s.screen.Phase("checking")
	if p.set == Shards {
		verdicts = o.checkShards(run)
	} else {
		verdicts = check.All(run, checkers(p.nemesis.name, p.set, loads, scale(o, len(loads))))
	}
	return run, append(verdicts, agreement...), err
}

// scale returns the factor for the checkers' floors. Those of workloads are for ten
// seconds at a cluster's full rate, and faults reduce that rate.
func scale(o Options, loads int) float64 {
	return min(1, o.Time.Seconds()/10) * min(1, o.Rate/float64(max(1, loads))/workload.FullRate) / 2
}

// plan has the options of one run of a session.
type plan struct {
	number  int // from 1
	nemesis nemesis
	set     workload.Set
	seed    uint64
	spare   bool // may be skipped if the session is out of time
}

// name returns the name of the run, unique in its session.
func (p plan) name() string {
	if p.set == workload.SetCore {
		return p.nemesis.name
	}
	return p.nemesis.name + "-" + string(p.set)
}

// plans returns the runs of a session. Each nemesis has a run with each set of
// workloads. The runs with the core workloads come first, then those of important
// nemeses with the other workloads, then the rest as far as there is time.
func (o Options) plans() []plan {
	switch o.Set {
	case Storage:
		return o.storagePlans()
	case Shards:
		return o.shardPlans()
	}
	var all, telling, spare []plan
	for range o.Rounds {
		for _, name := range o.Nemeses {
			n, _ := nemesisOf(name) // Validate has checked the name
			for _, set := range o.sets() {
				p := plan{nemesis: n, set: set, spare: o.Set == Both && set != workload.SetCore}
				switch {
				case len(o.loadsOf(p)) == 0: // none of its workloads is selected
				case p.spare && n.important:
					telling = append(telling, p)
				case p.spare:
					spare = append(spare, p)
				default:
					all = append(all, p)
				}
			}
		}
	}
	all = slices.Concat(all, telling, spare)
	for i := range all {
		all[i].number, all[i].seed = i+1, o.Seed+uint64(i)
	}
	return all
}

// loads returns new workloads of a set, for one run.
func (o Options) loads(set workload.Set) []workload.Workload {
	return slices.DeleteFunc(set.Workloads(), func(w workload.Workload) bool {
		return !slices.Contains(o.Workloads, w.Name())
	})
}

// loadsOf returns the workloads of a run.
func (o Options) loadsOf(p plan) []workload.Workload {
	if p.set == Shards {
		_, loads := o.dealShards(p)
		return loads
	}
	return o.loads(p.set)
}

// Options of a session of runs.
type Options struct {
	// Binary is the ferry program under test. Required.
	Binary string
	// Old is the last release, with which the run "upgrade" begins; "": Binary with
	// the machine version before its newest.
	Old string
	// Dir is the directory for the report. Required.
	Dir string
	// Seed of all random decisions; the same seed gives the same schedule.
	Seed uint64
	// Nemeses by name, one run each, in this order; empty: all of them.
	Nemeses []string
	// Set of workloads that a run has: the name of a workload.Set; Both, which
	// makes runs with each and is the default; or Storage or Shards, which have their own nemeses.
	Set string
	// Workloads by name; empty: all of the set.
	Workloads []string
	// Time with faults of each run; 0: 5 s with the core workloads, 4 s with the
	// others. Before it there is a warm-up, after it healing, more traffic, and
	// draining.
	Time time.Duration
	// Faults is the number of faults of each run, for a nemesis that repeats them,
	// however long they take; 0: as many as fit into Time.
	Faults int
	// Rate is how many messages a second all workloads publish together (6,000; Shards: 1,200).
	Rate float64
	// Rounds is how often all nemeses are repeated, with different seeds (1).
	Rounds int
	// Nodes of the cluster, 3 or 5; 0: as many as the nemesis needs.
	Nodes int
	// Secure runs the nodes with TLS, and the workloads as a user with a token.
	Secure bool
	// Budget ends the session before a run that would exceed it; 0: no limit.
	Budget time.Duration
	// Args are additional arguments for every node.
	Args []string
	// Version of the program, for the report.
	Version string
	// Out receives the progress, a line for each run, and the last line. Terminal
	// allows a progress bar.
	Out      io.Writer
	Terminal bool
}

// Both is the sets core and features, each in separate runs.
const Both = "both"

const (
	defaultRate = 6000
	timeMin     = 4 * time.Second // a fault that stays is checked after frozenSettle
	timeMax     = time.Hour
	rateMax     = 1e6
	roundsMax   = 1000
	faultsMax   = 1000

	// faultPatience limits the average time of a fault if Options.Faults is set.
	faultPatience = 20 * time.Second
)

func (o Options) withDefaults() Options {
	if o.Set == "" {
		o.Set = Both
	}
	if o.Rate == 0 && o.Set == Shards {
		o.Rate = shardRate
	} else if o.Rate == 0 {
		o.Rate = defaultRate
	}
	if o.Rounds == 0 {
		o.Rounds = 1
	}
	if len(o.Nemeses) == 0 && o.Set != Storage {
		o.Nemeses = nemesisNames(o.nemeses())
	}
	if len(o.Workloads) == 0 {
		for _, s := range o.sets() {
			o.Workloads = append(o.Workloads, namesOf(s.Workloads())...)
		}
	}
	if o.Out == nil {
		o.Out = io.Discard
	}
	return o
}

// defaultTimes are the default times with faults, by set of workloads. Runs with the
// core workloads are required for every nemesis, so they are longer.
var defaultTimes = map[workload.Set]time.Duration{
	workload.SetCore:      5 * time.Second,
	workload.SetProtocols: 5 * time.Second,
	workload.SetFeatures:  4 * time.Second,
	workload.SetBacklog:   4 * time.Second,
	Shards:                shardTime,
}

// sets returns the sets of workloads for which the session has runs.
func (o Options) sets() []workload.Set {
	if o.Set == Both || o.Set == Shards {
		return []workload.Set{workload.SetCore, workload.SetFeatures}
	}
	return []workload.Set{workload.Set(o.Set)}
}

// of returns the options of one run.
func (o Options) of(p plan) Options {
	if o.Time == 0 {
		o.Time = defaultTimes[p.set]
	}
	return o
}

// oldProgram returns the program with which an upgrade begins, and its additional
// arguments.
func (o Options) oldProgram() (binary string, args []string) {
	if o.Old != "" {
		return o.Old, nil
	}
	return o.Binary, []string{"--machine-version", fmt.Sprint(command.VersionCurrent - 1)}
}

// Validate returns every mistake, after defaults.
func (o Options) Validate() error {
	o = o.withDefaults()
	var wrong []error
	bad := func(ok bool, format string, args ...any) {
		if !ok {
			wrong = append(wrong, fmt.Errorf(format, args...))
		}
	}
	bad(o.Binary != "", "no program to test is named")
	bad(o.Dir != "", "no directory for the report is named")
	bad(o.Time == 0 || (o.Time >= timeMin && o.Time <= timeMax), "the time of a run is %v, not %v to %v", o.Time, timeMin, timeMax)
	bad(o.Rate > 0 && o.Rate <= rateMax, "the rate is %g, not above 0 and up to %g", o.Rate, float64(rateMax))
	bad(o.Rounds >= 1 && o.Rounds <= roundsMax, "there are %d rounds, not 1 to %d", o.Rounds, roundsMax)
	bad(o.Faults >= 0 && o.Faults <= faultsMax, "there are %d faults, not 0 to %d", o.Faults, faultsMax)
	bad(o.Nodes == 0 || o.Nodes == 3 || o.Nodes == 5, "a cluster has 3 or 5 nodes, not %d", o.Nodes)
	bad(o.Budget >= 0, "the budget %v is negative", o.Budget)
	if o.Set == Storage {
		return errors.Join(append(wrong, o.validateStorage())...)
	}
	bad(o.Set != Shards || (o.Nodes == 0 && !o.Secure), "the set %q has six nodes without TLS", Shards)
	for _, name := range o.Nemeses {
		_, found := o.nemesis(name)
		bad(found, "no nemesis is called %q: there are %q", name, nemesisNames(o.nemeses()))
	}
	bad(slices.Contains(SetNames(), o.Set), "no set of workloads is called %q: there are %q", o.Set, SetNames())
	for _, name := range o.Workloads {
		bad(slices.Contains(WorkloadNames(), name), "no workload is called %q: there are %q", name, WorkloadNames())
		bad(slices.ContainsFunc(o.sets(), func(s workload.Set) bool { return slices.Contains(namesOf(s.Workloads()), name) }),
			"workload %q is not in the set %q", name, o.Set)
	}
	return errors.Join(wrong...)
}
