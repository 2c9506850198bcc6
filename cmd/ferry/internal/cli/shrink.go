package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// shrinkAttempts limits how often a shrink begins again because a leader or a connection was lost.
	shrinkAttempts = 5
	// shrinkPoll is the pause between two looks at a cluster that cannot be shrunk yet.
	shrinkPoll = 500 * time.Millisecond
)

// errUnsafeShrink is the refusal of a shrink after which the cluster would not work.
var errUnsafeShrink = errors.New("cannot shrink the cluster")

func (a *app) clusterShrink() *cobra.Command {
	c := &cobra.Command{
		Use:   "shrink NODE...",
		Short: "Scale down: drain nodes and remove them permanently",
		Long: "Take nodes out of the cluster permanently. Shards that would not fit on the remaining nodes\n" +
			"get 3 replicas, but never fewer. The nodes are drained, and then\n" +
			"removed one at a time. Each ends with exit code 13. Clients work meanwhile.\n\n" +
			"The command changes nothing if too few of the remaining nodes run. It skips names that are\n" +
			"not in the cluster, so you can run it again after an interruption. Unlike\n" +
			"`ferry cluster remove`, it also removes a node that has just joined again under such a name.",
		Example: "  ferry cluster shrink n4 n5",
	}
	dryRun := c.Flags().Bool("dry-run", false, "only check, and show what would be done")
	c.RunE = func(cmd *cobra.Command, names []string) error {
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			p, err := a.awaitShrinkPlan(ctx, conn, names)
			if err == nil && len(p.fragile) > 0 {
				a.say("Warning: afterwards, the failure of one node can stop %s. To tolerate a failure, keep three replicas on running nodes.", strings.Join(p.fragile, ", "))
			}
			if err == nil && !*dryRun {
				err = a.shrink(ctx, conn, names, p)
			}
			if err != nil {
				return err
			}
			return a.printShrink(p, *dryRun)
		})
	}
	return a.remote(c)
}

// shrinkPlan has the steps that are left of a shrink.
type shrinkPlan struct {
	replicas map[string]int  // the lower numbers, by shard or family
	servers  []leavingServer // in the order of their removal
	drains   bool            // the cluster has a layout; without one, every node has all data
	fragile  []string        // the cluster, or the changed shards, if they will tolerate no failure
}

type leavingServer struct {
	Node     string `json:"node"`
	ServerID string `json:"server_id"`
	running  bool
}

// awaitShrinkPlan returns the plan. A refusal is final only after the timeout, because its cause may
// be an election or a node that is starting.
func (a *app) awaitShrinkPlan(ctx context.Context, conn *client.Conn, names []string) (shrinkPlan, error) {
	for end := time.Now().Add(a.flags.timeout); ; {
		info, err := conn.Cluster(ctx)
		if err != nil {
			return shrinkPlan{}, err
		}
		l, err := conn.Shards(ctx)
		if err != nil {
			return shrinkPlan{}, err
		}
		p, err := planShrink(info, l, names)
		if !errors.Is(err, errUnsafeShrink) || time.Now().After(end) {
			return p, err
		}
		select {
		case <-time.After(shrinkPoll):
		case <-ctx.Done():
			return p, ctx.Err()
		}
	}
}

func planShrink(info client.ClusterInfo, l client.ShardLayout, names []string) (shrinkPlan, error) {
	p := shrinkPlan{replicas: map[string]int{}, servers: []leavingServer{}, drains: l.Revision > 0}
	var err error
	switch {
	case p.drains:
		err = p.addLayout(l, names)
	case len(info.Groups) == 0 || info.Groups[0].Leader == "" || info.Groups[0].Fault != "":
		err = fmt.Errorf("%w: it has no leader", errUnsafeShrink)
	default:
		err = p.addMembers(info.Groups[0].Members, names)
	}
	// Servers that are down go first: each of these removals makes the majority safer.
	slices.SortStableFunc(p.servers, func(a, b leavingServer) int {
		switch {
		case a.running == b.running:
			return 0
		case a.running:
			return 1
		}
		return -1
	})
	return p, err
}

var errNoNodeLeft = usagef("cluster shrink: no node would be left")

// addMembers plans the shrink of a cluster without a layout.
func (p *shrinkPlan) addMembers(members []client.MemberInfo, names []string) error {
	var voters, standbys int
	var down []string
	for _, m := range members {
		running := m.Healthy && m.Build != ""
		switch {
		case slices.Contains(names, m.Node):
			p.servers = append(p.servers, leavingServer{m.Node, m.ServerID, running})
		case m.Voter:
			voters++
			if !running {
				down = append(down, m.Node)
			}
		case running: // it gets the vote of a leaving node
			standbys++
		}
	}
	if len(p.servers) > 0 && !toleratesFailure(voters+standbys, len(down)) {
		p.fragile = []string{"the cluster"}
	}
	switch {
	case len(p.servers) == 0 || voters-len(down) > voters/2:
		return nil
	case len(p.servers) == len(members):
		return errNoNodeLeft
	case voters == 0:
		return fmt.Errorf("%w: none of the remaining nodes votes yet", errUnsafeShrink)
	}
	return fmt.Errorf("%w: it would have %s, and no running majority: first start %s, and wait until `%v` shows healthy voters",
		errUnsafeShrink, api.Count(voters, "voter"), strings.Join(down, ", "), remedy.Ferry("cluster status"))
}

// addLayout plans the shrink of a cluster with a layout.
func (p *shrinkPlan) addLayout(l client.ShardLayout, names []string) error {
	var rest []client.LayoutNode
	for _, n := range l.Nodes {
		switch {
		case slices.Contains(names, n.Name):
			p.servers = append(p.servers, leavingServer{n.Name, n.ServerID, n.Connected})
		case !n.Removed:
			rest = append(rest, n)
		}
	}
	if len(rest) == 0 {
		return errNoNodeLeft
	}
	for _, s := range l.Shards {
		if slices.ContainsFunc(slices.Concat(s.Nodes, s.Leaving), func(node string) bool { return slices.Contains(names, node) }) {
			if err := p.addShard(s, rest); err != nil {
				return err
			}
		}
	}
	return nil
}

// addShard plans the replicas of a shard that has some on leaving nodes.
func (p *shrinkPlan) addShard(s client.ShardInfo, rest []client.LayoutNode) error {
	if s.Leader == "" || s.State != client.ShardOpen {
		return fmt.Errorf("%w: shard %s has no leader: start its nodes, or see `%v`", errUnsafeShrink, s.Name, remedy.Ferry("shard show", s.Name))
	}
	want := s.Replicas
	if want == 0 { // main is on every node until the first drain
		want = max(3, fittingReplicas(len(s.Nodes)))
	}
	lowered := want > len(rest)
	if lowered {
		want = fittingReplicas(len(rest))
		if want == 1 { // nothing would raise the number again when nodes return
			return fmt.Errorf("%w: shard %s would keep only one copy of its messages, also after nodes are added again: to accept that, first run `%v`",
				errUnsafeShrink, s.Name, remedy.Ferry("shard update", cmp.Or(s.Family, s.Name)).Flag("--replicas", "1"))
		}
		p.replicas[cmp.Or(s.Family, s.Name)] = want
	}
	var running, kept int // kept replicas are on nodes that are down; a lowered shard gives those up first
	var advice []string
	for _, n := range rest {
		switch {
		case n.Draining:
			advice = append(advice, fmt.Sprintf("run `%v`", remedy.Ferry("cluster drain", n.Name).Flag("--undo")))
		case n.Connected:
			running++
		default:
			advice = append(advice, "start "+n.Name)
			if !lowered && slices.Contains(s.Nodes, n.Name) {
				kept++
			}
		}
	}
	if running+kept < want || kept > want/2 {
		return fmt.Errorf("%w: shard %s needs %s, and only %d of the remaining nodes can have one now: first %s",
			errUnsafeShrink, s.Name, api.Count(want, "replica"), running, strings.Join(advice, ", or "))
	}
	if !toleratesFailure(want, kept) {
		p.fragile = append(p.fragile, "shard "+s.Name)
	}
	return nil
}

// toleratesFailure reports whether a majority of the voters runs after one more has failed.
func toleratesFailure(voters, down int) bool { return voters-down-1 > voters/2 }

// fittingReplicas returns the highest number of replicas that a shard can have on so many nodes.
func fittingReplicas(nodes int) int {
	switch {
	case nodes >= 5:
		return 5
	case nodes >= 3:
		return 3
	}
	return 1
}

// shrink follows a plan, and a new one after each error that may pass.
func (a *app) shrink(ctx context.Context, conn *client.Conn, names []string, p shrinkPlan) error {
	for attempt := 1; ; attempt++ {
		err := a.followShrinkPlan(ctx, conn, p)
		if ctx.Err() != nil && err != nil {
			return fmt.Errorf("interrupted: moves that have begun go on, and this command does the rest if you run it again: %w", ctx.Err())
		}
		if !mayPass(err) || attempt == shrinkAttempts {
			return err
		}
		a.say("Trying again: %s", plainText(oneLine(err)))
		time.Sleep(shrinkPoll)
		if p, err = a.awaitShrinkPlan(ctx, conn, names); err != nil {
			return err
		}
	}
}

// leaderStepError is the error of a step that needs the leaders of shards. Its conflict may be an election that
// began after the plan was made. The conflict of a drain is final: the operator may have undone the drain.
type leaderStepError struct{ error }

func (e leaderStepError) Unwrap() error { return e.error }

// mayPass reports whether a new plan may get past the error of a step.
func mayPass(err error) bool {
	_, needsLeaders := errors.AsType[leaderStepError](err)
	code := exitCode(err)
	return code == ExitUnavailable || code == ExitUnknown || (needsLeaders && errors.Is(err, client.ErrConflict))
}

func (a *app) followShrinkPlan(ctx context.Context, conn *client.Conn, p shrinkPlan) error {
	// All moves are begun before any is awaited. So no replica stays planned for another leaving
	// node, which may be down and never take it.
	for _, shard := range slices.Sorted(maps.Keys(p.replicas)) {
		err := a.beginMoves(ctx, func(ctx context.Context, o client.MoveOptions) (client.LayoutChange, error) {
			return conn.SetShardReplicas(ctx, shard, p.replicas[shard], o)
		})
		if err != nil {
			return leaderStepError{err}
		}
	}
	if p.drains {
		for _, s := range p.servers {
			err := a.beginMoves(ctx, func(ctx context.Context, o client.MoveOptions) (client.LayoutChange, error) {
				return conn.DrainNode(ctx, s.Node, o)
			})
			if err != nil {
				return err
			}
		}
	}
	for _, s := range p.servers {
		if p.drains {
			w := &moveWatch{app: a}
			_, err := conn.DrainNode(ctx, s.Node, client.MoveOptions{Progress: func(p client.MoveProgress) { w.update(p, time.Now()) }})
			w.bar.finish()
			if err != nil && !errors.Is(err, client.ErrNotFound) { // an earlier removal has ended meanwhile
				return err
			}
		}
		// A name would be refused if an earlier server of the node was removed within a day.
		if _, err := conn.RemoveServer(ctx, s.ServerID); err != nil {
			return leaderStepError{err}
		}
	}
	return nil
}

// beginMoves runs a call that moves replicas until the cluster has accepted it. The moves go on. A shard or
// node that is gone needs none.
func (a *app) beginMoves(ctx context.Context, call func(context.Context, client.MoveOptions) (client.LayoutChange, error)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	begun := false
	change, err := call(ctx, client.MoveOptions{Progress: func(client.MoveProgress) {
		begun = true
		cancel()
	}})
	if begun || errors.Is(err, client.ErrNotFound) {
		a.sayNotes(change.Notes)
		return nil
	}
	return err
}

func (a *app) printShrink(p shrinkPlan, dryRun bool) error {
	done, gets, removed := "shrunk", "now has", "removed"
	if dryRun {
		done, gets, removed = "planned", "would have", "would be removed"
	}
	if a.json() {
		return printJSON(a.Out, map[string]any{"done": done, "replicas": p.replicas, "removed": p.servers})
	}
	var lines []string
	for _, shard := range slices.Sorted(maps.Keys(p.replicas)) {
		lines = append(lines, fmt.Sprintf("shard %s %s %s", shard, gets, api.Count(p.replicas[shard], "replica")))
	}
	for _, s := range p.servers {
		lines = append(lines, fmt.Sprintf("node %s %s: server %s", s.Node, removed, s.ServerID))
	}
	_, err := fmt.Fprintln(a.Out, cmp.Or(strings.Join(lines, "\n"), "the cluster has none of these nodes"))
	return err
}
