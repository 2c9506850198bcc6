package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/logcheck"
	"github.com/ferrymq/ferrymq/jepsen/shards"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

// Result of a run.
type Result struct {
	Seed      uint64
	Simulated time.Duration
	Ops       int64
	Faults    int
	Bitten    int
	Rebuilt   int64
	Moved     int64 // replicas
	Totals    check.Totals
	Verdicts  []check.Verdict
	Lines     int64
	Hash      string
	Run       *history.Run
	Wrong     []string // what makes the run red; none: it is green
}

const (
	opsASecond = 10               // fewer operations make the run red
	faultGap   = 20 * time.Second // so does a longer time without faults
)

// result checks a run that ended with err.
func (p *simulation) result(err error, length time.Duration) Result {
	p.run.Ops, p.run.Faults, p.run.Probes = p.rec.Ops(), slices.Concat(p.faults, p.moves), p.probes
	r := Result{Run: &p.run, Seed: p.seed, Simulated: time.Duration(p.run.Ended), Ops: int64(len(p.run.Ops)), Faults: len(p.faults)}
	if err != nil {
		r.wrong("%v", err)
	}
	for _, problem := range p.w.problems {
		r.wrong("%s", problem)
	}
	for _, f := range p.faults {
		if f.Bitten() {
			r.Bitten++
		}
	}
	for _, m := range p.moves {
		r.Moved += m.Bites[0].Count
	}
	for _, h := range p.w.Hosts {
		r.Rebuilt += h.rebuilt.Load()
	}
	if err == nil {
		r.Verdicts = p.verdicts(length)
		r.Totals = check.Sum(r.Verdicts)
		p.measure(&r)
	}
	for _, v := range r.Verdicts {
		p.trace.Note("verdict", "%s", v)
		if v.Result != check.Valid {
			r.wrong("%s", v)
		}
	}
	r.Lines, r.Hash = p.trace.Sum()
	return r
}

func (r *Result) wrong(format string, args ...any) {
	r.Wrong = append(r.Wrong, fmt.Sprintf(format, args...))
}

// share of the traffic of a run without faults that the checkers require.
const share = 0.2

func (p *simulation) verdicts(length time.Duration) []check.Verdict {
	if p.operator == nil {
		return check.All(&p.run, p.checkers(length))
	}
	messages := share * p.rate * length.Seconds() / float64(len(p.loads))
	return shards.Check(&p.run, shards.Floors{Messages: int64(messages), Digests: int64(length.Seconds() / 4)})
}

// checkers returns the checkers of the workloads, and those of the whole run.
func (p *simulation) checkers(length time.Duration) []check.Checker {
	messages := p.rate * length.Seconds()
	floor := int64(share * messages)
	all := []check.Checker{
		logcheck.Replay{Operations: floor, Deliveries: floor, Indexes: floor},
		check.Digests{Floor: int64(length.Seconds() / 4)},
		check.Liveness{
			Except: []string{(*workload.Dedup)(nil).Name()},
			Floors: check.LivenessFloors{Probes: 3, Healed: 10},
		},
	}
	for _, w := range p.loads {
		all = append(all, w.Checkers(0)...) // rare events are required of a campaign, not of one run
	}
	return all
}

// measure checks the floors of the run.
func (p *simulation) measure(r *Result) {
	working := time.Duration(p.run.Stopped)
	if float64(r.Ops) < opsASecond*working.Seconds() {
		r.wrong("%d operations in %.0f s are fewer than %d a second", r.Ops, working.Seconds(), opsASecond)
	}
	last := int64(0)
	for _, f := range append(p.faults, history.Fault{From: p.lifted}) {
		if gap := time.Duration(f.From - last); gap > faultGap && last != 0 {
			r.wrong("no fault for %.1f s", gap.Seconds())
		}
		last = f.To
	}
}

// String returns one line.
func (r Result) String() string {
	verdict := "ok"
	if len(r.Wrong) > 0 {
		verdict = "RED: " + strings.Join(r.Wrong, "; ")
	}
	return fmt.Sprintf("seed=%d simulated=%.0fs ops=%d faults=%d bitten=%d rebuilt=%d moved=%d confirmed=%d lost=%d unexpected=%d ghost=%d trace=%s %s",
		r.Seed, r.Simulated.Seconds(), r.Ops, r.Faults, r.Bitten, r.Rebuilt, r.Moved,
		r.Totals.Confirmed, r.Totals.Lost, r.Totals.Unexpected, r.Totals.Ghost, r.Hash, verdict)
}
