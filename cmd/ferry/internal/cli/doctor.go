package cli

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/doctor"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
)

func (a *app) doctor() *cobra.Command {
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Check the data directory of a stopped node",
		Long: "Check the data directory of a stopped node: every log entry, snapshot and message body. For\n" +
			"each finding the command says whether messages are at risk, what the next start of the\n" +
			"node does by itself, and what you should do.\n\n" +
			"The command changes nothing in the directory. Stop the node first, or check a copy that was\n" +
			"made while the node was stopped.\n\n" +
			"Exit codes: 0 no damage, 3 no data directory, 10 a running process uses the directory, 11 damage\n" +
			"was found, 13 the node was removed from its cluster.\n\n" +
			"--removed is for start scripts, and reads only a few small files. Its exit code is 0 only if the\n" +
			"node was removed and the cluster has all its data, so that the directory can be emptied. A node\n" +
			"that was down during its removal learns of it at its next start. The cluster cannot confirm\n" +
			"that it has the data while another node runs under the same name.",
		Example: "  ferry doctor --data /var/lib/ferry",
	}
	data := c.Flags().String("data", a.image().NodeData(), "the node's data directory (FERRY_DATA)")
	removed := c.Flags().Bool("removed", false, "only check whether the node was removed, and not given up in a recovery")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if *data == "" {
			return usagef("--data is empty")
		}
		if *removed {
			if err := doctor.CheckRemoved(*data); err != nil {
				return fmt.Errorf("doctor: %w", err)
			}
			return a.done("directory", *data, "belongs to a removed node")
		}
		conf := config.Default()
		conf.Data = *data
		bar := a.progress(doctor.Size(*data), "checking")
		r, err := doctor.Check(cmd.Context(), doctor.Options{Data: *data, Disk: server.DiskSpace(conf), Progress: bar.add})
		bar.finish()
		if err != nil {
			return fmt.Errorf("doctor: %w", err)
		}
		if err := a.printReport(r); err != nil {
			return err
		}
		switch r.Verdict {
		case doctor.Good:
			return nil
		case doctor.Removed:
			return fmt.Errorf("%w: %w", errQuiet, server.ErrRemoved)
		}
		return fmt.Errorf("%w: %w", errQuiet, store.ErrCorrupt)
	}
	return a.formatted(c)
}

func (a *app) printReport(r *doctor.Report) error {
	if a.json() {
		return printJSON(a.Out, r)
	}
	for _, f := range r.Findings {
		if err := printFinding(a.Out, f); err != nil {
			return err
		}
	}
	_, err := fmt.Fprintln(a.Out, r.Summary)
	return err
}

func printFinding(w io.Writer, f doctor.Finding) error {
	kind := "note"
	if f.Damage {
		kind = "DAMAGE"
	}
	where := plainText(f.File)
	if f.Shard != "" {
		where += ", shard " + f.Shard
	}
	if _, err := fmt.Fprintf(w, "%s in %s\n", kind, where); err != nil {
		return err
	}
	pairs := []string{"  problem", f.Problem}
	if f.Detail != "" {
		pairs = append(pairs, "  detail", plainText(f.Detail))
	}
	if f.Bytes != 0 {
		pairs = append(pairs, "  size", bytesText(f.Bytes))
	}
	pairs = append(pairs, "  meaning", f.Meaning, "  next start", f.NextStart, "  what to do", f.Advice)
	if err := fields(w, pairs...); err != nil {
		return err
	}
	_, err := fmt.Fprintln(w)
	return err
}
