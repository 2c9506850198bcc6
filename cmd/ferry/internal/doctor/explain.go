package doctor

import (
	"fmt"
	"slices"
	"strings"
)

// Report is the result of a check. Programs rely on its JSON, which docs/operations/recovery.md describes.
type Report struct {
	Data     string    `json:"data"`
	Node     string    `json:"node"` // "": unknown
	ServerID string    `json:"server_id"`
	Verdict  string    `json:"verdict"`
	Summary  string    `json:"summary"`
	Findings []Finding `json:"findings"` // damage first

	next   outcome
	full   bool // the node may be unable to write
	atRisk bool // no other node has the damaged messages
}

// Finding is one thing that the operator should know.
type Finding struct {
	Kind    string `json:"kind"`
	Damage  bool   `json:"damage"`
	File    string `json:"file"`            // within the data directory
	Shard   string `json:"shard,omitempty"` // in a cluster with shards
	Bytes   uint64 `json:"bytes,omitempty"`
	Problem string `json:"problem"`
	Detail  string `json:"detail,omitempty"` // for developers
	Effect
}

// Effect explains a finding to the operator.
type Effect struct {
	Meaning   string `json:"meaning"`
	NextStart string `json:"next_start"`
	Advice    string `json:"advice"`
}

// outcome is the result of the next start. Higher ones are worse.
type outcome int

const (
	starts   outcome = iota // the node uses this data
	rebuilds                // it moves the data aside and gets it from other nodes
	fails                   // it ends with an error, or does not become ready
	removed                 // it ends because it is no member of the cluster
)

// Verdicts of a Report.
const (
	Good     = "good"     // no damage
	Repairs  = "repairs"  // damage that the next start repairs
	Rebuilds = "rebuilds" // the next start gets all data from other nodes
	AtRisk   = "at_risk"  // damage that no other node can repair
	Fails    = "fails"    // the node cannot work with this directory
	Removed  = "removed"  // the node is no member of its cluster any more
)

// The doctor sees one directory. It cannot know whether the other nodes still have their data.
const (
	newDir = "Check with `ferry cluster status` that the other nodes are healthy: what only this directory has is lost in the next step. " +
		"Then start the node with an empty data directory and its old name, so that it gets all messages from them. Keep this directory until then."
	deliversOthers = "The node starts and delivers all other messages, but not those in this file. If one of them was deleted or moved since the last snapshot, it ends instead."
	fromBackup     = "If you restore a backup instead, all that happened after it is lost."
)

// Effects that do not depend on other findings.
var (
	oneCopy    = Effect{"No data is lost.", "The node repairs it from the other copy.", "Nothing."}
	wasRemoved = Effect{
		"The cluster does not need this data.",
		"The node ends with exit code 13.",
		"To let it join again, start it with an empty data directory. What only this directory has is lost then, so keep it until the node is healthy.",
	}
	littleSpace = Effect{
		"Publishes are refused when the leader, or a node that it needs for a majority, has an almost full disk.",
		"The node starts, and takes acks. It gets missing messages from other nodes only as far as they fit.",
		"Free some space outside the data directory, or make the disk larger.",
	}
	noSpace = Effect{
		"No data is lost, but even an ack needs a little space.",
		"The node may take no acks until there is space, or end with exit code 11.",
		"Free 100 MiB or more outside the data directory, or make the disk larger.",
	}
	hiddenSnapshot = Effect{"The node does not need it.", "The node ignores it.", "Delete it to free the space. Only the evidence of the damage is lost."}
	tornLog        = Effect{"A crash leaves such an end. No confirmed entry is affected.", "The node removes the incomplete entries.", "Nothing."}
	recovery       = Effect{"The node belongs to the new cluster.", "The node completes the recovery and uses this data.", "Nothing."}
	removedAtStart = Effect{"The node does not need it.", "The node removes it.", "Nothing."}
	unusedBodies   = Effect{"They are newer than the snapshots, or left over. The log has the same messages.", "The node removes them when it does not need them.", "Nothing."}
	unlisted       = Effect{"The node does not need it.", "The node does not read it.", "If `ferry shard list` shows that the shard is deleted, or has a leader on other nodes, delete the directory to free the space. What only this copy has is lost then."}
	sourceAside    = Effect{"The node does not need it. It may have confirmed messages that the recovery has lost: `ferry log dump --source --old` prints its log.",
		"The node ignores it, and keeps the last two such directories of a shard.", "When you miss no message, delete it to free the space. What only this copy has is lost then."}
	keptSource = Effect{"If the shard has lost its majority, it may begin again from this data, or take messages from it that are damaged on another node.", "The node keeps it until it votes in the shard again, or no longer belongs to it.", "Nothing. Keep the directory."}
	noCatalog  = Effect{"No data is lost: every replica and every other node has them too.", "The node gets them again from its replicas and from the other nodes.", "Start the node while the other nodes run."}
	movedAside = Effect{"The node does not need it.", "The node ignores it. The next rebuild or recovery removes it.", "When all nodes are healthy and you miss no message, delete it to free the space. What only this copy has is lost then."}
)

func (c *check) noIdentity() Effect {
	return Effect{"The node does not know its server ID and its cluster. If its messages have replicas on other nodes, they are safe there.",
		"The node does not start, or does not become ready.", c.emptyDirAdvice()}
}

func (c *check) otherIdentity() Effect {
	return Effect{"identity.json is from another data directory, or was lost and made again.", "The node is not ready until the cluster takes it in as a new member.",
		"If you have the former identity.json of this directory, put it back. If not: " + c.emptyDirAdvice()}
}

// add adds findings: damage before everything else.
func (r *Report) add(all ...Finding) {
	r.Findings = append(r.Findings, all...)
	slices.SortStableFunc(r.Findings, func(a, b Finding) int {
		if a.Damage == b.Damage {
			return 0
		} else if a.Damage {
			return -1
		}
		return 1
	})
}

// addGroup adds the findings of a group, and explains its damage.
func (r *Report) addGroup(g *group) {
	others, known := g.others()
	alone := known && len(others) == 0
	for i := range g.findings {
		f := &g.findings[i]
		f.Shard = g.shardName()
		if !f.Damage {
			continue
		}
		f.Effect = g.effect(f.Kind, alone)
		if f.Meaning == "" {
			f.Meaning = g.risk(others, known)
		}
		if alone && (g.next != starts || (g.role != replica && f.Kind != "watermark") || f.Kind == "messages" || (g.repairs && g.loses)) {
			r.atRisk = true
		}
	}
	if g.role == retiring && g.has("snapshot", "bodies", "messages") {
		g.next = max(g.next, rebuilds)
	}
	if g.role != source { // the node starts without it
		r.next = max(r.next, g.next)
	}
	r.add(g.findings...)
}

// risk explains whether messages are at risk.
func (g *group) risk(others []string, known bool) string {
	last, crashed := len(others)-1, ""
	if g.inMemory {
		crashed = " or was lost in a crash"
	}
	switch {
	case !known:
		return "If the cluster has other nodes, they have the same messages."
	case last < 0 && g.id.Placed:
		return "Messages may be lost: this is the only replica of its shard."
	case last < 0:
		return "Messages may be lost: this is the only node of its cluster."
	case last == 0:
		return fmt.Sprintf("No message is lost: node %s has the same ones, unless its data is damaged too%s.", others[0], crashed)
	}
	return fmt.Sprintf("No message is lost: the nodes %s and %s have the same ones, unless their data is damaged too%s.", strings.Join(others[:last], ", "), others[last], crashed)
}

// effect explains damage. Without a Meaning, it depends on the other nodes.
func (g *group) effect(kind string, alone bool) Effect {
	if e, differs := g.shardEffect(kind, alone); differs {
		return e
	}
	switch {
	case g.next == fails && alone:
		return Effect{"", "The node ends with exit code 11.", "Check the disk and the permissions of the file, and copy the directory."}
	case g.next == fails:
		return Effect{"", "The node ends with exit code 11.", "Check the disk and the permissions of the file. If it stays unreadable, use another disk. " + g.emptyDirAdvice()}
	case g.next == rebuilds && alone:
		return Effect{"", "The node moves this data aside and waits for other nodes, which do not exist.",
			"Do not start the node. Copy the directory: `ferry log dump` prints the readable part of the log. " + fromBackup}
	case g.next == rebuilds:
		what := "everything"
		if g.id.Placed {
			what = "only this shard"
		}
		return Effect{"", "The node gets " + what + " from the other nodes, and moves this data aside.",
			"Check with `ferry cluster status` that the other nodes are healthy. Then start this node. " +
				"If most replicas have lost their data, there is no leader until you use " + g.recoverCommand() + ", which loses what only they had."}
	case kind == "watermark":
		return oneCopy
	case kind == "messages" && alone:
		return Effect{"", "The node starts, but cannot deliver these messages.",
			"Copy the directory. `ferry message delete` gives these messages up permanently. " + fromBackup}
	case kind == "messages":
		return Effect{"", "The node gets these messages from another node and repairs the file.", "Start the node while the other nodes run. Check the disk if this happens again."}
	case kind == "bodies" && g.repairs && !g.loses:
		return Effect{"No data is lost: the directory of the file follows from its other contents.", "The node writes the file again.", "Start the node. Check the disk if this happens again."}
	case kind == "bodies" && g.repairs && alone:
		return Effect{"", deliversOthers,
			"Copy the directory. Put the file back if you have a copy of it. If not, `ferry cluster recover` lists the lost messages and deletes them permanently."}
	case kind == "bodies" && g.repairs:
		return Effect{"", "The node keeps its log and its vote, and gets the messages of this file from another node.", "Start the node while the other nodes run. Check the disk if this happens again."}
	case g.used == 0:
		return Effect{"No data is lost: the log has everything.", "The node uses its log.", "Start the node. Check the disk if this happens again."}
	}
	return Effect{"No data is lost: another snapshot and the log have everything.",
		fmt.Sprintf("The node uses the snapshot up to log entry %d and the log after it.", g.used),
		"Start the node. Check the disk if this happens again."}
}

// conclude sets the verdict.
func (r *Report) conclude() {
	node := "the node"
	if r.Node != "" {
		node = "node " + r.Node
	}
	damage := len(r.Findings) > 0 && r.Findings[0].Damage
	switch {
	case r.next == removed:
		r.Verdict, r.Summary = Removed, node+" was removed from its cluster and cannot start with this directory"
	case !damage && r.full:
		r.Verdict, r.Summary = Good, "no damage, but the disk is full: free some space before you start "+node
	case !damage:
		r.Verdict, r.Summary = Good, "no damage: "+node+" can start"
	case r.atRisk:
		r.Verdict, r.Summary = AtRisk, "damaged, and no other node has the messages: copy the directory before you start "+node
	case r.next == fails:
		r.Verdict, r.Summary = Fails, "damaged: "+node+" cannot work with this directory"
	case r.next == rebuilds:
		r.Verdict, r.Summary = Rebuilds, "damaged: start "+node+" while the other nodes run, and it gets all messages from them"
	default:
		r.Verdict, r.Summary = Repairs, "damaged: start "+node+", it repairs this by itself"
	}
}
