package cli

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/restore"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) backup() *cobra.Command {
	return group("backup", "Back up a cluster, and restore it into a new one",
		a.backupCreate(), a.backupShow(), a.backupRestore())
}

func (a *app) backupCreate() *cobra.Command {
	c := &cobra.Command{
		Use:   "create FILE",
		Short: "Write a consistent copy of everything to a file",
		Long: "Write a consistent copy of everything to a file, or with - to standard output: queues,\n" +
			"topics, their settings, all messages and deduplication windows. It has every message that\n" +
			"was confirmed before the command began.\n\n" +
			"Clients can go on meanwhile. The command reads from a follower, and pauses while the cluster\n" +
			"has other work. If the follower stops, the command ends with 4: try again. FILE appears only\n" +
			"when it is complete and verified.",
		Example: "  ferry backup create /backups/monday.ferry\n" +
			"  ferry backup create - | ssh vault 'cat > monday.ferry'",
	}
	force := c.Flags().Bool("force", false, "replace an existing FILE")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if args[0] == "-" {
			return a.download(cmd.Context(), a.Out)
		}
		if err := mayCreate(args[0], *force); err != nil {
			return err
		}
		h, err := a.createBackup(cmd.Context(), args[0], *force)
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

// createBackup writes a backup to a temporary file, and verifies it meanwhile. Then it renames the
// file.
func (a *app) createBackup(ctx context.Context, name string, force bool) (_ *backup.File, err error) {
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
		d, err := backup.NewDecoder(in)
		if err == nil {
			err = d.Verify()
		}
		in.CloseWithError(err) // ends the download
		verified <- err
	}()
	err = a.download(ctx, io.MultiWriter(&syncedFile{File: f}, copied))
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
	if err := mayCreate(name, force); err != nil {
		return nil, err
	}
	if err := os.Rename(f.Name(), name); err != nil {
		return nil, err
	}
	return h, errors.Join(f.Close(), syncFolder(filepath.Dir(name)))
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

// syncFolder makes a rename durable.
func syncFolder(name string) error {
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
func (a *app) download(ctx context.Context, w io.Writer) error {
	defer debug.SetGCPercent(debug.SetGCPercent(copyGarbage))
	var b *bar
	return a.withFollower(ctx, func(conn *client.Conn) error {
		err := conn.Backup(ctx, w, func(written, size int64) {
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
			return fmt.Errorf("%w: the node has stopped during the backup: try again", errUnavailable)
		}
		return err
	})
}

// followerWait limits the time for a connection to a follower, whose address may be unreachable from
// here.
const followerWait = time.Second

// withFollower calls f with a connection to a follower, if one is healthy and can be reached. So a
// backup takes no time from the leader.
func (a *app) withFollower(ctx context.Context, f func(*client.Conn) error) error {
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		info, err := conn.Cluster(ctx)
		if err != nil {
			return err
		}
		scheme, _, _ := strings.Cut(a.flags.url, "://")
		for _, g := range info.Groups {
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

func openBackup(f *os.File) (*backup.File, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	return backup.Open(f, info.Size())
}

// verifyBackup opens a backup and compares its checksum.
func (a *app) verifyBackup(ctx context.Context, name string, f *os.File) (*backup.File, error) {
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
func (a *app) withBackup(ctx context.Context, name string, f func(*os.File, *backup.File) error) error {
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
		Long: "Verify the checksum of a backup, and print when and where it was made, and its queues and\n" +
			"topics. A backup that is cut off or was changed ends the command with 6.",
	}
	output := c.Flags().StringP("output", "o", outputTable, "table or json")
	pattern := addPattern(c, "print only these queues")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := mistakes(checkOutput(*output), checkPattern(c.Flags(), *pattern)); err != nil {
			return err
		}
		return a.withBackup(cmd.Context(), args[0], func(_ *os.File, h *backup.File) error {
			s, err := h.State()
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			v := describeBackup(args[0], h)
			queues, err := restore.Select(s, *pattern)
			if err != nil {
				return err
			}
			addContents(&v, s, queues)
			if *output == outputJSON {
				return printJSON(a.Out, v)
			}
			return printBackup(a.Out, &v)
		})
	}
	return c
}

func describeBackup(name string, f *backup.File) view.Backup {
	return view.Backup{
		File: name, Bytes: f.Size, Created: view.Time(time.UnixMilli(f.CreatedMs)), ClusterID: hex.EncodeToString(f.ClusterID[:]),
		Node: f.Node, Build: f.Build, Index: f.Index, MachineVersion: int(f.MachineVersion),
	}
}

// addContents adds the queues and topics.
func addContents(v *view.Backup, s *fsm.State, queues []api.QueueInfo) {
	topics, _ := s.Topics("", "", math.MaxInt)
	v.Messages = new(uint64)
	for _, q := range queues {
		v.Queues = append(v.Queues, view.BackupQueue{Name: q.Name, Ready: q.Ready, Leased: q.Leased, Scheduled: q.Scheduled,
			Retrying: q.Retrying, Parked: q.Parked, Bytes: q.Bytes})
		*v.Messages += restore.MessagesOf(&q)
	}
	for _, t := range topics {
		v.Topics = append(v.Topics, t.Name)
	}
}

func printBackup(w io.Writer, v *view.Backup) error {
	if err := fields(w, "Created", v.Created, "Cluster", v.ClusterID, "Node", v.Node+", build "+v.Build,
		"Size", bytesText(uint64(v.Bytes)), "Machine version", fmt.Sprint(v.MachineVersion), "Messages", count(*v.Messages),
		"Topics", fmt.Sprint(len(v.Topics)), "Checksum", "correct"); err != nil {
		return err
	}
	if len(v.Queues) == 0 {
		return nil
	}
	rows := make([][]string, 0, len(v.Queues))
	for _, q := range v.Queues {
		rows = append(rows, []string{q.Name, count(q.Ready), count(q.Leased), count(q.Scheduled + q.Retrying + q.Parked), bytesText(q.Bytes)})
	}
	if _, err := fmt.Fprintln(w); err != nil {
		return err
	}
	return table(w, []string{"QUEUE", "READY", "LEASED", "WAITING", "BYTES"}, rows)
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
