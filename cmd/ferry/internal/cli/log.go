package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/logdump"
)

func (a *app) log() *cobra.Command {
	return group("log", "Read the log of a stopped node", a.logDump())
}

func (a *app) logDump() *cobra.Command {
	c := &cobra.Command{
		Use:   "dump",
		Short: "Print the Raft log of a stopped node as JSON lines",
		Long: "Print the Raft log of a stopped node, one JSON object on each line: index, term, clocks,\n" +
			"and the commands of the state machine, with the first 64 bytes of each message. Entries\n" +
			"of Raft itself have no commands; entries with \"void\" have no effect. Secrets are not\n" +
			"printed, message bodies are.\n\n" +
			"The command changes nothing in the directory. A torn last entry, as a crash leaves it, ends\n" +
			"the output. The last entries of one node's log may not be committed. A memory shard has a\n" +
			"log on the disk only after a clean stop.\n\n" +
			"Exit codes: 3 no log, 10 a running process uses the directory, 11 some entries are corrupt\n" +
			"(all others are printed).",
		Example: "  ferry log dump --data /var/lib/ferry --from 1000 --to 2000\n" +
			"  ferry log dump --data /var/lib/ferry | jq -c 'select(.commands[]?.queue == \"jobs\")'",
	}
	var o logdump.Options
	f := c.Flags()
	f.StringVar(&o.Data, "data", a.image().NodeData(), "the node's data directory (FERRY_DATA)")
	f.StringVar(&o.Shard, "shard", "", "name of the shard (default: main)")
	f.Uint32Var(&o.Group, "group", 0, "Raft group")
	f.BoolVar(&o.Source, "source", false, "read the log of a replica that has retired for a recovery, in group-G.source")
	f.Uint64Var(&o.From, "from", 0, "first index (default: the log's first)")
	f.Uint64Var(&o.To, "to", 0, "last index (default: the log's last)")
	f.BoolVar(&o.Whole, "whole", false, "add each entry's whole bytes in base64 (with hashes of session secrets)")
	f.IntVar(&o.Old, "old", 0, "read the log that a rebuild moved aside to group-G.old-N")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case o.Data == "":
			return usagef("--data is empty")
		case o.Shard != "" && f.Changed("group"):
			return usagef("--shard and --group both select a shard: use only one")
		case o.Old < 0:
			return usagef("--old: %d is negative", o.Old)
		case o.To != 0 && o.From > o.To:
			return usagef("--from %d is beyond --to %d", o.From, o.To)
		}
		if err := logdump.Dump(cmd.Context(), o, a.Out); err != nil {
			return fmt.Errorf("log dump: %w", err)
		}
		return nil
	}
	return c
}
