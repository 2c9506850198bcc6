package finding

import (
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/internal/view"
)

// OfShards returns the problems of the shards. A node that fails is one finding of
// placedFindings, however many replicas it has.
func OfShards(c status.Cluster) (all []Finding) {
	for _, s := range c.Shards() {
		add := func(harm Harm, key, title, detail, advice string) {
			all = append(all, Finding{Harm: harm, Key: "shard " + key + " " + s.Name, kind: kind{title, "shards: each " + title}, subject: s.Name,
				Title: "Shard " + s.Name + " " + title, Detail: detail,
				Remedy: advice, Command: remedy.Ferry("shard show", s.Name), Link: shardsPage})
		}
		switch back := view.ComebackOf(c.Layout, s.ShardInfo, s.Status); {
		case back.Advice != "":
			title := "has no leader"
			if s.State == client.ShardRecovering {
				title = "has lost its majority, and is recovering"
			}
			add(Critical, "state", title, "Unless node "+c.Node+" is cut off, its queues take and deliver no messages, and it applies no revocation of rights.", back.Advice)
			if f := &all[len(all)-1]; back.Recover != nil && c.Confirmed && c.Groups[0].Leader != "" { // else this node may be the one that is cut off
				f.Remedy, f.Command = f.Remedy+" Use this command only if they will not come back.", back.Recover
			}
		case s.State != client.ShardOpen:
			add(Degraded, "state", "is "+string(s.State), "Its queues take and deliver no messages. Other shards are not affected.",
				"It opens when a majority of its nodes votes: "+strings.Join(s.Nodes, ", ")+".")
		case s.Behind:
			add(Critical, "behind", "is behind with a revocation of rights", "Its clients may still have rights that were taken away.",
				"Repair the network between its leader "+s.Leader+" and the other nodes.")
		case s.Status.Fault != "":
			add(Degraded, "state", "has a leader that does not answer", visible.Lines(s.Status.Fault), "Wait for an election. If this lasts, read the log of node "+s.Leader+".")
		}
		for _, f := range alarmFindings(&s.Status) {
			alarm := strings.ToLower(f.Title[:1]) + f.Title[1:]
			f.kind, f.subject = kind{f.Key, "shards: " + alarm}, s.Name
			f.Key, f.Title, f.Link = f.Key+" "+s.Name, "Shard "+s.Name+": "+alarm, shardsPage
			all = append(all, f)
		}
	}
	return all
}

// placedFindings returns the problems of the nodes in a cluster with shards.
func placedFindings(c status.Cluster) (all []Finding) {
	rows := c.Shards()
	for _, n := range c.Placed() {
		f := Finding{Harm: Degraded, Key: "node " + n.ServerID, Link: clusterPage, Command: remedy.Ferry("cluster status")}
		var fragile []string
		for _, s := range rows {
			if s.Known && s.Status.FailureTolerance == 0 && slices.Contains(n.Unhealthy, s.Name) && slices.Contains(s.Voters, n.Name) {
				fragile = append(fragile, s.Name)
			}
		}
		if len(fragile) > 0 {
			f.Harm, f.Detail = Critical, "If one more node fails, these shards may stop: "+strings.Join(fragile, ", ")+"."
		}
		switch {
		case !n.Connected:
			f.Title, f.Remedy = "Node "+n.Name+" does not answer node "+c.Node, "Start it, or repair the network. It keeps its replicas until you drain it."
		case len(n.Unhealthy) > 0 && c.Confirmed:
			f.Title = "Node " + n.Name + " is connected, but not in step with the leader of " + strings.Join(n.Unhealthy, ", ")
			f.Remedy = "Wait: this is usual after a start, and while a replica moves there. If it lasts, read the node's log."
		case n.Draining && len(n.Replicas) > 0:
			f.Harm, f.Title, f.Link = Notice, "Node "+n.Name+" is being drained, and still has "+words.Plural(len(n.Replicas), "replica"), shardsPage
			f.Remedy, f.Command = "This command waits until they have moved.", remedy.Ferry("cluster drain", n.Name)
		case n.Draining:
			f.Harm, f.Title = Notice, "Node "+n.Name+" is drained, and gets no replicas"
			f.Remedy, f.Command = "Use this command if the node is to leave. Otherwise undo the drain.", remedy.Ferry("cluster remove", n.Name)
		default:
			continue
		}
		all = append(all, f)
	}
	return all
}

// missingFindings says which shards a sample lacks.
func missingFindings(shards []string) (all []Finding) {
	for _, name := range shards {
		all = append(all, Finding{Harm: Degraded, Key: "shard missing " + name, Link: shardsPage, Command: remedy.Ferry("shard show", name),
			kind: kind{"missing", "shards do not answer, so their queues are missing on these pages"}, subject: name,
			Title: "Shard " + visible.Lines(name) + " does not answer, so its queues are missing on these pages"})
	}
	return all
}
