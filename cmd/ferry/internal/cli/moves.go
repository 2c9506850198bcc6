package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

const movesHelp = "Clients work meanwhile. The command waits until the moves are done. If it is interrupted, they\n" +
	"go on, and you can run it again to wait for them."

func (a *app) clusterRebalance() *cobra.Command {
	c := &cobra.Command{
		Use:   "rebalance",
		Short: "Spread the replicas and leaders of the shards evenly over the nodes",
		Long: "Move as few replicas as necessary, so that those of each shard are in different zones and all\n" +
			"nodes have about the same number. Then spread the leaders. It counts replicas, not load.\n" +
			"From then on the shard main has three replicas, or five if it had at least five.\n\n" + movesHelp,
	}
	dryRun := c.Flags().Bool("dry-run", false, "only show the moves")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			return a.move(ctx, view.LayoutChange{Done: "rebalanced", DryRun: *dryRun}, func(o client.MoveOptions) (client.LayoutChange, error) {
				return conn.Rebalance(ctx, o)
			})
		})
	}
	return a.remote(c)
}

func (a *app) clusterDrain() *cobra.Command {
	c := &cobra.Command{
		Use:   "drain NODE",
		Short: "Move all replicas off a node, before it is removed",
		Long: "Move all replicas of a node to other nodes, and give it no new ones. No shard has fewer\n" +
			"copies meanwhile. The node still serves clients, until `ferry cluster remove`. The command is\n" +
			"refused if a replica has nowhere to go.\n\n" + movesHelp,
	}
	dryRun := c.Flags().Bool("dry-run", false, "only show the moves")
	undo := c.Flags().Bool("undo", false, "let the node get replicas again; a rebalance moves some there")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		node := args[0]
		if *undo && *dryRun {
			return usagef("cluster drain: --undo and --dry-run exclude each other")
		}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if !*undo {
				return a.move(ctx, view.LayoutChange{Node: node, Done: "drained", DryRun: *dryRun}, func(o client.MoveOptions) (client.LayoutChange, error) {
					return conn.DrainNode(ctx, node, o)
				})
			}
			change, err := conn.UndoDrain(ctx, node)
			if err != nil {
				return err
			}
			return a.changed(view.LayoutChange{Node: node, Done: "takes replicas again"}.With(change))
		})
	}
	return a.remote(c)
}

// move runs a call that moves replicas, and prints its progress and result.
func (a *app) move(ctx context.Context, v view.LayoutChange, call func(client.MoveOptions) (client.LayoutChange, error)) error {
	w := &moveWatch{app: a}
	change, err := call(client.MoveOptions{DryRun: v.DryRun, Progress: func(p client.MoveProgress) { w.update(p, time.Now()) }})
	w.bar.finish()
	switch {
	case err != nil && ctx.Err() != nil && change.Revision > 0:
		return fmt.Errorf("interrupted, but the moves go on: `ferry shard list` shows them, and this command waits for them again: %w", ctx.Err())
	case err != nil:
		return err
	}
	if v = v.With(change); v.DryRun {
		v.Done = "planned"
	}
	if a.json() {
		return printJSON(a.Out, v)
	}
	a.sayNotes(v.Notes)
	return a.printMoves(v)
}

func (a *app) printMoves(v view.LayoutChange) error {
	var rows [][]string
	for _, m := range v.Moves {
		rows = append(rows, []string{m.Shard, "replica", cmp.Or(m.From, "(new)"), cmp.Or(m.To, "(removed)")})
	}
	for _, m := range v.Leaders {
		rows = append(rows, []string{m.Shard, "leader", m.From, m.To})
	}
	if len(rows) > 0 {
		if err := table(a.Out, []string{"SHARD", "MOVES ITS", "FROM", "TO"}, rows); err != nil {
			return err
		}
	}
	replicas := api.Count(len(v.Moves), "replica")
	text := fmt.Sprintf("cluster rebalanced: %s and %s moved", replicas, api.Count(len(v.Leaders), "leader"))
	switch {
	case v.DryRun:
		text = replicas + " would be moved; nothing was changed"
	case v.Shard != "":
		text = "shard " + v.Shard + " updated"
	case v.Node != "":
		text = fmt.Sprintf("node %s drained: it has no replicas", v.Node)
		defer a.say("`%v` removes it permanently.", remedy.Ferry("cluster remove", v.Node))
	}
	_, err := fmt.Fprintln(a.Out, text)
	return err
}

// stuckAfter is the time without progress after which a move says what it waits for.
const stuckAfter = 10 * time.Second

// moveWatch shows the progress of moves, and what they wait for if there is none.
type moveWatch struct {
	app   *app
	bar   bar
	total int
	done  int
	since time.Time         // of the last progress
	told  []client.MoveStep // since then
	lacks []client.MoveStep // that were told, without their changing figures
}

func (w *moveWatch) update(p client.MoveProgress, now time.Time) {
	if p.Total != w.total {
		w.bar.finish()
		w.total, w.bar = p.Total, w.app.progressSteps(p.Total, "moving replicas")
	}
	w.bar.set(uint64(p.Done))
	if w.since.IsZero() || p.Done != w.done {
		w.done, w.since, w.told = p.Done, now, nil
	}
	for _, step := range p.Left {
		if step.Lacks != "" {
			w.sayLack(step)
		} else if now.Sub(w.since) >= stuckAfter && !slices.Contains(w.told, step) && !waitsForJoin(step, p.Left) {
			w.told = append(w.told, step)
			w.bar.clear()
			w.app.say("Still moving: %v.", step)
		}
	}
}

// sayLack says once that a step waits for room.
func (w *moveWatch) sayLack(step client.MoveStep) {
	if key := (client.MoveStep{Shard: step.Shard, Node: step.Node}); !step.NoLeader && !slices.Contains(w.lacks, key) {
		w.lacks = append(w.lacks, key)
		w.bar.clear()
		w.app.say("No room: %v. It goes on by itself when a node has room: let consumers drain queues, give the node more, or add a node.", step)
	}
}

// waitsForJoin reports whether a replica stays only until its successor votes.
func waitsForJoin(step client.MoveStep, all []client.MoveStep) bool {
	return step.Leaving && slices.ContainsFunc(all, func(s client.MoveStep) bool { return s.Shard == step.Shard && !s.Leaving })
}
