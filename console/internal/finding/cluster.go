package finding

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

var harmOf = map[health.Severity]Harm{health.Critical: Critical, health.Degraded: Degraded, health.Notice: Notice}

// OfCluster returns the problems of the nodes and shards.
func OfCluster(c status.Cluster) (all []Finding) {
	for _, w := range c.Warnings {
		all = append(all, Finding{Harm: harmOf[health.SeverityOf(w)], Key: "warning " + w.Node + " " + w.Kind, kind: kind{w.Kind, "nodes have the same warning: " + strings.ReplaceAll(w.Kind, "_", " ")}, subject: words.Name(w.Node), Link: clusterPage,
			Title: "Node " + w.Node + ": " + w.Problem, Remedy: "To solve it, " + w.Remedy + "."})
		if w.Kind == health.WarningHistory {
			all[len(all)-1].Link = historiesPage
		}
	}
	problems := health.Cluster(c).Problems()
	slices.SortStableFunc(problems, func(a, b health.Problem) int { return cmp.Compare(a.Node, b.Node) }) // shards first
	for _, p := range problems {
		if p.Queue != "" && p.Queue != api.HiddenName {
			continue // see heldQueues
		}
		title := visible.Lines(p.Title)
		f := Finding{Harm: harmOf[p.Severity], Key: p.Kind + " " + p.Shard + p.ServerID, Title: strings.ToUpper(title[:1]) + title[1:],
			Detail: visible.Lines(p.Detail), Remedy: p.Remedy, Remedies: p.Remedies, Command: cmp.Or(p.Command, remedy.Ferry("cluster status")), Link: clusterPage}
		if what := visible.Lines(p.OfShard); what != "" && c.Sharded() {
			if !strings.HasPrefix(what, ":") {
				what = ": each" + what
			}
			f.kind, f.subject, f.Link = kind{what, "shards" + what}, words.Name(p.Shard), shardsPage
			f.Command = cmp.Or(p.Command, remedy.Ferry("shard show", p.Shard))
		}
		all = append(all, f)
	}
	return append(all, heldQueues(c)...)
}

var held = kind{api.ExplainHeld, "queues are held, so their publishers wait"}

var slowedBadges = map[string]string{api.ExplainPaced: string(health.Paced), api.ExplainReadyLimit: "trim waits"}

// heldQueues returns the held and slowed queues that the user may see, with the names that pages give them.
func heldQueues(c status.Cluster) (all []Finding) {
	for _, g := range c.Groups {
		for _, h := range g.Held {
			if h.Name != api.HiddenName && !h.Topic {
				f := about(status.Queue{QueueInfo: &client.QueueInfo{Name: h.Name, AMQPName: h.AMQPName}}, Blocked, held, 0)
				f.Title, f.Detail, f.Remedies = h.Title(f.subject), h.Detail, h.Remedies
				if h.Slowed != "" { // it stands for its equals already
					title := h.Title("queue " + f.subject)
					f.Title, f.kind, f.badge = strings.ToUpper(title[:1])+title[1:], kind{}, slowedBadges[h.Slowed]
				}
				if !h.PublishersWait() {
					f.Harm = Degraded
				}
				all = append(all, f)
			}
		}
	}
	return all
}

// OfShards returns the problems for the page of the shards.
func OfShards(c status.Cluster) []Finding {
	return slices.DeleteFunc(OfCluster(c), func(f Finding) bool { return f.Link != shardsPage })
}

// missingFindings says which shards a sample lacks.
func missingFindings(shards []string) (all []Finding) {
	for _, name := range shards {
		all = append(all, Finding{Harm: Degraded, Key: "shard missing " + name, Link: shardsPage, Command: remedy.Ferry("shard show", name),
			kind: kind{"missing", "shards do not answer, so their queues are missing on these pages"}, subject: words.Name(name),
			Title: "Shard " + visible.Lines(name) + " does not answer, so its queues are missing on these pages"})
	}
	return all
}
