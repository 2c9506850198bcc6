package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/transport/api"
)

func exportCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "export",
		Short: "Print all definitions as YAML",
		Long: "Print all definitions of the cluster as YAML for `ferry apply`: shards, vhosts, policies, queues,\n" +
			"topics, subscriptions, exchanges, bindings, schedules and histories. Defaults are left out,\n" +
			"and so are messages, users, temporary queues and what is paused or not.",
		Example: "  ferry export > ferry.yaml\n  ferry export --prefix billing. > billing.yaml",
	}
	prefix := c.Flags().String("prefix", "", "only the names that begin with this; the file keeps it, so that --prune deletes no others")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if a.json() {
			return usagef("--output: definitions are YAML, which can say more than JSON")
		}
		if err := mistakes(name(c.Flags(), "prefix")); err != nil {
			return err
		}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			d, err := definitions.Export(ctx, conn, definitions.ExportOptions{Prefix: *prefix})
			if err != nil {
				return err
			}
			sayNotes(a, d.Notes)
			return definitions.Write(a.Out, d)
		})
	}
	_ = a.remote(c).Flags().MarkHidden("output") // it exists
	return c
}

func applyCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "apply FILE",
		Short: "Make the cluster match a file of definitions",
		Long: "Create and change what a file has, as `ferry export` prints it; - is standard input. A setting\n" +
			"that the file leaves out gets its default. The whole file is checked before anything changes,\n" +
			"and the command can be repeated.\n\n" +
			fmt.Sprintf("With --dry-run, the exit code is 0 if the cluster matches the file, and %d if it differs.", ExitDiffers),
		Example: "  ferry apply ferry.yaml --dry-run\n  ferry apply ferry.yaml\n  ferry apply billing.yaml --prune\n" +
			"  ferry apply rabbitmq-definitions.json --users --strict",
	}
	var o definitions.Options
	c.Flags().BoolVar(&o.DryRun, "dry-run", false, "only print the difference")
	c.Flags().BoolVar(&o.Prune, "prune", false, "permanently delete what the file lacks, but no queue or history with messages or consumers")
	c.Flags().BoolVar(&o.Force, "force", false, "with --prune: also delete queues and histories with consumers, messages or dead letters; the messages are lost")
	c.Flags().BoolVar(&o.Strict, "strict", false, "change nothing if a durable queue, exchange or binding of RabbitMQ's file would be left out")
	c.Flags().BoolVar(&o.Users, "users", false, "also add the users of RabbitMQ's file, with their passwords and permissions")
	c.Flags().BoolVar(&o.UpdateUsers, "update-users", false, "like --users, and also update existing users; with --force even if a subscription stops or no administrator is left")
	c.Flags().StringVar(&o.Prefix, "prefix", "", "change and delete only the names that begin with this")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if o.Force && !o.Prune && !o.UpdateUsers {
			return usagef("--force: it needs --prune or --update-users")
		}
		if err := mistakes(name(c.Flags(), "prefix")); err != nil {
			return err
		}
		d, err := readDefinitions(a.In, args[0])
		if err == nil {
			err = a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error { return apply(ctx, a, conn, d, o) })
		}
		if e, ok := err.(*definitions.Error); ok { // a wrapped one comes after changes
			return printMistakes(a, e)
		}
		return err
	}
	return a.remote(c)
}

func readDefinitions(in io.Reader, path string) (*definitions.Document, error) {
	var data []byte
	var err error
	if path == "-" {
		path = "stdin"
		data, err = io.ReadAll(io.LimitReader(in, definitions.MaxBytes+1))
	} else {
		data, err = definitions.Load(path)
	}
	if err != nil {
		return nil, usageError{err}
	}
	return definitions.Read(plainText(path), data)
}

// errDiffers ends a dry run that has printed a difference.
var errDiffers = fmt.Errorf("%w: the cluster differs from the file", errQuiet)

func apply(ctx context.Context, a *app, conn *client.Conn, d *definitions.Document, o definitions.Options) error {
	if a.Keyboard && a.Terminal && !o.DryRun && !(o.Force && o.Prune) {
		dry := o
		dry.DryRun = true
		planned, err := definitions.Apply(ctx, conn, d, dry)
		if err == nil {
			err = a.confirmLosses(ctx, planned.Losses)
		}
		if err != nil {
			return err
		}
	}
	result, err := definitions.Apply(ctx, conn, d, o)
	if err != nil && len(result.Changes) == 0 {
		return err
	}
	if a.json() {
		err = errors.Join(err, printJSON(a.Out, result))
	} else {
		sayNotes(a, result.Notes)
		if !d.Blank() || len(result.Changes)+result.LeftOut > 0 { // an empty file has a note, and is no match
			err = errors.Join(err, printChanges(a, result, o.DryRun))
		}
	}
	if err == nil && o.DryRun && len(result.Changes) > 0 {
		return errDiffers
	}
	return err
}

func sayNotes(a *app, notes []string) {
	for _, note := range notes {
		a.say("Note: %s", plainText(note))
	}
}

// printMistakes prints each mistake at the beginning of a line, where editors look for FILE:LINE.
func printMistakes(a *app, e *definitions.Error) error {
	for line := range strings.SplitSeq(e.Error(), "\n") {
		a.say("%s", plainText(line))
	}
	if a.json() {
		if err := printJSON(a.Out, e); err != nil {
			return err
		}
	}
	count := api.Count(len(e.Mistakes)+e.More, "mistake")
	if errors.Is(e, client.ErrInvalid) {
		return usagef("nothing was changed: %s", count)
	}
	return fmt.Errorf("%w, and nothing was changed: %s", e.Unwrap(), count)
}

// actions has the ways in which changes are printed.
var actions = []struct {
	action            definitions.Action
	sign, color, done string
}{
	{definitions.Create, "+", "32", "created"},
	{definitions.Update, "~", "33", "updated"},
	{definitions.Delete, "-", "31", "deleted"},
}

// unfinished says what became of a change that is not done.
var unfinished = map[definitions.Outcome]string{
	definitions.Planned: "NOT BEGUN", definitions.Failed: "FAILED", definitions.Partial: "PARTLY DONE", definitions.Unknown: "OUTCOME UNKNOWN",
}

func printChanges(a *app, result definitions.Result, dryRun bool) error {
	out, counts := bufio.NewWriter(a.Out), map[definitions.Action]int{}
	for _, c := range result.Changes {
		line := c.Kind + " " + c.Name
		if dryRun || c.Outcome == definitions.Done {
			counts[c.Action]++
		} else {
			line += ": " + strings.TrimSuffix(unfinished[c.Outcome]+": "+plainText(c.Error), ": ")
		}
		for _, x := range actions {
			if x.action == c.Action {
				fmt.Fprintln(out, a.color(x.color)(x.sign+" "+line))
			}
		}
		for _, d := range c.Differences {
			fmt.Fprintf(out, "    %s: %s\n", d.Key, differenceText(c.Action, d))
		}
	}
	var sums []string
	for _, x := range actions {
		if dryRun {
			x.done = "to " + string(x.action)
		}
		sums = append(sums, fmt.Sprintf("%d %s", counts[x.action], x.done))
	}
	if result.Narrower > 0 {
		sums = append(sums, api.Count(result.Narrower, "user")+" with fewer rights than in RabbitMQ")
	}
	if result.LeftOut > 0 {
		sums = append(sums, fmt.Sprintf("%d left out", result.LeftOut))
	} else if len(result.Changes) == 0 {
		sums = []string{"The cluster matches the file"}
	}
	fmt.Fprintf(out, "%s.\n", strings.Join(sums, ", "))
	return out.Flush()
}

func differenceText(action definitions.Action, d definitions.Difference) string {
	if action != definitions.Update {
		return d.From + d.To // it has only one
	}
	return cmp.Or(d.From, "(none)") + " -> " + cmp.Or(d.To, "(none)")
}
