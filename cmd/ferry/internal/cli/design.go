package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/load"
	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

// designFlags are the flags of `ferry design` that are not needs.
type designFlags struct {
	processes   int
	concurrency int
	prefetch    int
	program     bool
	try         time.Duration
	seed        uint64
}

func (a *app) design() *cobra.Command {
	c := &cobra.Command{
		Use:   "design [QUEUE]",
		Short: "Choose settings and handlers for a load, and predict waiting times and backlog",
		Long: "Choose the settings of a queue and the number of its handlers for a load, and predict\n" +
			"waiting times, backlog, memory, disk and network. It prints a command that creates the\n" +
			"queue, the policy and headers for AMQP programs, and with --program a Go program that consumes it.\n\n" +
			"Warnings do not change the exit code. --try uses a new queue, and deletes it afterwards. It\n" +
			"ends with 1 if messages are left, or if their mean waiting time is not within 25 % and 20 ms\n" +
			"of the simulation.\n\n" +
			"To see what another choice would lead to, add it: --processes, --concurrency, --prefetch,\n" +
			"--max-messages, --max-bytes, and the flags of `ferry queue create` for retries, order and pace.",
		Example: "  ferry design checkout --rate 200 --peak 1000/10m --size 2KiB --handler 80ms\n" +
			"  ferry design ledger --rate 50 --handler 20ms --groups 5000 --hottest 1% --downstream-away 2h\n" +
			"  ferry design checkout --rate 200 --handler 80ms --program > main.go",
	}
	flags := c.Flags()
	given := addSettings(c, settings.WithoutOptions())
	flags.VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	needs := design.Defaults()
	shared := map[*pflag.Flag]design.Field{} // needs that are also settings
	for _, f := range needs.Fields() {
		if same := flags.Lookup(f.Name); same != nil {
			same.Hidden, same.Usage = false, f.Usage
			shared[same] = f
			continue
		}
		flags.Var(f.Value, f.Name, f.Usage)
	}
	o := &designFlags{}
	flags.IntVar(&o.processes, "processes", 0, "processes that consume the queue; 0: as many as needed")
	flags.IntVar(&o.concurrency, "concurrency", 0, "handlers of each process; 0: as many as needed")
	flags.IntVar(&o.prefetch, "prefetch", 0, "messages that each process may hold; 0: as many as are useful")
	flags.BoolVar(&o.program, "program", false, "print only a Go program that consumes the queue")
	flags.DurationVar(&o.try, "try", 0, "publish this load to the cluster for so long, to handlers that only sleep, and compare the waiting times; 0: do not")
	flags.Uint64Var(&o.seed, "seed", 1, "of the random times with --try")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		queue := "jobs"
		if len(args) == 1 {
			queue = args[0]
		}
		if !flags.Changed("rate") || !flags.Changed("handler") {
			return usagef("design: it needs --rate, the messages published a second, and --handler, the mean time of a handler")
		}
		change, err := given.change()
		if err != nil {
			return err
		}
		for flag, f := range shared {
			if err := f.Value.Set(flag.Value.String()); err != nil {
				return usagef("--%s: %w", f.Name, err)
			}
		}
		s, err := o.choose(queue, needs, change)
		if err != nil {
			return err
		}
		if a.vhost != "" && len(a.names) > 0 {
			s.AMQPName = a.names[0].text
		}
		return a.runDesign(cmd.Context(), s, o, flags)
	}
	return a.remote(c)
}

// choose returns the setup for the needs, changed by the given settings.
func (o *designFlags) choose(queue string, needs design.Needs, given settings.Change) (*design.Setup, error) {
	err := mistakes(
		within("processes", o.processes, 0, api.MaxConsumersPerQueueV4),
		within("concurrency", o.concurrency, 0, client.MaxConcurrency),
		within("prefetch", o.prefetch, 0, client.MaxPrefetch))
	if err != nil {
		return nil, err
	}
	s, err := design.Plan(queue, needs)
	if err != nil {
		return nil, usageError{err}
	}
	q, err := given.Over(client.QueueInfo{Settings: s.Settings})
	if err != nil {
		return nil, mistakes(err)
	}
	s.Settings, s.DispatchQuota = q.Settings, q.Rules.DispatchQuota
	s.Resize(o.processes, o.concurrency, o.prefetch)
	return s, nil
}

func (a *app) runDesign(ctx context.Context, s *design.Setup, o *designFlags, flags *pflag.FlagSet) error {
	if o.program {
		_, err := io.WriteString(a.Out, s.Program())
		return err
	}
	f := s.Forecast()
	if o.try == 0 {
		if a.json() {
			return printJSON(a.Out, view.DesignOf(s, &f, choices(s, flags)))
		}
		return a.printDesign(s, &f, flags)
	}
	if f.Wait.Grows {
		return usagef("--try: the backlog of this setup grows for ever")
	}
	r, err := a.try(ctx, s, load.TryOptions{URL: a.flags.url, Credentials: a.flags.credentials, Timeout: a.flags.timeout, Duration: o.try, Seed: o.seed})
	if err != nil {
		return err
	}
	if a.json() {
		v := view.DesignOf(s, &f, choices(s, flags))
		v.Try = describeTry(&r)
		return errors.Join(printJSON(a.Out, v), r.Verdict())
	}
	return errors.Join(a.printDesign(s, &f, flags), a.printTry(&r), r.Verdict())
}

// try compares the waiting times with those of a cluster. If the cluster is busy, it tries once
// more.
func (a *app) try(ctx context.Context, s *design.Setup, o load.TryOptions) (r load.TryResult, err error) {
	if err := mistakes(o.Validate(s)); err != nil {
		return r, err
	}
	for range 2 {
		bar := a.progressCount(int64(s.Needs.Rate*o.Duration.Seconds()), "published")
		r, err = load.Try(ctx, s, o, bar.set)
		bar.finish()
		if err != nil || r.Verdict() == nil || !r.Busy() {
			return r, err
		}
		a.say("The cluster was busy: a confirm took %s on average.", design.About(r.Latency.Mean))
	}
	return r, nil
}

func (a *app) printTry(r *load.TryResult) error {
	row := func(name string, w design.Wait) []string {
		return []string{name, design.About(w.Mean), design.About(w.P50), design.About(w.P99)}
	}
	fmt.Fprintf(a.Out, "\n%s\n\n", a.color("1")(fmt.Sprintf("Tried with %d messages, %d left", r.Messages, r.Left)))
	return table(a.Out, []string{"WAIT", "MEAN", "P50", "P99"}, [][]string{
		row("predicted for these messages", r.Predicted), row("measured", r.Measured), row("the cluster's own latency", r.Latency),
	})
}

func (a *app) printDesign(s *design.Setup, f *design.Forecast, flags *pflag.FlagSet) error {
	bold := a.color("1")
	wait := "grows for ever"
	if !f.Wait.Grows {
		wait = fmt.Sprintf("%s on average, p50 %s, p99 %s, besides the latency of the cluster", design.About(f.Wait.Mean), design.About(f.Wait.P50), design.About(f.Wait.P99))
	}
	gone := "never gone"
	if !f.Backlog.Grows {
		gone = "gone " + design.About(f.Backlog.Gone) + " later"
	}
	pairs := []string{
		"Handlers", fmt.Sprintf("%d: %d processes with %d each, and a prefetch of %d", s.Processes*s.Concurrency, s.Processes, s.Concurrency, s.Prefetch),
		"Busy", busyText(f),
		"Throughput", s.ThroughputText(),
		"Wait", wait,
		"Backlog", fmt.Sprintf("%s messages after an outage of %s, %s", design.Number(float64(f.Backlog.Most)), design.About(f.Backlog.Outage), gone),
		"Each node", fmt.Sprintf("%s of memory, %s of disk", bytesText(f.Memory), bytesText(f.Disk)),
		"Network", bytesText(f.Network) + " a second from the leader, at the highest rate",
		"Disk writes", "up to " + bytesText(f.DiskWrites) + " a second on each node, at the highest rate while a backlog grows",
	}
	if h := s.History(); h != nil {
		pairs = append(pairs, "History", h.String())
	}
	err := fields(a.Out, pairs...)
	if err != nil {
		return err
	}
	fmt.Fprintf(a.Out, "\n%s\n  %s\n", bold("Traffic between zones, at the usual rate"), strings.Join(f.Traffic.Lines(), "\n  "))
	fmt.Fprintf(a.Out, "\n%s\n%s\n", bold("Backlog after the beginning of an outage"), chart(f.Backlog.Points))
	var rows [][]string
	for _, c := range choices(s, flags) {
		rows = append(rows, []string{c.Name, c.Value, c.Reason})
	}
	if err := table(a.Out, []string{"SETTING", "VALUE", "REASON"}, rows); err != nil {
		return err
	}
	fmt.Fprintln(a.Out)
	rows = nil
	for _, p := range s.Needs.Patterns() {
		rows = append(rows, []string{p.Need, p.Use})
	}
	if err := table(a.Out, []string{"NEED", "USE"}, rows); err != nil {
		return err
	}
	for _, w := range f.Warnings {
		fmt.Fprintf(a.Out, "\n%s %s.\n", a.color("33")("Warning:"), w.Text)
	}
	fmt.Fprintf(a.Out, "\n%s\n\n  %s\n\n", bold("Create the queue"), strings.Join(s.Commands(), "\n  "))
	if hint := s.ShardHint(); hint != "" {
		fmt.Fprintln(a.Out, hint)
	}
	_, err = fmt.Fprintf(a.Out, "--program prints a Go program that consumes it.\n\n%s\n\n%s", bold("Or, for AMQP programs"), stepsText(s.AMQPSteps()))
	return err
}

// stepsText returns instructions, with each command on a line of its own.
func stepsText(steps []design.Step) (text string) {
	for _, step := range steps {
		text += step.Text + "\n"
		if step.Command != "" {
			text += "\n  " + step.Command + "\n\n"
		}
	}
	return text
}

// choices returns the number of handlers and the settings that differ from the defaults, with the
// reason for each.
func choices(s *design.Setup, flags *pflag.FlagSet) []view.Choice {
	reason := func(name string, given bool) string {
		if given {
			return "given"
		}
		return s.ReasonFor(name)
	}
	handlers := reason("handlers", flags.Changed("processes") && flags.Changed("concurrency"))
	all := []view.Choice{{Name: "handlers", Value: strconv.Itoa(s.Processes * s.Concurrency), Reason: handlers}}
	for _, o := range s.Options() {
		all = append(all, view.Choice{Name: o.Flag, Value: cmp.Or(o.Value, "on"), Reason: reason(o.Flag, flags.Changed(o.Flag))})
	}
	return all
}

func describeTry(r *load.TryResult) *view.Try {
	return &view.Try{Messages: r.Messages, Left: r.Left,
		Predicted: view.WaitOf(r.Predicted), Measured: view.WaitOf(r.Measured), Latency: view.WaitOf(r.Latency)}
}

func busyText(f *design.Forecast) string {
	of := "the time; the handlers can process"
	if f.RateLimited {
		of = "the dispatch rate, which allows"
	}
	return fmt.Sprintf("%.0f%% of %s %s messages a second", 100*f.Busy, of, design.Number(f.Capacity))
}
