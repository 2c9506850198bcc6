package console

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/remedy"
	views "github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	shardsPath = Path + "shards"
	namesShown = 8 // of a shard, in its row
)

// shardRow is a shard with the status of its Raft group.
type shardRow struct {
	client.ShardInfo
	Status client.GroupInfo
	Known  bool // Status is from its leader

	Queues  int
	Backlog uint64
	In      float32
}

func (c clusterState) shardRows() (rows []shardRow) {
	for _, s := range c.Layout.Shards {
		g := views.GroupOfShard(c.ClusterInfo, s)
		s.Leader = g.Leader
		rows = append(rows, shardRow{ShardInfo: s, Status: g, Known: c.Confirmed && g.Leader != "" && g.Fault == "" && g.Voters > 0})
	}
	return rows
}

// Health returns the state of the shard in a word or two, and its class in the style sheet.
func (r shardRow) Health() (h struct{ Text, Class string }) {
	switch h.Class = blocked.Class(); {
	case r.State != client.ShardOpen:
		h.Text = string(r.State)
	case r.Leader == "":
		h.Text, h.Class = "no leader", urgent.Class()
	case len(r.Status.Alarms) > 0:
		h.Text, h.Class = "refuses publishes", urgent.Class()
	case r.Behind:
		h.Text = "behind"
	case r.Status.Fault != "":
		h.Text = "does not answer"
	default:
		h.Text, h.Class = "works", "good"
	}
	return h
}

// Replica returns what happens to the replica on a node of the shard, or "".
func (r shardRow) Replica(node string) string {
	if r.Leader != "" && !slices.Contains(r.Voters, node) {
		return "joining"
	}
	return ""
}

// Owns returns the first names of the shard.
func (r shardRow) Owns() string {
	names := slices.Concat(r.Names, r.MemoryNames)
	if r.Name == api.MainShard {
		names = append([]string{"all that are not assigned"}, names...)
	}
	text := strings.Join(names[:min(len(names), namesShown)], ", ")
	if len(names) > namesShown {
		text += fmt.Sprintf(" and %d more", len(names)-namesShown)
	}
	if r.Family != "" {
		text += " (shared with the other shards of " + r.Family + ")"
	}
	return text
}

type shardsData struct {
	Findings []finding
	Rows     []shardRow // none in a cluster without shards
	Moves    []client.MoveStep
}

func (c *caller) shards(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	state, err := clusterOf(r.Context(), conn)
	if err != nil {
		return view{}, err
	}
	s, err := c.sampler.await(r.Context())
	if err != nil {
		return view{}, err
	}
	return view{Page: "shards", Title: "Shards", Live: true, Offers: c.offers(nil, "transfer-leader"), Data: shardsOf(state, s)}, nil
}

func shardsOf(c clusterState, s *sample) shardsData {
	d := shardsData{Findings: shardFindings(c), Rows: c.shardRows(), Moves: c.Layout.Steps()}
	byName := map[string]*shardRow{}
	for i := range d.Rows {
		byName[d.Rows[i].Name] = &d.Rows[i]
	}
	for i := range s.queues {
		if q, row := &s.queues[i], byName[s.queues[i].Shard]; row != nil && q.DeadLetter != "" {
			row.Queues, row.Backlog, row.In = row.Queues+1, row.Backlog+backlog(q), row.In+s.rates[q.Name].in
		}
	}
	return d
}

// shardFindings returns the problems of the shards. A node that fails is one finding of
// placedFindings, however many replicas it has.
func shardFindings(c clusterState) (all []finding) {
	for _, s := range c.shardRows() {
		add := func(l level, kind, title, detail, advice string) {
			all = append(all, finding{Level: l, Key: "shard " + kind + " " + s.Name, Title: "Shard " + s.Name + " " + title, Detail: detail,
				Remedy: advice, Command: remedy.Ferry("shard show", s.Name), Link: shardsPath})
		}
		switch back := views.ComebackOf(c.Layout, s.ShardInfo, s.Status); {
		case back.Advice != "":
			title := "has no leader"
			if s.State == client.ShardRecovering {
				title = "has lost its majority, and is recovering"
			}
			add(urgent, "state", title, "Unless node "+c.Node+" is cut off, its queues take and deliver no messages, and it applies no revocation of rights.", back.Advice)
			if f := &all[len(all)-1]; back.Recover != nil && c.Confirmed && c.Groups[0].Leader != "" { // else this node may be the one that is cut off
				f.Remedy, f.Command = f.Remedy+" Use this command only if they will not come back.", back.Recover
			}
		case s.State != client.ShardOpen:
			add(blocked, "state", "is "+string(s.State), "Its queues take and deliver no messages. Other shards are not affected.",
				"It opens when a majority of its nodes votes: "+strings.Join(s.Nodes, ", ")+".")
		case s.Behind:
			add(urgent, "behind", "is behind with a revocation of rights", "Its clients may still have rights that were taken away.",
				"Repair the network between its leader "+s.Leader+" and the other nodes.")
		case s.Status.Fault != "":
			add(blocked, "state", "has a leader that does not answer", shown(s.Status.Fault), "Wait for an election. If this lasts, read the log of node "+s.Leader+".")
		}
		for _, f := range alarmFindings(&s.Status) {
			f.Key, f.Title, f.Link = f.Key+" "+s.Name, "Shard "+s.Name+": "+strings.ToLower(f.Title[:1])+f.Title[1:], shardsPath
			all = append(all, f)
		}
	}
	return all
}

// placedFindings returns the problems of the nodes in a cluster with shards.
func placedFindings(c clusterState) (all []finding) {
	rows := c.shardRows()
	for _, n := range c.Placed() {
		f := finding{Level: blocked, Key: "node " + n.ServerID, Link: clusterPath, Command: remedy.Ferry("cluster status")}
		var fragile []string
		for _, s := range rows {
			if s.Known && s.Status.FailureTolerance == 0 && slices.Contains(n.Unhealthy, s.Name) && slices.Contains(s.Voters, n.Name) {
				fragile = append(fragile, s.Name)
			}
		}
		if len(fragile) > 0 {
			f.Level, f.Detail = urgent, "If one more node fails, these shards may stop: "+strings.Join(fragile, ", ")+"."
		}
		switch {
		case !n.Connected:
			f.Title, f.Remedy = "Node "+n.Name+" does not answer node "+c.Node, "Start it, or repair the network. It keeps its replicas until you drain it."
		case len(n.Unhealthy) > 0 && c.Confirmed:
			f.Title = "Node " + n.Name + " is connected, but not in step with the leader of " + strings.Join(n.Unhealthy, ", ")
			f.Remedy = "Wait: this is usual after a start, and while a replica moves there. If it lasts, read the node's log."
		case n.Draining && len(n.Replicas) > 0:
			f.Level, f.Title, f.Link = notice, "Node "+n.Name+" is being drained, and still has "+plural(len(n.Replicas), "replica"), shardsPath
			f.Remedy, f.Command = "This command waits until they have moved.", remedy.Ferry("cluster drain", n.Name)
		case n.Draining:
			f.Level, f.Title = notice, "Node "+n.Name+" is drained, and gets no replicas"
			f.Remedy, f.Command = "Use this command if the node is to leave. Otherwise undo the drain.", remedy.Ferry("cluster remove", n.Name)
		default:
			continue
		}
		all = append(all, f)
	}
	return all
}

// missingFindings says which shards a sample lacks.
func missingFindings(shards []string) (all []finding) {
	for _, name := range shards {
		all = append(all, finding{Level: blocked, Key: "shard missing " + name, Link: shardsPath, Command: remedy.Ferry("shard show", name),
			Title: "Shard " + shown(name) + " does not answer, so its queues are missing on these pages"})
	}
	return all
}
