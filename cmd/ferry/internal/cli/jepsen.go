//go:build linux && !slim

package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/jepsen"
)

func (a *app) jepsen() *cobra.Command {
	c := group("jepsen", "Test a cluster of this program under faults",
		a.jepsenRun(), a.jepsenReplay(), a.jepsenReport())
	c.Long = "Test a cluster of this program under faults.\n\n" +
		"Each run starts three to six nodes in separate namespaces, runs several workloads at\n" +
		"the same time, injects one kind of fault, repairs it, empties the queues and accounts\n" +
		"for every message. It needs Linux and root (or sudo without a password). Only the report\n" +
		"remains afterwards."
	return c
}

func (a *app) jepsenRun() *cobra.Command {
	var o jepsen.Options
	c := &cobra.Command{
		Use:   "run",
		Short: "Run the tests, one run for each fault, and write a report",
		Long: "Run the tests, one run for each fault and set of workloads, and write a report.\n\n" +
			"Faults: " + strings.Join(jepsen.NemesisNames(), ", ") + ", none.\n" +
			jepsen.SetTexts() + "\n" +
			"The set storage has a backlog in files under two faults that overlap, and checks disk space,\n" +
			"memory and open files too. Its faults are pairs, such as record+replace or restore+kill.\n\n" +
			"The set shards has six nodes of unequal size with disk and memory shards, faults that overlap,\n" +
			"and the same checks. Its faults are " + strings.Join(jepsen.ShardNemesisNames(), ", ") + ".\n\n" +
			"With a budget, the less important runs come last, and may be left out.\n\n" +
			"The last line is for programs, and the exit code is 1 if a check failed.",
		Example: "  ferry jepsen run\n" +
			"  ferry jepsen run --nemesis power-loss-all,bit-rot --time 30s --seed 7",
	}
	f := c.Flags()
	f.StringSliceVar(&o.Nemeses, "nemesis", nil, "faults, one run each (default: all)")
	f.StringVar(&o.Set, "set", jepsen.Both, "workloads of a run: core, features, both of these in turn, protocols, backlog, storage, or shards")
	f.StringSliceVar(&o.Workloads, "workload", nil, "workloads that run together, all of one set (default: all)")
	f.Uint64Var(&o.Seed, "seed", 0, "seed of all random choices (default: the time)")
	f.DurationVar(&o.Time, "time", 0, "time of each run with faults (default 5s with core and protocols, 20s with shards, 4s with others)")
	f.IntVar(&o.Faults, "faults", 0, "number of faults of each run (default: as many as fit into --time)")
	f.Float64Var(&o.Rate, "rate", 0, "messages per second of all workloads together (default 6000, with shards 1200)")
	f.IntVar(&o.Rounds, "rounds", 0, "number of runs for each fault (default 1)")
	f.IntVar(&o.Nodes, "nodes", 0, "number of nodes, 3 or 5 (default: as the fault requires)")
	f.BoolVar(&o.Secure, "secure", false, "run the nodes with TLS, and the workloads as a user with a token")
	f.DurationVar(&o.Budget, "budget", 0, "start no run that would end after this time; a missing run is a failure (default: no limit)")
	f.StringVar(&o.Binary, "ferry", "", "program to test (default: this one)")
	f.StringVar(&o.Old, "old-ferry", "", "program with which the run \"upgrade\" begins (default: this one, kept at the previous machine version)")
	f.StringVar(&o.Dir, "dir", "", "directory of the report (default: jepsen-SEED)")
	words(c, "nemesis", jepsen.NemesisNames())
	words(c, "set", jepsen.SetNames())
	words(c, "workload", jepsen.WorkloadNames())
	c.RunE = func(cmd *cobra.Command, _ []string) error { return a.runJepsen(cmd.Context(), o) }
	return c
}

func (a *app) jepsenReplay() *cobra.Command {
	var dir, binary string
	c := &cobra.Command{
		Use:   "replay DIR",
		Short: "Repeat the run of a report with its seed and options",
		Long: "Repeat the run of a report with its seed and options: the same faults in the same\n" +
			"order. The timing of threads and network differs; the simulation (`make sim SEED=...`)\n" +
			"repeats that as well.",
	}
	c.Flags().StringVar(&dir, "dir", "", "directory of the new report (default: DIR-again)")
	c.Flags().StringVar(&binary, "ferry", "", "program to test (default: this one)")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		o, err := jepsen.OptionsOf(args[0])
		if err != nil {
			return noReport(args[0], err)
		}
		o.Dir = dir
		if dir == "" {
			o.Dir = strings.TrimRight(args[0], "/") + "-again"
		}
		o.Binary = binary
		return a.runJepsen(cmd.Context(), o)
	}
	return c
}

func (a *app) jepsenReport() *cobra.Command {
	c := &cobra.Command{
		Use:   "report DIR",
		Short: "Check the operations of a report again, and write its pages again",
	}
	c.RunE = func(_ *cobra.Command, args []string) error {
		return noReport(args[0], printed(jepsen.Report(args[0], a.Out)))
	}
	return c
}

func (a *app) runJepsen(ctx context.Context, o jepsen.Options) error {
	o.Version = buildVersion()
	if o.Seed == 0 {
		o.Seed = uint64(time.Now().UnixNano())
	}
	if o.Dir == "" {
		o.Dir = "jepsen-" + strconv.FormatUint(o.Seed, 10)
	}
	if o.Binary == "" {
		self, err := os.Executable()
		if err != nil {
			return err
		}
		o.Binary = self
	}
	for _, path := range []*string{&o.Dir, &o.Binary, &o.Old} {
		if *path == "" {
			continue // no --old-ferry
		}
		var err error
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
	}
	o.Out, o.Terminal = a.raw.Out, a.Terminal
	if err := o.Validate(); err != nil {
		return usageError{err}
	}
	return printed(jepsen.Run(ctx, o))
}

// noReport makes the error of a directory without a report an error of usage.
func noReport(dir string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return usagef("DIR %q: no report: %w", dir, err)
	}
	return err
}

// printed marks an error whose text is in the last line of the output already.
func printed(err error) error {
	if errors.Is(err, jepsen.ErrRed) {
		return fmt.Errorf("%w: %w", errQuiet, err)
	}
	return err
}
