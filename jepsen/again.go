//go:build linux

package jepsen

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/logcheck"
	"github.com/ferrymq/ferrymq/jepsen/report"
	"github.com/ferrymq/ferrymq/jepsen/storage"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

// Names of the options in a report.
const (
	keepNemesis = "nemesis"
	keepSeed    = "seed"
	keepTime    = "time"
	keepRate    = "rate"
	keepNodes   = "nodes"
	keepSet     = "set"    // reports without it are of the core workloads
	keepFaults  = "faults" // missing in older reports
	keepSecure  = "secure" // missing in older reports
)

// workloadEdition rises when workloads change so that their checkers no longer fit the operations
// of earlier runs.
const workloadEdition = 2

// savedOptions returns the options that repeat the run.
func (s *session) savedOptions(p plan) map[string]string {
	return map[string]string{
		keepNemesis: p.nemesis.name,
		keepSeed:    strconv.FormatUint(p.seed, 10),
		keepSet:     string(p.set),
		keepTime:    s.o.of(p).Time.String(),
		keepRate:    strconv.FormatFloat(s.o.Rate, 'g', -1, 64),
		keepNodes:   strconv.Itoa(s.o.Nodes),
		keepFaults:  strconv.Itoa(s.o.Faults),
		keepSecure:  strconv.FormatBool(s.o.Secure),
	}
}

// OptionsOf returns the options of the run whose report is in dir.
func OptionsOf(dir string) (o Options, err error) {
	d, err := report.Read(dir)
	if err != nil {
		return o, err
	}
	return optionsOf(d)
}

func optionsOf(d report.Data) (o Options, err error) {
	var errs [6]error
	o.Nemeses = []string{d.Options[keepNemesis]}
	o.Set = cmp.Or(d.Options[keepSet], string(workload.SetCore))
	o.Seed, errs[0] = strconv.ParseUint(d.Options[keepSeed], 10, 64)
	o.Time, errs[1] = time.ParseDuration(d.Options[keepTime])
	o.Rate, errs[2] = strconv.ParseFloat(d.Options[keepRate], 64)
	o.Nodes, errs[3] = strconv.Atoi(d.Options[keepNodes])
	o.Faults, errs[4] = strconv.Atoi(cmp.Or(d.Options[keepFaults], "0"))
	o.Secure, errs[5] = strconv.ParseBool(cmp.Or(d.Options[keepSecure], "false"))
	if err := errors.Join(errs[:]...); err != nil {
		return o, fmt.Errorf("the report's options: %w", err)
	}
	return o, nil
}

// Report checks the recorded operations of a run again, or those of every run of a
// session, writes new pages, and ends with the last line.
func Report(dir string, out io.Writer) error {
	runs, err := report.ReadIndex(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return reportOne(dir, out)
	}
	if err != nil {
		return err
	}
	for i, old := range runs {
		if old.Error != "" {
			continue // the run was not finished, and a checker cannot change that
		}
		if runs[i], err = recheck(filepath.Join(dir, old.Dir), old.Dir); err != nil {
			return fmt.Errorf("run %s: %w", old.Dir, err)
		}
	}
	if err := report.WriteIndex(dir, runs); err != nil {
		return err
	}
	return conclude(out, runs)
}

func reportOne(dir string, out io.Writer) error {
	s, err := recheck(dir, "")
	if err != nil {
		return err
	}
	return conclude(out, []report.Summary{s})
}

func conclude(out io.Writer, runs []report.Summary) error {
	for _, r := range runs {
		for _, f := range r.Failures() {
			fmt.Fprintf(out, "%s: %s\n", r.Nemesis, f)
		}
	}
	sum := report.Sum(runs)
	fmt.Fprintln(out, sum.String())
	if !sum.OK() {
		return ErrRed
	}
	return nil
}

// recheck checks a run with the checkers of this program. Workloads of an earlier edition keep
// their verdicts.
func recheck(dir, name string) (report.Summary, error) {
	d, err := report.Read(dir)
	if err != nil {
		return report.Summary{}, err
	}
	o, err := optionsOf(d)
	if err != nil {
		return report.Summary{}, err
	}
	if o.Set == Storage {
		d.Verdicts = check.All(d.Run, storage.Checkers())
		return report.Summarize(name, d), report.Redraw(dir, d)
	}
	if o.Set == Shards {
		kept := slices.DeleteFunc(d.Verdicts, func(v check.Verdict) bool { return v.Checker != agreementName })
		d.Verdicts = append(o.checkShards(d.Run), kept...)
		return report.Summarize(name, d), report.Redraw(dir, d)
	}
	loads := loadsOf(d.Run)
	all := checkers(d.Run.Nemesis, workload.Set(o.Set), loads, scale(o, len(loads)))
	earlier := d.Run.Edition != workloadEdition
	if earlier {
		all = checkers(d.Run.Nemesis, workload.Set(o.Set), nil, scale(o, len(loads)))
	}
	// Single nodes' logs are not in the report, and a report of an older program
	// also lacks whole entries.
	missing := []string{agreementName}
	if !logcheck.Whole(d.Run.Log) {
		missing = append(missing, logcheck.Replay{}.Name())
	}
	kept := slices.DeleteFunc(slices.Clone(d.Verdicts), func(v check.Verdict) bool {
		return !slices.Contains(missing, v.Checker) && !(earlier && v.Workload != "")
	})
	all = slices.DeleteFunc(all, func(c check.Checker) bool { return slices.Contains(missing, c.Name()) })
	d.Verdicts = append(check.All(d.Run, all), kept...)
	if err := report.Redraw(dir, d); err != nil {
		return report.Summary{}, err
	}
	return report.Summarize(name, d), nil
}

// agreementName is the checker that compares the logs of the nodes.
const agreementName = "log agreement"

// loadsOf returns the workloads with operations in the run.
func loadsOf(run *history.Run) []workload.Workload {
	seen := map[string]bool{}
	for i := range run.Ops {
		seen[run.Ops[i].Workload] = true
	}
	return slices.DeleteFunc(workload.All(), func(w workload.Workload) bool { return !seen[w.Name()] })
}
