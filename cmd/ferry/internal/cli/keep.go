package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

type keepFlags struct {
	flags       *pflag.FlagSet
	settings    client.HistorySettings
	stop, force bool
}

func (a *app) keep() *cobra.Command {
	c := &cobra.Command{
		Use:   "keep [SOURCE]",
		Short: "Keep the history of a queue, topic or exchange",
		Long: "Keep the messages of a queue, topic, exchange or SNS topic also after they were acked, so that\n" +
			"`ferry replay` can publish them again. The oldest leave at the first of three limits: their age,\n" +
			"and the size on disk and in memory on each node. With only --for, the command proposes sizes.\n\n" +
			"Without flags it shows the history, and without SOURCE it lists all. The history has the name\n" +
			"SOURCE.history, by which `ferry message` browses and deletes its messages.",
		Example: "  ferry keep orders --for 7d --max-bytes 20GiB --max-memory 300MiB\n  ferry keep orders --for 2d",
	}
	k := keepFlags{flags: c.Flags()}
	f, s := k.flags, &k.settings
	f.DurationVar(&s.For, "for", 0, "how long a message is kept, like 7d")
	f.Uint64Var(&s.MaxBytes, "max-bytes", 0, "limit on disk, like 20GiB")
	f.Uint64Var(&s.MaxMemory, "max-memory", 0, "limit in memory, like 300MiB; a message takes 16 bytes, and its group and tenant")
	f.Lookup("max-memory").Value = sizeFlag{f.Lookup("max-memory").Value}
	f.BoolVar(&s.Exchange, "exchange", false, "SOURCE is the exchange or SNS topic, although a queue or topic has its name too")
	f.BoolVar(&k.stop, "stop", false, "stop keeping, and delete the history permanently")
	f.BoolVar(&k.force, "force", false, "do not ask before a change that deletes messages permanently")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := k.check(args); err != nil {
			return err
		}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if len(args) == 0 {
				return a.listHistories(ctx, conn)
			}
			return a.runKeep(ctx, conn, args[0], &k)
		})
	}
	return a.remote(c)
}

func (k *keepFlags) changes() bool {
	return k.flags.Changed("for") || k.flags.Changed("max-bytes") || k.flags.Changed("max-memory")
}

func (k *keepFlags) check(args []string) error {
	switch s := k.settings; {
	case len(args) == 0 && (k.changes() || k.stop || s.Exchange):
		return usagef("keep: name the SOURCE")
	case k.stop && k.changes():
		return usagef("--stop: it cannot be used with a limit")
	case k.flags.Changed("max-bytes") && s.MaxBytes == 0, k.flags.Changed("max-memory") && s.MaxMemory == 0:
		return usagef("keep: a history always has limits, so a size of 0 is not possible")
	case k.flags.Changed("for"):
		return within("for", s.For, time.Second, client.MaxTTL)
	}
	return nil
}

func (a *app) runKeep(ctx context.Context, conn *client.Conn, source string, k *keepFlags) error {
	h, err := conn.History(ctx, source)
	switch {
	case errors.Is(err, client.ErrNotFound) && k.changes():
		return a.startHistory(ctx, conn, source, k.settings)
	case err != nil:
		return err
	case k.settings.Exchange && !h.Settings.Exchange:
		return fmt.Errorf("%w: %s is the history of the queue or topic with this name", client.ErrConflict, h.Name)
	case k.stop:
		return a.stopHistory(ctx, conn, h, k.force)
	case !k.changes():
		return a.printHistory(h)
	}
	next := h.Settings
	if k.flags.Changed("for") {
		next.For = k.settings.For
	}
	if k.flags.Changed("max-bytes") {
		next.MaxBytes, next.Shared = k.settings.MaxBytes, false
	}
	if k.flags.Changed("max-memory") {
		next.MaxMemory, next.Shared = k.settings.MaxMemory, false
	}
	if !k.force {
		err = a.confirmLosses(ctx, keep.Losses(h, next, time.Now()))
	}
	if err == nil {
		err = conn.Keep(ctx, source, next)
	}
	if err != nil {
		return err
	}
	return a.done("history", h.Name, "updated")
}

func (a *app) startHistory(ctx context.Context, conn *client.Conn, source string, s client.HistorySettings) error {
	s.Exchange = s.Exchange || keep.IsExchange(ctx, conn, source)
	if s.For == 0 {
		return usagef("keep: a new history needs --for, like --for 7d")
	}
	if s.MaxBytes == 0 || s.MaxMemory == 0 {
		s, note, err := keep.Suggest(ctx, conn, source, s)
		if err != nil {
			return err
		}
		if note != "" {
			a.say("Note: %s.", note)
		}
		return usagef("keep: a new history needs --max-bytes and --max-memory. These sizes fit: `%v`", keep.Command(source, s))
	}
	if err := conn.Keep(ctx, source, s); err != nil {
		return err
	}
	return a.done("history", client.HistoryName(source), "created")
}

func (a *app) stopHistory(ctx context.Context, conn *client.Conn, h client.HistoryInfo, force bool) (err error) {
	if h.Messages > 0 && !force {
		err = a.confirmLosses(ctx, []string{fmt.Sprintf("%s is deleted permanently, with %s", h.Name, api.Count(h.Messages, "message"))})
	}
	if err == nil {
		err = conn.DeleteQueue(ctx, h.Name)
	}
	if err != nil {
		return err
	}
	return a.done("history", h.Name, "deleted")
}

func (a *app) listHistories(ctx context.Context, conn *client.Conn) error {
	all, missing := []view.History{}, []string(nil)
	var rows [][]string
	prefix, wanted := a.listed(nil)
	for h, err := range conn.Histories(ctx, prefix, client.MissingShards(&missing)) {
		if err != nil {
			return err
		}
		if wanted(h.Source, "") {
			all = append(all, view.HistoryOf(h))
			rows = append(rows, []string{h.Source, count(h.Messages), reachText(h), usedText(h.Bytes, h.Settings.MaxBytes), usedText(h.Memory, h.Settings.MaxMemory), keep.State(h)})
		}
	}
	if a.json() {
		return errors.Join(printJSON(a.Out, all), incomplete(missing))
	}
	return errors.Join(table(a.Out, []string{"SOURCE", "MESSAGES", "REACHES BACK", "DISK", "MEMORY", "STATE"}, rows), incomplete(missing))
}

func reachText(h client.HistoryInfo) string {
	back := time.Duration(0)
	if h.Messages > 0 {
		back = time.Since(h.Oldest)
	}
	return keep.Age(back) + " of " + duration.Format(h.Settings.For)
}

func usedText(used, limit uint64) string {
	return bytesText(used) + " of " + bytesize.Bytes(limit).Rounded()
}

func (a *app) printHistory(h client.HistoryInfo) error {
	if a.json() {
		return printJSON(a.Out, view.HistoryOf(h))
	}
	source, shared := h.Source, ""
	if h.Settings.Exchange {
		source = "the exchange " + source
	}
	if h.Settings.Shared {
		shared = ", which all histories of SNS's ArchivePolicy share"
	}
	pairs := []string{"Name", h.Name, "History of", source, "State", keep.State(h), "Messages", count(h.Messages), "Reaches back", reachText(h),
		"Oldest message", orNone(view.Time(h.Oldest)), "Disk", usedText(h.Bytes, h.Settings.MaxBytes) + shared, "Memory", usedText(h.Memory, h.Settings.MaxMemory) + shared,
		"Kept", count(h.Kept), "Left at their age", count(h.Expired), "Left at a size", count(h.Cut)}
	if h.Owner != "" {
		pairs = append(pairs, "Owner", h.Owner)
	}
	return fields(a.Out, pairs...)
}
