//go:build linux

package jepsen

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/logcheck"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

// agreeFloor is how many entries at least two logs must have in common. One of three
// nodes keeps only a short log.
const agreeFloor = 100

// committed reads the logs of a group on the stopped nodes and merges them. All nodes have
// applied the last index, so every entry up to it in any log is committed. committed
// also checks that the logs agree.
func (a *arena) committed(ctx context.Context, group uint32, replicas []history.Replica) ([]logjson.Entry, check.Verdict, error) {
	if len(replicas) == 0 {
		return nil, check.Verdict{}, errors.New("no replica reported its index")
	}
	end := replicas[0].Applied
	logs := map[string][]logjson.Entry{}
	asides := make([][][]logjson.Entry, len(replicas))
	own := make([][]logjson.Entry, len(replicas))
	errs := make([]error, len(replicas))
	var all sync.WaitGroup
	for i, r := range replicas {
		all.Go(func() { own[i], asides[i], errs[i] = a.logsOf(ctx, a.machine(r.Node), group) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return nil, check.Verdict{}, err
	}
	var each [][]logjson.Entry
	for i, r := range replicas {
		log := logcheck.UpTo(own[i], end)
		logs[r.Node] = log
		each = append(each, log)
	}
	entries := logcheck.Merge(each...)
	for _, olds := range asides {
		for _, old := range olds {
			entries = logcheck.Fill(entries, old)
		}
	}
	if len(entries) > 0 && entries[0].Index > 1 { // even a node with a long log deletes it when it installs a snapshot
		entries = logcheck.Prepend(entries, a.logFiles.read(group, a.logf))
	}
	floor := int64(agreeFloor)
	if a.shards != nil {
		floor = 1 // a replica that has just moved has a short log
	}
	return entries, logcheck.Agreement(logs, end, floor), nil
}

// logsOf reads the log of a node, and the logs that were moved aside when the node
// was rebuilt.
func (a *arena) logsOf(ctx context.Context, m *machine, group uint32) (own []logjson.Entry, aside [][]logjson.Entry, err error) {
	if own, err = a.dump(ctx, m.Data, group, 0); err != nil {
		return nil, nil, err
	}
	olds, err := filepath.Glob(filepath.Join(m.Data, fmt.Sprintf("group-%d.old-*", group)))
	if err != nil {
		return nil, nil, err
	}
	for _, dir := range olds {
		n, err := strconv.Atoi(dir[strings.LastIndexByte(dir, '-')+1:])
		if err != nil {
			return nil, nil, err
		}
		log, err := a.dump(ctx, m.Data, group, n)
		if err != nil {
			a.logf("%v", err) // such a log may be corrupt
		}
		aside = append(aside, log)
	}
	return own, aside, nil
}

// dump reads a log with the program under test. If the log is corrupt, dump may
// return both its readable part and an error.
func (a *arena) dump(ctx context.Context, data string, group uint32, old int) ([]logjson.Entry, error) {
	c := exec.CommandContext(ctx, a.o.Binary, "log", "dump", "--data", data, "--group", fmt.Sprint(group), "--old", strconv.Itoa(old), "--whole")
	var said bytes.Buffer
	c.Stderr = &said
	out, err := c.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := c.Start(); err != nil {
		return nil, err
	}
	entries, bad := logcheck.ReadLog(out)
	if err := errors.Join(bad, c.Wait()); err != nil {
		return entries, fmt.Errorf("log of group %d in %s (%d): %w: %s", group, data, old, err, strings.TrimSpace(said.String()))
	}
	return entries, nil
}

// logsIn returns the nodes' log files in the directory of a run, by name.
func logsIn(dir string) map[string]string {
	logs := map[string]string{}
	paths, err := filepath.Glob(filepath.Join(dir, "*.log"))
	if err != nil {
		return nil // the pattern is constant and well formed
	}
	for _, path := range paths {
		if _, err := os.Stat(path); err == nil {
			logs[filepath.Base(path)] = path
		}
	}
	return logs
}

// Floors of the checkers of a whole run, for ten seconds at the default rate.
const (
	compared   = 40_000 // operations compared with the log
	delivered  = 15_000 // deliveries compared with it
	applied    = 2_000  // entries
	digests    = 10     // of two nodes at one index
	probed     = 5      // after the healing
	healed     = 2_000  // operations after the healing
	frozenSeen = 1_000  // operations in frozen faults, after frozenSettle

	// busier is how many times more operations the core workloads have: many of the
	// other workloads wait for a clock, or combine several operations.
	busier = 4
)

// frozenFloor returns the floor for a nemesis that leaves a majority unaffected.
func frozenFloor(n string) int64 {
	if x, _ := nemesisOf(n); x.frozen {
		return frozenSeen
	}
	return 0
}

// checkers returns the checkers of the workloads, and those of the whole run.
func checkers(nemesis string, set workload.Set, loads []workload.Workload, scale float64) []check.Checker {
	var all []check.Checker
	for _, w := range loads {
		all = append(all, w.Checkers(scale)...)
	}
	part := func(floor int64) int64 { return int64(float64(floor) * scale) }
	after, frozen := part(healed), part(frozenFloor(nemesis))
	replay := logcheck.Replay{Operations: part(compared), Deliveries: part(delivered), Indexes: part(applied)}
	native := len(loads) == 0 || slices.ContainsFunc(loads, func(w workload.Workload) bool { return !workload.UsesAMQP(w) && !workload.UsesSQS(w) })
	core := namesOf(workload.Core())
	busy := len(loads) == 0 || slices.ContainsFunc(loads, func(w workload.Workload) bool { return slices.Contains(core, w.Name()) })
	if !busy || (set != workload.SetCore && set != workload.SetProtocols) {
		after, frozen = after/busier, frozen/busier
		replay.Operations, replay.Deliveries = replay.Operations/busier, replay.Deliveries/busier
	}
	if !busy && set == workload.SetProtocols && native {
		replay.Indexes /= busier // the workload replay has few clients
	}
	if !native {
		after, frozen, replay.Operations = 0, 0, 0 // neither checker counts the operations of AMQP and SQS
	}
	return append(all,
		replay,
		check.Digests{Floor: digests},
		check.Liveness{
			// An election and the clients' time-outs take this long.
			Settle: frozenSettle,
			Except: workload.WithoutLiveness(),
			Floors: check.LivenessFloors{Probes: probed, Healed: after, Frozen: frozen},
		},
	)
}
