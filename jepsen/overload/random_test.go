//go:build e2e && long && linux

package overload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/sys/memory"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/api"
)

var (
	firstSeed    = flag.Uint64("seed", 1, "first seed of the random overloads")
	seeds        = flag.Uint64("seeds", 1, "number of random overloads")
	showTimeline = flag.Bool("timeline", false, "also print the timeline of a random overload that passes")
)

const (
	trialMax = 7*time.Minute + 30*time.Second
	// The workers fail for failingMin, and for shortageMin after the first hold, pacing or alarm.
	failingMin, shortageMin = 70 * time.Second, 65 * time.Second
	rateMin                 = 50 // percent, of a neighbour
	lastingAlarm            = 10 * time.Second
	// recoveryMax is the time until repaired workers have full speed, once their delay has ended.
	recoveryMax = 40 * time.Second
	// fullSpeed is the least percentage of the load's rate that counts as such. On a busy machine, the same
	// percentage of each batch does.
	fullSpeed = 25
)

func TestRandomOverloads(t *testing.T) {
	run := newSeries(t)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		run(fmt.Sprint("seed-", seed), draw(seed))
		run(fmt.Sprint("fan-out-", seed), drawFanOut(seed))
		run(fmt.Sprint("history-", seed), drawHistory(seed))
	}
}

// TestKeptOverloads runs the loads that have once failed.
func TestKeptOverloads(t *testing.T) {
	run := newSeries(t)
	files, err := filepath.Glob("testdata/kept/*.json")
	require.NoError(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		var l load
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		require.NoError(t, decoder.Decode(&l), file)
		run(strings.TrimSuffix(filepath.Base(file), ".json"), l)
	}
}

// newSeries returns a function that runs a load as a parallel subtest. The test ends with a line of counts.
func newSeries(t *testing.T) (run func(name string, l load)) {
	binary := nodestest.Binary(t)
	var mu sync.Mutex
	var passed, uncounted, failed int
	t.Cleanup(func() {
		fmt.Printf("overloads: passed=%d not_counted=%d failed=%d\n", passed, uncounted, failed)
		assert.False(t, passed == 0 && failed == 0, "no load has counted")
	})
	return func(name string, l load) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := &trial{name: name}
			t.Cleanup(func() {
				mu.Lock()
				defer mu.Unlock()
				switch {
				case t.Failed():
					failed++
					text, _ := json.Marshal(l)
					t.Logf("to keep this load, save it in testdata/kept:\n%s", text)
				case r.counts:
					passed++
				default:
					uncounted++
				}
			})
			r.run(t, binary, l)
		})
	}
}

// trial is one run of a load.
type trial struct {
	*watch
	name       string
	cgroups    nodes.Cgroups
	neighbours []*healthy
	fanOut     *broadcast
	archive    *archive
	shortage   time.Time // the beginning of the period in which the neighbours' rates count most
	repairedAt time.Time
	ended      time.Time
	drainedIn  time.Duration
	counts     bool
}

func (r *trial) run(t *testing.T, binary string, l load) {
	r.cgroups.MiB = l.MiB
	t.Cleanup(func() { assert.NoError(t, r.cgroups.Close()) })
	limit := fmt.Sprint(l.MiB, "MiB")
	if l.DefaultLimit { // the harness would pass a share of the machine
		limit = fmt.Sprint(memory.DefaultPercent, "%")
	}
	s := startScene(t, nodes.Options{Binary: binary, Nodes: l.Nodes, Start: r.cgroups.Start, Args: []string{"--memory-limit", limit}}, trialMax)
	s.awaitNewestVersion()
	r.watch = startWatch(newService(s, l))
	defer r.report()

	ctx, cancel := context.WithCancel(s.ctx)
	var producers sync.WaitGroup
	stopProducers := func() {
		cancel()
		producers.Wait()
	}
	defer stopProducers()
	excused := func() bool { return l.mayAlarm() && !r.sights().alarmSince.IsZero() }
	for _, h := range habits {
		r.neighbours = append(r.neighbours, s.startHealthy(ctx, h, l.KeepOverflow, excused, &producers))
	}
	r.createQueues()
	r.fanOut = r.newBroadcast()
	r.archive = r.newArchive(r.fanOut)
	keep := func() error { return r.archive.start(ctx, &producers) }
	for _, step := range []func() error{keep, r.fill, r.overload, r.drain, r.fanOut.drain, r.awaitEndOfAlarm} {
		if err := step(); err != nil {
			s.cancel(err)
			return
		}
	}
	r.ended = time.Now()
	stopProducers()
	if err := errors.Join(r.account(), r.archive.check()); err != nil {
		s.cancel(err)
	}
}

// overload runs the load until its repair.
func (r *trial) overload() error {
	r.mark("the workers start")
	began := time.Now()
	r.shortage = began
	repair := r.start(r.fanOut)
	defer repair()
	for time.Since(began) < failingMin || time.Since(r.shortage) < shortageMin {
		if !sleep(r.ctx, time.Second) {
			return context.Cause(r.ctx)
		}
		seen := r.sights()
		for _, first := range []time.Time{seen.held, seen.paced, seen.alarm} {
			if r.shortage == began && first.After(began.Add(2*time.Second)) { // an earlier hold is from the backlog
				r.shortage = first
			}
		}
	}
	r.mark("the workers are repaired")
	r.repairedAt = time.Now()
	return nil
}

// stock is what some queues have.
type stock struct {
	waiting int64 // for a worker
	letters int64
	dropped int64 // by a length limit
}

func (r *trial) stockOf(prefix string) (s stock, err error) {
	for q, err := range r.admin.Queues(r.ctx, prefix) {
		if err != nil {
			return s, fmt.Errorf("list the queues: %w", err)
		}
		n := int64(q.Ready + q.Leased + q.Retrying + q.Scheduled + q.Parked)
		if strings.HasSuffix(q.Name, api.DeadLetterSuffix) || q.Name == r.target() {
			s.letters += n
		} else {
			s.waiting += n
		}
		if q.Rules.DropDeadLetters {
			s.dropped += int64(q.Overflowed)
		}
	}
	return s, nil
}

// drain waits until no job is left for the workers. They must have full speed in time.
func (r *trial) drain() error {
	const period = 10 * time.Second
	since := r.repairedAt.Add(r.load.delay() + recoveryMax)
	var before, takes int64
	for ; ; sleep(r.ctx, 2*time.Second) {
		s, err := r.stockOf(jobsQueue)
		if err != nil || s.waiting == 0 {
			r.drainedIn = time.Since(r.repairedAt)
			return err
		}
		switch passed := time.Since(since); {
		case passed < 0:
			before, takes = s.waiting, r.takes.Load()
		case passed >= period:
			speed, perTake := int(float64(before-s.waiting)/passed.Seconds()), int((before-s.waiting)/max(1, r.takes.Load()-takes))
			if 100*speed < fullSpeed*r.load.Rate && 100*perTake < fullSpeed*r.load.perTake() {
				return fmt.Errorf("%.0f s after the repair, %d jobs are left, and the workers do %d a second", time.Since(r.repairedAt).Seconds(), s.waiting, speed)
			}
			since, before, takes = time.Now(), s.waiting, r.takes.Load()
		}
	}
}

// awaitEndOfAlarm waits until the IDs have expired that may cause an alarm.
func (r *trial) awaitEndOfAlarm() error {
	for !r.sights().alarmSince.IsZero() && sleep(r.ctx, time.Second) {
		if time.Since(r.repairedAt) > r.drainedIn+idsWindow {
			return errors.New("the alarm does not end")
		}
	}
	return nil
}

// account checks that each confirmed message was acked, is still stored, or was dropped by a limit that says so.
// A list of queues is no snapshot, so it looks again while messages may move.
func (r *trial) account() error {
	ledgers := []*ledger{&r.jobs, &r.forgotten, &r.ids, &r.copies}
	for _, n := range r.neighbours {
		ledgers = append(ledgers, &n.ledger)
	}
	for _, l := range ledgers {
		for began := time.Now(); ; sleep(r.ctx, time.Second) {
			s, err := r.stockOf(l.prefix)
			if err != nil {
				return err
			}
			confirmed, done := l.confirmed.Load(), l.done.Load()
			if extra := done + s.waiting + s.letters + s.dropped - confirmed; extra >= 0 && extra <= l.unknown.Load() {
				break
			}
			if time.Since(began) > 30*time.Second {
				return fmt.Errorf("%s: of %d confirmed messages, %d were acked, and the queues have %+v", l.prefix, confirmed, done, s)
			}
		}
	}
	return nil
}

// report ends the clients, and prints one line with the verdict.
func (r *trial) report() {
	cause := context.Cause(r.ctx)
	if r.ended.IsZero() {
		r.ended = time.Now()
	}
	r.cancel(nil)
	r.clients.Wait()
	faults := r.deaths(cause != nil)
	if faults == nil && cause != nil {
		faults = append(faults, strings.Join(strings.Fields(cause.Error()), " "))
	}
	var rates []string
	for _, n := range r.neighbours {
		rate, wait := n.rate(n.began, r.ended), n.longestWait()
		if !r.repairedAt.IsZero() {
			rate = min(rate, n.rate(r.shortage, r.repairedAt))
		}
		rates = append(rates, fmt.Sprintf("%s=%d%%/%.1fs", n.name, rate, wait.Seconds()))
		if rate < rateMin || wait >= neighbourMax {
			faults = append(faults, n.name+" was not served")
		}
	}
	kept := ""
	if r.archive != nil {
		kept = r.archive.figures
	}
	seen, alarms := r.sights(), r.loggedAlarms()
	if seen.longestAlarm >= lastingAlarm && !r.load.mayAlarm() {
		faults = append(faults, "an alarm lasted")
	}
	unchecked := r.load.unchecked()
	r.counts = (unchecked > r.load.percent(100) && r.load.Forgotten <= nearlyFull) || !seen.held.IsZero() || !seen.paced.IsZero() || alarms > 0
	verdict := "ok"
	if faults != nil || r.t.Failed() {
		verdict = "FAILED: " + strings.Join(faults, ", ")
		r.t.Error(verdict)
	} else if !r.counts {
		verdict = "not counted"
	}
	fmt.Printf("overload %s | %s | %s | peak %d, live %d, unchecked %d MiB; %d held, %d paced, %d alarms, the longest %.0f s; drained in %.0f s of %.0f s, CPU %.0f s, machine %d %% busy%s | %s\n",
		r.name, r.load, strings.Join(rates, " "), seen.peakMiB, seen.liveMiB, unchecked>>20, seen.mostHeld, seen.mostPaced, alarms,
		seen.longestAlarm.Seconds(), r.drainedIn.Seconds(), time.Since(r.began).Seconds(), seen.cpu.Seconds(), r.busy(), kept, verdict)
	if r.t.Failed() || *showTimeline {
		r.t.Log("timeline:\n" + strings.Join(r.timeline, "\n"))
	}
}

// deaths names the nodes that have ended. A client that has failed may have noticed that first.
func (r *trial) deaths(clientFailed bool) (faults []string) {
	if clientFailed {
		time.Sleep(time.Second)
	}
	for _, n := range r.cluster.Nodes() {
		if r.cgroups.Killed(n.Name) {
			faults = append(faults, "the kernel has killed "+n.Name)
		} else if !n.Running() {
			faults = append(faults, n.Name+" has ended")
		}
	}
	return faults
}
