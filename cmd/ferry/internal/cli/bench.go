package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/latency"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/load"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/raftalone"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/suite"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/timers"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) bench() *cobra.Command {
	o := load.Options{}
	c := &cobra.Command{
		Use:   "bench",
		Short: "Measure a cluster under load",
		Long: "Measure a cluster under load, in a new queue that is deleted afterwards.\n\n" +
			"  publish         as fast as confirms let, many in flight\n" +
			"  publish-single  each connection waits for each confirm\n" +
			"  e2e             published, delivered and acked; as many consumers as producers\n" +
			"  drain           only delivered and acked; --queue has --count messages",
		Example: "  ferry bench --size 1024 --connections 8 --duration 10s\n" +
			"  ferry bench --workload publish-single --durability memory -o json\n" +
			"  ferry bench --workload e2e --shard main,billing",
	}
	f := c.Flags()
	f.StringVar(&o.Workload, "workload", load.Publish, "publish, publish-single, e2e or drain")
	f.IntVar(&o.Size, "size", 1024, "bytes of a body")
	f.IntVar(&o.Connections, "connections", 0, "producers' connections (default 8, for publish-single 1)")
	f.DurationVar(&o.Duration, "duration", 10*time.Second, "time of measuring, after a second of warming up")
	f.Uint64Var(&o.Count, "count", 0, "end after this number of messages; 0: no limit")
	f.IntVar(&o.Rate, "rate", 0, "messages published a second, by all connections together; 0: as many as possible")
	f.IntVar(&o.Window, "window", 0, "messages in flight on a connection (default 2,048)")
	f.StringVar(&o.Queue, "queue", "", "existing queue to use (default: a new one, deleted at the end)")
	f.TextVar(&o.Durability, "durability", api.DurabilityDisk, "`kind` of the new queue: disk or memory")
	f.StringSliceVar(&o.Shards, "shard", nil, "load these shards or families, each in a new queue; the connections take them in turn")
	words(c, "workload", load.Workloads())
	c.RunE = func(cmd *cobra.Command, _ []string) error { return a.runBench(cmd.Context(), o) }
	c = a.remote(c)
	c.AddCommand(a.benchSuite(), a.benchDoors(), a.benchSchedules(), a.benchTimers(), a.benchNeighbours(), a.benchBacklog(), a.benchGrowth(), a.benchScale())
	return c
}

func (a *app) runBench(ctx context.Context, o load.Options) error {
	o.URL, o.Credentials, o.Timeout = a.flags.url, a.flags.credentials, a.flags.timeout
	var queue error
	if o.Queue != "" {
		queue = quoted("queue", o.Queue, nameFault(o.Queue))
	}
	if err := mistakes(o.Validate(), queue); err != nil {
		return err
	}
	bar := a.progressCount(int64(o.Count), o.Workload)
	r, err := load.Run(ctx, o, bar.set)
	bar.finish()
	if r.Messages > 0 {
		err = errors.Join(err, a.printBench(r))
	}
	if err != nil {
		return err
	}
	return r.Err()
}

func (a *app) printBench(r load.Result) error {
	if a.json() {
		return printJSON(a.Out, r)
	}
	return fields(a.Out,
		"Workload", fmt.Sprintf("%s, %d bytes, %s", r.Workload, r.Size, api.Count(r.Connections, "connection")),
		"Messages", fmt.Sprintf("%d in %.1f s", r.Messages, r.Seconds),
		"Rate", fmt.Sprintf("%.0f/s, %.1f MiB/s", r.PerSecond, r.MiBPerSec),
		"Latency", fmt.Sprintf("p50 %.2f ms, p90 %.2f ms, p99 %.2f ms, max %.2f ms", r.P50, r.P90, r.P99, r.Max),
		"Errors", strconv.FormatUint(r.Errors, 10),
	)
}

func (a *app) benchSuite() *cobra.Command {
	var o suite.Options
	c := &cobra.Command{
		Use:   "suite",
		Short: "Start three nodes here and measure everything, and hashicorp/raft alone for comparison",
	}
	f := c.Flags()
	f.IntVar(&o.Connections, "connections", 8, "connections of the publish workload")
	f.IntVar(&o.Size, "size", 0, "measure only messages of 128, 1024 or 16384 bytes (default: all three)")
	f.BoolVar(&o.Secure, "secure", false, "with TLS, and clients that log in with a token; hashicorp/raft alone stays plain")
	return a.figures(c, &o, suite.Run)
}

func (a *app) benchDoors() *cobra.Command {
	var o suite.Options
	c := &cobra.Command{
		Use:   "doors",
		Short: "Start three nodes here, compare HTTP, SQS and SNS with the Go client, and measure idle long polls",
	}
	c.Flags().IntVar(&o.Connections, "connections", 8, "of which each publishes, takes and acks batches of 10 in turn")
	return a.figures(c, &o, suite.Doors)
}

func (a *app) benchSchedules() *cobra.Command {
	c := &cobra.Command{
		Use:   "schedules",
		Short: "Start three nodes here, and measure what 10,000 schedules cost while none is due",
	}
	return a.figures(c, new(suite.Options), suite.Schedules)
}

// figures completes a command that starts nodes and prints named figures.
func (a *app) figures(c *cobra.Command, o *suite.Options, measure func(context.Context, suite.Options) (map[string]float64, error)) *cobra.Command {
	var out string
	f := c.Flags()
	nodeFlags(f, o)
	f.DurationVar(&o.Duration, "duration", 5*time.Second, "of each measurement")
	f.StringVar(&out, "out", "", "also write the figures to this file, as one JSON object")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := o.Validate(); err != nil {
			return usageError{err}
		}
		o.Say = a.say
		figures, err := measure(cmd.Context(), *o)
		if err != nil {
			return err
		}
		text, err := json.MarshalIndent(figures, "", "  ")
		if err != nil {
			return err
		}
		text = append(text, '\n')
		if out != "" {
			if err := os.WriteFile(out, text, 0o644); err != nil {
				return err
			}
		}
		_, err = a.Out.Write(text)
		return err
	}
	return c
}

func (a *app) benchGrowth() *cobra.Command {
	var o suite.Options
	c := &cobra.Command{
		Use:   "growth",
		Short: "Measure how cost grows with message size, queues, consumers and nodes",
		Long: `Starts a new cluster on this machine for each of seven loads, and measures the
messages that are published, delivered and acked in a second, and their processor
time. It prints the figures as JSON.`,
		Example: "  ferry bench growth --duration 10s",
		Args:    cobra.NoArgs,
	}
	nodeFlags(c.Flags(), &o)
	c.Flags().DurationVar(&o.Duration, "duration", 5*time.Second, "of each measurement")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := o.Validate(); err != nil {
			return usageError{err}
		}
		o.Say = a.say
		rows, err := suite.Growth(cmd.Context(), o)
		if err != nil {
			return err
		}
		return json.NewEncoder(a.Out).Encode(rows)
	}
	return c
}

func (a *app) benchScale() *cobra.Command {
	var nodes suite.Options
	var o suite.ScaleOptions
	c := &cobra.Command{
		Use:   "scale",
		Short: "Start three, six and nine nodes here and measure how the load grows with them",
		Long: `Starts clusters of three, six and nine nodes on this machine, with a shard for
every three nodes, and measures the messages that are published, delivered and
acked in a second. Each node gets only a part of a core, which needs the right
to make control groups of Linux. It also measures idle nodes.`,
		Example: "  ferry bench scale\n  ferry bench scale --duration 10s --idle 0 -o json",
		Args:    cobra.NoArgs,
	}
	f := c.Flags()
	nodeFlags(f, &nodes)
	f.DurationVar(&nodes.Duration, "duration", 30*time.Second, "of the load on each cluster")
	f.Float64Var(&o.Cores, "cores", 0.1, "CPU time of each node")
	f.DurationVar(&o.Idle, "idle", 10*time.Second, "of each of the three measurements of idle nodes; 0: none")
	f.StringVar(&o.Cgroup, "cgroup", "", "directory of the control group in which to make those of the nodes (default: that of this process)")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := mistakes(nodes.Validate(), o.Validate()); err != nil {
			return err
		}
		nodes.Say = a.say
		r, err := suite.Scale(cmd.Context(), nodes, o)
		if err != nil {
			return err
		}
		return a.printScale(&r)
	}
	return c
}

func (a *app) printScale(r *suite.ScaleResult) error {
	if a.json() {
		return printJSON(a.Out, r)
	}
	var lines []string
	for _, row := range r.Rows {
		lines = append(lines, fmt.Sprintf("%d nodes", row.Nodes),
			fmt.Sprintf("%.0f/s in %s, %.2f times the load of three", row.PerSecond, api.Count(len(row.Shards), "shard"), row.Ratio))
	}
	for _, idle := range r.Idle {
		lines = append(lines, "Idle", fmt.Sprintf("%s: %.2f %% of a core, %.0f MiB of memory, %.0f MiB of disk",
			idle.What, idle.CPUPercent, idle.MemoryMiB, idle.DiskMiB))
	}
	return fields(a.Out, append(lines, "Setup",
		fmt.Sprintf("%g cores for each loaded node; all shared the disk and the network of this machine", r.Cores))...)
}

// nodeFlags adds the flags of benchmarks that start their own nodes.
func nodeFlags(f *pflag.FlagSet, o *suite.Options) {
	f.StringVar(&o.Dir, "data", "", "directory for data and logs (default: a temporary one)")
	f.StringVar(&o.LogStore, "log-store", "wal", "store of the Raft log: wal or boltdb")
}

// raftAlone is the hidden command that the suite starts as processes.
func (a *app) raftAlone() *cobra.Command {
	var o raftalone.Options
	c := &cobra.Command{Use: "raft-alone", Hidden: true}
	f := c.Flags()
	f.IntVar(&o.Self, "self", 0, "which of the peers this is")
	f.StringSliceVar(&o.Peers, "peers", nil, "addresses of all")
	f.StringVar(&o.Dir, "data", "", "folder")
	f.StringVar(&o.LogStore, "log-store", "wal", "store of the log")
	c.RunE = func(*cobra.Command, []string) error {
		log := slog.New(slog.NewTextHandler(a.Err, &slog.HandlerOptions{Level: slog.LevelWarn}))
		return raftalone.Serve(o, a.In, a.Out, log)
	}
	return c
}

func (a *app) benchNeighbours() *cobra.Command {
	var o load.Options
	c := &cobra.Command{
		Use:   "neighbours",
		Short: "Measure how bulk producers slow down small clients",
		Long: "Measure how bulk producers slow down small clients, in new queues that are deleted\n" +
			"afterwards: the producers alone; with one client that waits for each confirm and one\n" +
			"consumer, on other queues; alone once more; and with as many consumers on their queue.",
		Example: "  ferry bench neighbours\n  ferry bench neighbours --duration 60s -o json",
	}
	f := c.Flags()
	f.IntVar(&o.Size, "size", 256, "bytes of a body")
	f.IntVar(&o.Connections, "connections", 4, "bulk producers, and consumers on their queue")
	f.DurationVar(&o.Duration, "duration", 10*time.Second, "of each of the four measurements, after a second of warming up")
	f.IntVar(&o.Window, "window", 8192, "messages in flight on a connection")
	f.IntVar(&o.Prefetch, "prefetch", 0, "of each consumer; 0: the client's default, which follows how fast they are")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		o.URL, o.Credentials, o.Timeout = a.flags.url, a.flags.credentials, a.flags.timeout
		if err := mistakes(o.Validate()); err != nil {
			return err
		}
		r, err := load.RunNeighbours(cmd.Context(), o)
		if err != nil {
			return err
		}
		return a.printNeighbours(r)
	}
	return a.remote(c)
}

func (a *app) printNeighbours(r load.Neighbours) error {
	if a.json() {
		return printJSON(a.Out, r)
	}
	return fields(a.Out,
		"Bulk", fmt.Sprintf("%s, %d bytes: %.0f/s alone", api.Count(r.Connections, "connection"), r.Size, r.BulkAlone),
		"Other queues", fmt.Sprintf("%.0f/s bulk; one publish at a time: p50 %.2f ms, p99 %.2f ms; one consumer: %.0f/s",
			r.BulkBeside, r.SingleP50, r.SingleP99, r.Consumed),
		"Same queue", fmt.Sprintf("%.0f/s in, %.0f/s out", r.QueueIn, r.QueueOut),
	)
}

func (a *app) benchBacklog() *cobra.Command {
	var nodes suite.Options
	o := suite.BacklogOptions{}
	c := &cobra.Command{
		Use:   "backlog",
		Short: "Start three nodes here and measure a backlog that is larger than their memory",
		Long: "Start three nodes with little memory here, publish a backlog, restart each node, and\n" +
			"drain the backlog. The exit code is 1 if a node needs more memory than its limit or too\n" +
			"much disk space, or if the backlog makes publishes or deliveries too slow.",
		Example: "  ferry bench backlog\n  ferry bench backlog --messages 200000 --memory-limit 128MiB",
	}
	f := c.Flags()
	nodeFlags(f, &nodes)
	f.IntVar(&o.Messages, "messages", suite.BacklogMessages, "messages of 1 KiB")
	f.StringVar(&o.MemoryLimit, "memory-limit", suite.BacklogMemory, "of each node")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := mistakes(nodes.Validate(), o.Validate()); err != nil {
			return err
		}
		nodes.Say = a.say
		r, err := suite.Backlog(cmd.Context(), nodes, o)
		if r.Messages == 0 {
			return err // nothing to print
		}
		return errors.Join(printJSON(a.Out, r), err)
	}
	return c
}

func (a *app) benchTimers() *cobra.Command {
	var nodes suite.Options
	var o timers.Options
	c := &cobra.Command{
		Use:   "timers",
		Short: "Start three nodes here and measure how late delayed messages arrive under a steady load",
		Long: "Start three nodes here and publish many messages that become due over a window of\n" +
			"time, which begins when all are confirmed. Meanwhile others are published, delivered\n" +
			"and acked at a steady rate. Every timer must arrive once, none before it is due, and\n" +
			"p99 of the lateness at the consumer must keep the limit, or the exit code is 1.",
		Example: "  ferry bench timers\n  ferry bench timers --n 100000 --window 60s",
	}
	f := c.Flags()
	nodeFlags(f, &nodes)
	f.IntVar(&o.N, "n", timers.NDefault, "messages that wait")
	f.DurationVar(&o.Window, "window", timers.WindowDefault, "in which they are due, uniformly")
	f.IntVar(&o.Rate, "rate", timers.RateDefault, "messages a second published, delivered and acked meanwhile; 0: none")
	f.DurationVar(&o.Limit, "limit", timers.LimitDefault, "p99 of lateness at most")
	c.RunE = func(cmd *cobra.Command, _ []string) error { return a.runBenchTimers(cmd.Context(), nodes, o) }
	return c
}

func (a *app) runBenchTimers(ctx context.Context, nodes suite.Options, o timers.Options) error {
	if err := mistakes(o.Validate(), nodes.Validate()); err != nil {
		return err
	}
	bar := a.progressCount(int64(o.N), "due")
	o.Tick = bar.set
	nodes.Say = a.say
	r, err := suite.Timers(ctx, nodes, o)
	bar.finish()
	if r.N == 0 {
		return err // nothing to print
	}
	if printing := a.printTimers(&r, o, err); printing != nil {
		return printing
	}
	return err
}

func (a *app) printTimers(r *timers.Result, o timers.Options, err error) error {
	lines := []string{
		"Timers", fmt.Sprintf("%d published in %.1f s, due over %s", r.N, r.Loading.Seconds(), o.Window),
		"Arrived", fmt.Sprintf("%d, %d of them early, %d more than once", r.Due, r.Early, r.Repeated),
		"Lateness", percentiles(r.Lateness),
		"Elections", fmt.Sprint(r.Elections),
	}
	if o.Rate > 0 {
		lines = append(lines,
			"Steady load", fmt.Sprintf("%d published and acked, %.0f/s", r.Acked, r.PerSecond()),
			"Confirmed", percentiles(r.Confirm),
			"Acked", percentiles(r.Through))
	}
	if err := fields(a.Out, lines...); err != nil {
		return err
	}
	end := "ok"
	if err != nil {
		end = "FAILED"
	}
	_, err = fmt.Fprintf(a.Out, "%s %s\n", r.Line(), end)
	return err
}

func percentiles(l latency.Set) string {
	return fmt.Sprintf("p50 %.1f ms, p90 %.1f ms, p99 %.1f ms, p99.9 %.1f ms, max %.1f ms",
		l.Millis(50), l.Millis(90), l.Millis(99), l.Millis(99.9), l.MaxMillis())
}
