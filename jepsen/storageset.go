//go:build linux

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/report/progress"
	"github.com/ferrymq/ferrymq/jepsen/storage"
)

// Storage is the set whose runs package storage makes. Its nemeses are pairs of faults.
const Storage = "storage"

// storagePlans returns the runs of the set Storage. Without Options.Nemeses, the seed of each
// run chooses its pair, and a round has every pair once. A budget may then end the session
// after any run.
func (o Options) storagePlans() []plan {
	each := len(o.Nemeses)
	if each == 0 {
		each = len(storage.Pairs())
	}
	all := make([]plan, o.Rounds*each)
	for i := range all {
		p := plan{number: i + 1, set: Storage, seed: o.Seed + uint64(i)}
		if len(o.Nemeses) > 0 {
			p.nemesis.name = o.Nemeses[i%each]
		} else {
			p.nemesis.name, p.spare = storage.PairOf(p.seed).String(), i > 0
		}
		all[i] = p
	}
	return all
}

// validateStorage returns the mistakes in the options of the set Storage.
func (o Options) validateStorage() error {
	var wrong []error
	for _, name := range o.Nemeses {
		_, err := storage.ParsePair(name)
		wrong = append(wrong, err)
	}
	if len(o.Workloads) > 0 || o.Time != 0 || o.Faults != 0 || o.Rate != defaultRate || o.Nodes > storage.Nodes || o.Secure {
		wrong = append(wrong, fmt.Errorf("the set %q has three nodes without TLS, and its own workload, rate, time and number of faults", Storage))
	}
	return errors.Join(wrong...)
}

// makeStorageRun is makeRun for the set Storage.
func (s *session) makeStorageRun(ctx context.Context, p plan, dir string) (*history.Run, []check.Verdict, error) {
	pair, _ := storage.ParsePair(p.nemesis.name) // Validate has checked the name
	events, err := os.Create(filepath.Join(dir, "harness.log"))
	if err != nil {
		return nil, nil, err
	}
	rec := history.NewRecorder()
	s.screen.Begin(progress.Run{Name: p.name(), Length: storage.Length, Confirmed: func() int64 { return rec.Counts().Confirmed }})
	run, err := storage.Run(ctx, storage.Options{
		Binary: s.o.Binary, Dir: dir, Plan: storage.NewPlan(pair, p.seed), Recorder: rec, Events: events, Phase: s.screen.Phase,
	})
	s.screen.Phase("checking")
	return run, check.All(run, storage.Checkers()), errors.Join(err, events.Close())
}
