package cli

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/restore"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport"
)

func (a *app) backup() *cobra.Command {
	return group("backup", "Back up a cluster, and restore it into a new one",
		a.backupCreate(), a.backupShow(), a.backupSplit(), a.backupRestore())
}

func (a *app) backupCreate() *cobra.Command {
	c := &cobra.Command{
		Use:   "create FILE",
		Short: "Write a consistent copy of everything to a file",
		Long: "Write a consistent copy of everything to a file, or with - to standard output: queues,\n" +
			"topics, schedules, histories, their settings, all messages and deduplication windows. It has\n" +
			"every message that was confirmed before the command began. Of memory queues it has no messages.\n\n" +
			"Clients can go on meanwhile. The command reads from a follower, and pauses while the cluster\n" +
			"has other work. If the follower stops, the command ends with 4: try again. FILE appears only\n" +
			"when it is complete and verified.\n\n" +
			"With shards, their leaders make the backup, and new operations wait once, for at most a\n" +
			"second. A shard without a leader fails the backup, unless --without leaves it out.",
		Example: "  ferry backup create /backups/monday.ferry\n" +
			"  ferry backup create - | ssh vault 'cat > monday.ferry'",
	}
	force := c.Flags().Bool("force", false, "replace an existing FILE")
	without := c.Flags().StringSlice("without", nil, "leave these shards out; a restore starts them empty")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if args[0] == "-" {
			return a.download(cmd.Context(), a.Out, *without)
		}
		if err := mayCreate(args[0], *force); err != nil {
			return err
		}
		h, err := writeBackup(args[0],
			func(w io.Writer) error { return a.download(cmd.Context(), w, *without) },
			func(*backup.Archive) error { return mayCreate(args[0], *force) })
		if err != nil {
			return err
		}
		if a.json() {
			return printJSON(a.Out, describeBackup(args[0], h))
		}
		_, err = fmt.Fprintf(a.Out, "%s: %s\n", args[0], bytesText(uint64(h.Size)))
		return err
	}
	return a.remote(c)
}

// mayCreate returns an error if the file exists and must not be replaced.
func mayCreate(name string, force bool) error {
	if _, err := os.Lstat(name); err == nil && !force {
		return usagef("%s exists already; --force replaces it", name)
	}
	return nil
}

// writeBackup writes a backup to a temporary file that only its owner can read, and verifies it meanwhile.
// If check accepts the result, the file gets the name.
func writeBackup(name string, write func(io.Writer) error, check func(*backup.Archive) error) (_ *backup.Archive, err error) {
	f, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".*.tmp")
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close(), os.Remove(f.Name()))
		}
	}()
	in, copied := io.Pipe()
	verified := make(chan error, 1)
	go func() {
		d, err := backup.NewReader(in)
		if err == nil {
			err = d.Verify()
		}
		in.CloseWithError(err) // ends write
		verified <- err
	}()
	err = write(io.MultiWriter(&syncedFile{File: f}, copied))
	copied.CloseWithError(err)
	if err = cmp.Or(err, <-verified); err != nil {
		return nil, err
	}
	if err := f.Sync(); err != nil {
		return nil, err
	}
	h, err := openBackup(f)
	if err == nil {
		err = h.CheckFiles()
	}
	if err != nil {
		return nil, err
	}
	if err := check(h); err != nil {
		return nil, err
	}
	if err := os.Rename(f.Name(), name); err != nil {
		return nil, err
	}
	return h, errors.Join(f.Close(), syncDir(filepath.Dir(name)))
}

// syncEvery is how many bytes of a backup are written between two syncs. One long sync at the end
// would delay those of a node on the same disk.
const syncEvery = 4 << 20

// syncedFile syncs a file while it is written.
type syncedFile struct {
	*os.File
	unsynced int
}

func (f *syncedFile) Write(b []byte) (int, error) {
	n, err := f.File.Write(b)
	if f.unsynced += n; err == nil && f.unsynced >= syncEvery {
		f.unsynced = 0
		err = f.Sync()
	}
	return n, err
}

// syncDir makes a rename durable.
func syncDir(name string) error {
	d, err := os.Open(name)
	if err != nil {
		return err
	}
	_ = d.Sync() // some file systems cannot do this
	return d.Close()
}

// copyGarbage is the garbage collector's percentage during a backup or restore. Each piece needs
// new memory, and with the small heap of this process, the default would start the collector for
// each one.
const copyGarbage = 1000

// download writes a backup of the cluster.
func (a *app) download(ctx context.Context, w io.Writer, without []string) error {
	defer debug.SetGCPercent(debug.SetGCPercent(copyGarbage))
	var b *bar
	return a.withFollower(ctx, len(without) > 0, func(conn *client.Conn) error {
		err := conn.Internal().BackupWithout(ctx, without, w, func(written, size int64) {
			if b == nil && size > 0 {
				b = a.progress(size, "backup")
			}
			if b != nil {
				b.set(uint64(written))
			}
		})
		if b != nil {
			b.finish()
		}
		if errors.Is(err, client.ErrNotFound) {
			return fmt.Errorf("%w: a node has stopped during the backup: try again", errUnavailable)
		}
		return err
	})
}

// followerWait limits the time for a connection to a follower, whose address may be unreachable from
// here.
const followerWait = time.Second

// withFollower calls f with a connection to a follower of main, if one is healthy and can be reached. So
// a backup takes no time from the leader. With anyNode it does not look for one, which needs a leader.
func (a *app) withFollower(ctx context.Context, anyNode bool, f func(*client.Conn) error) error {
	if anyNode {
		return a.unbounded(ctx, func(_ context.Context, conn *client.Conn) error { return f(conn) }, client.WithFollowLeader(false))
	}
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		info, err := conn.Cluster(ctx)
		if err != nil {
			return err
		}
		scheme, _, _ := strings.Cut(a.flags.url, "://")
		for _, g := range info.Groups[:min(1, len(info.Groups))] {
			for _, m := range g.Members {
				if m.Leader || !m.Healthy || m.ClientAddr == "" {
					continue
				}
				soon, cancel := context.WithTimeout(ctx, followerWait)
				follower, err := a.connectTo(soon, scheme+"://"+m.ClientAddr, client.WithFollowLeader(false))
				cancel()
				if err == nil {
					return errors.Join(f(follower), follower.Close())
				}
			}
		}
		return f(conn)
	})
}

func openBackup(f *os.File) (*backup.Archive, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	return backup.OpenArchive(f, info.Size())
}

// verifyBackup opens a backup and compares its checksum.
func (a *app) verifyBackup(ctx context.Context, name string, f *os.File) (*backup.Archive, error) {
	h, err := openBackup(f)
	if err == nil {
		b := a.progress(h.Size, "verify")
		err = h.Verify(func(n int) error {
			b.add(n)
			return ctx.Err()
		})
		b.finish()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return h, nil
}

// withBackup calls f with a backup whose checksum is right.
func (a *app) withBackup(ctx context.Context, name string, f func(*os.File, *backup.Archive) error) error {
	file, err := os.Open(name)
	if err != nil {
		return usageError{err}
	}
	defer file.Close()
	h, err := a.verifyBackup(ctx, name, file)
	if err != nil {
		return err
	}
	return f(file, h)
}

func (a *app) backupShow() *cobra.Command {
	c := &cobra.Command{
		Use:   "show FILE",
		Short: "Verify a backup, and print what is in it",
		Long: "Verify the checksum of a backup, and print when and where it was made, and its shards,\n" +
			"queues, topics, schedules and histories. A backup that is cut off or was changed ends the\n" +
			"command with 6.",
	}
	output := c.Flags().StringP("output", "o", outputTable, "table or json")
	pattern := addPattern(c, "print only these queues")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := mistakes(checkOutput(*output), checkPattern(c.Flags(), *pattern)); err != nil {
			return err
		}
		return a.withBackup(cmd.Context(), args[0], func(_ *os.File, h *backup.Archive) error {
			contents, err := restore.Read(h)
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			queues, err := contents.Select(*pattern)
			if err != nil {
				return err
			}
			v := describeBackup(args[0], h)
			v.Topics = contents.Topics()
			addQueues(&v, queues)
			addHistories(&v, contents.Histories(*pattern))
			for _, s := range contents.Schedules(*pattern) {
				v.Schedules = append(v.Schedules, view.BackupSchedule{Name: s.Name, Target: s.Target,
					Cron: s.Timing.Cron, Zone: s.Timing.Zone, EveryMs: s.Timing.EveryMs, Paused: s.Paused})
			}
			if *output == outputJSON {
				return printJSON(a.Out, v)
			}
			return printBackup(a.Out, &v)
		})
	}
	return c
}

func describeBackup(name string, f *backup.Archive) view.Backup {
	main := f.Parts[0].File
	v := view.Backup{
		File: name, Bytes: f.Size, Created: view.Time(time.UnixMilli(f.CreatedMs)), ClusterID: hex.EncodeToString(f.ClusterID[:]),
		Node: f.Node, Build: f.Build, Index: main.Index, MachineVersion: int(main.MachineVersion), Without: f.Without,
	}
	if f.Format == transport.BackupFormatSingle {
		return v
	}
	for _, p := range f.Parts {
		v.Shards = append(v.Shards, view.BackupShard{Name: p.Shard, Group: p.Group, Durability: p.Durability.String(),
			Node: p.File.Node, Index: p.File.Index, Bytes: p.File.Size})
	}
	return v
}

// addQueues adds the queues, and the number of their messages.
func addQueues(v *view.Backup, queues []restore.Saved) {
	v.Messages = new(uint64)
	for _, q := range queues {
		x := view.BackupQueue{Name: q.Name, Ready: q.Ready, Leased: q.Leased, Scheduled: q.Scheduled, Retrying: q.Retrying, Parked: q.Parked, Bytes: q.Bytes}
		if len(v.Shards) > 0 {
			x.Shard = q.Section.Shard
		}
		v.Queues = append(v.Queues, x)
		*v.Messages += q.Messages()
	}
}

func addHistories(v *view.Backup, histories []restore.Saved) {
	for _, q := range histories {
		h := q.History
		x := view.BackupHistory{Name: q.Name, Messages: h.Messages, Bytes: h.Size.Bytes, ForMillis: h.Settings.AgeMs}
		if h.Messages > 0 {
			x.Oldest = view.Time(time.UnixMilli(h.OldestMs))
		}
		if len(v.Shards) > 0 {
			x.Shard = q.Section.Shard
		}
		v.Histories = append(v.Histories, x)
	}
}

func printBackup(w io.Writer, v *view.Backup) error {
	pairs := []string{"Created", v.Created, "Cluster", v.ClusterID, "Node", v.Node + ", build " + v.Build,
		"Size", bytesText(uint64(v.Bytes)), "Machine version", fmt.Sprint(v.MachineVersion), "Messages", count(*v.Messages),
		"Topics", fmt.Sprint(len(v.Topics)), "Checksum", "correct"}
	if len(v.Without) > 0 {
		pairs = append(pairs, "Left out", strings.Join(v.Without, ", "))
	}
	var shards, queues [][]string
	for _, s := range v.Shards {
		has := "everything"
		switch {
		case slices.Contains(v.Without, s.Name):
			has = "only the users and the list of shards"
		case s.Durability == client.DurabilityMemory.String():
			has = "no messages"
		}
		shards = append(shards, []string{s.Name, s.Durability, bytesText(uint64(s.Bytes)), has})
	}
	head := []string{"QUEUE", "READY", "LEASED", "WAITING", "BYTES", "SHARD"}
	for _, q := range v.Queues {
		queues = append(queues, []string{q.Name, count(q.Ready), count(q.Leased), count(q.Scheduled + q.Retrying + q.Parked), bytesText(q.Bytes), q.Shard})
	}
	return errors.Join(fields(w, pairs...), tableBelow(w, []string{"SHARD", "DURABILITY", "SIZE", "THE BACKUP HAS"}, shards), tableBelow(w, head, queues),
		printBackupSchedules(w, v.Schedules), printBackupHistories(w, v.Histories))
}

func printBackupHistories(w io.Writer, histories []view.BackupHistory) error {
	var rows [][]string
	for _, h := range histories {
		age := duration.Format(time.Duration(h.ForMillis) * time.Millisecond)
		rows = append(rows, []string{h.Name, count(h.Messages), bytesText(h.Bytes), h.Oldest, age, h.Shard})
	}
	return tableBelow(w, []string{"HISTORY", "MESSAGES", "BYTES", "OLDEST", "KEEPS FOR", "SHARD"}, rows)
}

func printBackupSchedules(w io.Writer, schedules []view.BackupSchedule) error {
	var rows [][]string
	for _, s := range schedules {
		when, state := strings.TrimSpace(visible.Line(s.Cron+" "+s.Zone)), ""
		if s.EveryMs != 0 {
			when = "every " + duration.Format(time.Duration(s.EveryMs)*time.Millisecond)
		}
		if s.Paused {
			state = "paused"
		}
		rows = append(rows, []string{s.Name, s.Target, when, state})
	}
	return tableBelow(w, []string{"SCHEDULE", "TO", "WHEN", "STATE"}, rows)
}

// tableBelow prints an empty line and the used columns of a table, unless it has no rows.
func tableBelow(w io.Writer, head []string, rows [][]string) error {
	if len(rows) == 0 {
		return nil
	}
	if _, err := fmt.Fprintln(w); err != nil {
		return err
	}
	return tableUsed(w, head, rows)
}

// addPattern adds the flag that selects queues of a backup.
func addPattern(c *cobra.Command, usage string) *string {
	return c.Flags().String("queues", "", usage+": words separated by dots; * matches one word, > at the end one or more")
}

// checkPattern checks the flag that selects queues.
func checkPattern(flags *pflag.FlagSet, pattern string) error {
	if !flags.Changed("queues") || client.CheckName(pattern) == nil {
		return nil
	}
	return quoted("queues", pattern, detailOf(client.CheckFilter(pattern)))
}
