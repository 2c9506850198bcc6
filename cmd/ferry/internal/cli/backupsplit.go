package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/split"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

func (a *app) backupSplit() *cobra.Command {
	c := &cobra.Command{
		Use:   "split FILE NEWFILE",
		Short: "Copy a backup, and move queues with their messages into new shards",
		Long: "Copy a backup, and move queues, topics and exchanges into new shards. Restore NEWFILE into a\n" +
			"new cluster. The command needs no cluster, and never replaces a file.\n\n" +
			"A new shard owns the names which begin with SHARD and a dot. Each PATTERN is a further name,\n" +
			"or a prefix like 'tax.>'. The command refuses to separate names that work together, such as\n" +
			"a topic and its subscriptions, and to merge shards.\n\n" +
			"Messages keep everything but the first number of their IDs, which is that of their shard.\n" +
			"So stop the clients before you make the backup.",
		Example: "  ferry backup split all.ferry new.ferry --shard billing='tax.>,orders' --shard web\n" +
			"  ferry backup split all.ferry new.ferry --shard shop='vhost.shop.>'",
	}
	f := c.Flags()
	shards := f.StringArray("shard", nil, "a shard and its names: SHARD or SHARD=PATTERN,...; may be repeated")
	force := f.Bool("force", false, "also move queues whose messages were leased")
	output := f.StringP("output", "o", outputTable, "table or json")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		o, err := splitOptions(*shards, *force)
		if err := mistakes(err, checkOutput(*output), checkNewFile(args[1])); err != nil {
			return err
		}
		return a.withBackup(cmd.Context(), args[0], func(_ *os.File, from *backup.Archive) error {
			v, err := splitBackup(cmd.Context(), from, args[1], o)
			if err != nil {
				return err
			}
			if *output == outputJSON {
				return printJSON(a.Out, v)
			}
			return a.printSplit(v)
		})
	}
	return c
}

// splitOptions reads the flags.
func splitOptions(shards []string, force bool) (split.Options, error) {
	o := split.Options{Force: force}
	var wrong []error
	if len(shards) == 0 {
		wrong = append(wrong, bad("shard", "name at least one new shard"))
	}
	for _, text := range shards {
		shard, patterns, has := strings.Cut(text, "=")
		s := split.Shard{Name: shard}
		if has {
			s.Patterns = strings.Split(patterns, ",")
		}
		wrong = append(wrong, bad("shard", argumentFault("SHARD", shard)))
		for _, pattern := range s.Patterns {
			wrong = append(wrong, bad("shard", argumentFault("PATTERN", pattern)))
		}
		o.Shards = append(o.Shards, s)
	}
	return o, mistakes(wrong...)
}

func checkNewFile(name string) error {
	if name == "" || name == "-" {
		return usagef("NEWFILE must be the name of a file, because the command reads it again to verify it")
	}
	if _, err := os.Lstat(name); err == nil {
		return usagef("%s exists already: choose another name", name)
	}
	return nil
}

// splitBackup writes the file with a name.
func splitBackup(ctx context.Context, from *backup.Archive, name string, o split.Options) (*view.BackupSplit, error) {
	plan, err := split.NewPlan(ctx, from, o)
	if err != nil {
		return nil, err
	}
	h, err := writeBackup(name,
		func(w io.Writer) error { return plan.Write(ctx, w, filepath.Dir(name)) },
		func(h *backup.Archive) error { return cmp.Or(plan.Check(ctx, h), checkNewFile(name)) })
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	v := &view.BackupSplit{File: name, Bytes: h.Size, Notes: plan.Notes()}
	for _, s := range describeBackup(name, h).Shards {
		c := plan.Contents(s.Group)
		v.Shards = append(v.Shards, view.SplitShard{BackupShard: s, Queues: c.Queues, Messages: c.Messages})
	}
	return v, nil
}

func (a *app) printSplit(v *view.BackupSplit) error {
	a.sayNotes(v.Notes)
	var rows [][]string
	for _, s := range v.Shards {
		rows = append(rows, []string{s.Name, s.Durability, count(s.Queues), count(s.Messages), bytesText(uint64(s.Bytes))})
	}
	if _, err := fmt.Fprintf(a.Out, "%s: %s\n", v.File, bytesText(uint64(v.Bytes))); err != nil {
		return err
	}
	return tableBelow(a.Out, []string{"SHARD", "DURABILITY", "QUEUES", "MESSAGES", "SIZE"}, rows)
}
