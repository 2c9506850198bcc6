package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) clusterRecover() *cobra.Command {
	c := &cobra.Command{
		Use:   "recover",
		Short: "Make a new cluster from the data of one node, after the majority was lost",
		Long: "Make a new cluster of one node from the data directory of a stopped node. Use it only if\n" +
			"the majority of the nodes has lost its data, because confirmed messages that this node\n" +
			"does not have are then lost. Otherwise start the other nodes again.\n\n" +
			"If further nodes are left, stop them, and name their directories, or copies, with --also. Damaged\n" +
			"messages then come from there. The command refuses if one of these directories is newer, or if a\n" +
			"running node may have more, or cannot be asked with the credentials of FERRY_CREDENTIALS.\n\n" +
			"It is also the way to give up messages whose bodies are damaged on every node, or on the\n" +
			"only one. It lists them first.\n\n" +
			"The command shows what the node has, and asks before it changes anything. If it is\n" +
			"interrupted, run it again, or start the node. The old data is kept in group-0.old-N.\n" +
			"Other nodes join the new cluster with empty data directories.\n\n" +
			"A cluster with shards or memory queues stays the same cluster. Name its lost nodes with\n" +
			"--lost. Only the shard main starts again from all its copies, when this node and all\n" +
			"others run. For the other shards, see ferry shard recover.\n\n" +
			"Exit codes: 3 no data, 10 a running node uses the directory, 11 the data is damaged.",
	}
	f := c.Flags()
	data := f.String("data", a.image().NodeData(), "the node's data directory (FERRY_DATA)")
	lost := f.StringSlice("lost", nil, "the nodes whose data is given up, such as n2,n3; needed with shards")
	also := f.StringArray("also", nil, "without shards: the data `directory` of another stopped node; may be repeated")
	force := f.Bool("force", false, "do not ask")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if *data == "" {
			return usagef("--data is empty")
		}
		s, err := server.OpenSurvivor(cmd.Context(), *data, *also...)
		if err != nil {
			return fmt.Errorf("recover: %w", err)
		}
		defer s.Close() // after an error, which counts more
		plan, err := s.Plan(*lost)
		if err != nil {
			return usagef("--lost: %v", err)
		}
		confirm := func() error {
			if plan.MainRuns && f.Changed("lost") {
				fmt.Fprint(a.Err, "The nodes that are not lost are a majority of main. If they can start, that loses nothing,\n"+
					"and no recovery is needed.\n\n")
			}
			if *force {
				return nil
			}
			if err := a.confirm(cmd.Context()); err != nil {
				return fmt.Errorf("recover: nothing was changed: %w", err)
			}
			return nil
		}
		if s.HasLayout() {
			return a.recoverMain(s, plan, *lost, f.Changed("lost"), confirm)
		}
		for _, node := range *lost {
			delete(s.Others, node)
		}
		a.describeSurvivor(s)
		if err := a.compareWithRunning(cmd.Context(), s); err != nil {
			return fmt.Errorf("recover: nothing was changed: %w", err)
		}
		fmt.Fprint(a.Err, "This makes a new cluster. Nodes of the old one cannot join it with their data, and must\n"+
			"not run any more.\n\n")
		if err := confirm(); err != nil {
			return err
		}
		id, err := s.StartNewCluster(cmd.Context())
		if err != nil {
			return fmt.Errorf("recover: %w", err)
		}
		_, err = fmt.Fprintf(a.Out, "cluster %s is ready: start node %s, then the others with empty data directories\n", id, s.Node)
		return err
	}
	return c
}

// survivorTimeout limits each step of the question to another node, which is usually down.
const survivorTimeout = 2 * time.Second

// compareWithRunning returns an error if another node runs, and may have messages that the new cluster
// would lack. It names the nodes that it could not ask.
func (a *app) compareWithRunning(ctx context.Context, s *server.Survivor) error {
	nodes := slices.Sorted(maps.Keys(s.Others))
	more, errs := make([]bool, len(nodes)), make([]error, len(nodes))
	var asked sync.WaitGroup
	for i, node := range nodes {
		asked.Go(func() { more[i], errs[i] = a.mayHaveMore(ctx, s, node) })
	}
	asked.Wait()
	for i, node := range nodes {
		if errs[i] != nil {
			fmt.Fprintf(a.Err, "Node %s could not be asked (%s).\nIf its data is left, name its directory with --also.\n\n", node, plainText(oneLine(errs[i])))
		}
		if more[i] {
			return fmt.Errorf("node %s runs, and may have messages that are missing or damaged here: "+
				"stop it and name its directory with --also, or give its data up with --lost %[1]s", node)
		}
	}
	return nil
}

// mayHaveMore is also true, with an error, for a node whose port is open and that does not answer: it may be
// frozen, or need other credentials.
func (a *app) mayHaveMore(ctx context.Context, s *server.Survivor, node string) (bool, error) {
	probe, err := (&net.Dialer{Timeout: survivorTimeout}).DialContext(ctx, "tcp", s.Others[node])
	if err != nil {
		return false, err
	}
	probe.Close()
	scheme, credentials := "ferry://", a.env(credentialsVariable, "")
	file, _ := client.ReadCredentials(credentials) // Dial returns the error
	if strings.HasPrefix(a.env(urlVariable, file.URL), "ferrys://") {
		scheme = "ferrys://"
	}
	conn, err := client.Dial(ctx, scheme+s.Others[node], client.WithCredentials(credentials),
		client.WithFollowLeader(false), client.WithRequestTimeout(survivorTimeout))
	if err != nil {
		return true, err
	}
	defer conn.Close() // it has only read
	info, err := conn.Cluster(ctx, client.Stale())
	if err != nil || info.ClusterID != s.Cluster || len(info.Groups) == 0 {
		return err != nil, err
	}
	g := info.Groups[0]
	var last uint64
	for _, m := range g.Members {
		if m.Node == info.Node {
			last = max(last, m.LastIndex)
		}
	}
	leads := g.Leader == info.Node // it can confirm more at any time
	return last > 0 && (leads || len(s.Lost) > 0 || g.Term > s.LastTerm || (g.Term == s.LastTerm && last > s.LastIndex)), nil
}

func (a *app) describeSurvivor(s *server.Survivor) {
	fmt.Fprintf(a.Err, "Node %s of cluster %s has %s in %s. Its log ends with entry %d\n"+
		"in term %d, from %s.\n\n",
		s.Node, s.Cluster, api.Count(s.Messages, "message"), api.Count(s.Queues, "queue"), s.LastIndex, s.LastTerm,
		s.LastTime.UTC().Format(time.RFC3339))
	if s.Kept > 0 {
		fmt.Fprintf(a.Err, "Its histories have %s.\n\n", api.Count(s.Kept, "message"))
	}
	fmt.Fprint(a.Err, describeUsers(s.Rules))
	for _, err := range s.Unreadable {
		fmt.Fprintf(a.Err, "One directory gives only message bodies, and its later entries are lost (%s).\n\n", plainText(oneLine(err)))
	}
	if s.Borrowed > 0 {
		fmt.Fprintf(a.Err, "The other directories replace %s.\n\n", api.Count(s.Borrowed, "damaged message"))
	}
	describeLost(a.Err, s)
	if s.SessionLosses != "" {
		fmt.Fprintln(a.Err, s.SessionLosses)
	}
	if s.Rebuild != "" {
		fmt.Fprintf(a.Err, "This data may be wrong. The next start would have replaced it: %s\n\n", plainText(s.Rebuild))
	}
	fmt.Fprint(a.Err, "Lost nodes may have confirmed later entries. Messages that were published in them are\n"+
		"lost, and messages that were acked in them are delivered again. It is not known how many,\n"+
		"because this node does not have these entries. The last entries of its own log may never\n"+
		"have been confirmed, but are used as well.\n\n")
}

// recoverMain recovers the shard main of a cluster with a layout. named reports whether --lost was given.
func (a *app) recoverMain(s *server.Survivor, plan server.RecoveryPlan, lost []string, named bool, confirm func() error) error {
	if !named && len(plan.Left) > 0 {
		return usagef("this cluster has shards or memory queues, so name the lost nodes with --lost, or none with --lost=. Its other nodes are %s",
			strings.Join(plan.Left, ","))
	}
	fmt.Fprint(a.Err, "This recovers the shard main. The other shards keep their data. If a node that is not lost\n"+
		"has a newer copy of main, that one is used. Damaged messages come from the other copies.\n\n")
	if s.LastIndex > 0 {
		a.describeSurvivor(s)
	} else {
		fmt.Fprintf(a.Err, "Node %s has no replica of main, so main starts EMPTY, and all its queues are lost.\n\n%s", s.Node, describeUsers(s.Rules))
	}
	if len(lost) > 0 {
		fmt.Fprintf(a.Err, "Lost: %s. They must not run any more, and return only with empty data directories. If one\n"+
			"runs with its data when this node starts, or main has a leader, the recovery is cancelled.\n\n", strings.Join(lost, ", "))
	}
	if err := confirm(); err != nil {
		return err
	}
	if err := s.RecoverMain(lost); err != nil {
		return fmt.Errorf("recover: %w", err)
	}
	fmt.Fprintf(a.Out, "main opens when these nodes run: %s\n", strings.Join(append([]string{s.Node}, plan.Left...), ", "))
	for _, shard := range plan.Leaderless {
		next := remedy.Ferry("shard recover", shard).Flag("--lost", strings.Join(lost, ","))
		fmt.Fprintf(a.Out, "shard %s has lost its majority too, so then run: %v\n  %s\n", shard, next, next.Loss())
	}
	return nil
}

// describeLost lists the messages that the new cluster will not have. It writes a range for IDs that
// follow each other in one entry.
func describeLost(w io.Writer, s *server.Survivor) {
	if len(s.Lost) == 0 && !s.Guessed {
		return
	}
	fmt.Fprint(w, "The bodies of these messages are damaged or missing. They are given up, unless the recovery\n"+
		"can use an intact copy of another node:\n")
	for _, q := range s.Lost {
		fmt.Fprintf(w, "  %s in %s:\n", api.Count(len(q.IDs), "message"), plainText(q.Queue))
		for ids := q.IDs; len(ids) > 0; {
			n := 1
			for n < len(ids) && ids[n].Index == ids[0].Index && ids[n].Position == ids[n-1].Position+1 {
				n++
			}
			text := client.MessageID(ids[0]).String()
			if n > 1 {
				text += " to " + client.MessageID(ids[n-1]).String()
			}
			fmt.Fprintf(w, "    %s\n", text)
			ids = ids[n:]
		}
	}
	if s.Guessed {
		fmt.Fprint(w, "An operator has moved or changed a message whose file is lost. The log cannot be applied exactly\n"+
			"from there on: later acks, and publishes that were committed with them, may be missing.\n")
	}
	fmt.Fprintln(w)
}

// describeUsers returns which users a recovered cluster lets in.
func describeUsers(rules *access.Rules) string {
	if !rules.HasUsers() {
		return "This node knows no users, so the new cluster is open to all.\n\n"
	}
	anonymous := "Clients need credentials."
	if rules.User(access.AnonymousUser) != nil {
		anonymous = "Clients without credentials get in as the user anonymous."
	}
	return fmt.Sprintf("It has %s, at revision %d. %s\n"+
		"Users, rights and tokens that were removed later come back: check `ferry user list`.\n\n",
		api.Count(len(rules.Document().Users), "user"), rules.Revision(), anonymous)
}

var errNotConfirmed = errors.New("the answer is not yes")

// confirm asks the user, and returns an error if the answer is not yes.
func (a *app) confirm(ctx context.Context) error {
	fmt.Fprint(a.Err, "Type yes to continue: ")
	answer := make(chan string, 1)
	go func() { // may wait until the process ends
		line, _ := bufio.NewReader(a.In).ReadString('\n') // at the end of the input it is ""
		answer <- strings.TrimSpace(line)
	}()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case text := <-answer:
		if text != "yes" {
			return errNotConfirmed
		}
		return nil
	}
}
