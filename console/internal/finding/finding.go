// Package finding finds what is wrong in a cluster, ranks it by harm, and says what to do about it.
// It only reads, with the rights of the connection that it is given, and knows nothing of HTML.
//
// Start reading at Finder.Find and Rank.
package finding

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Harm ranks findings. The worst is the lowest.
type Harm int

const (
	Critical Harm = iota // the cluster or a shard has stopped, or is one failure away from it
	Lost                 // messages are missed, dropped or not published
	Blocked              // the publishers of a held queue wait
	Dead                 // messages have failed for good
	Full                 // a queue refuses or drops messages, or soon will
	Degraded             // a node, shard or consumer is not well
	Stuck                // a consumer keeps a message from all others, or requeues it in a loop
	Stalled              // messages are not delivered until an operator acts
	Notice
)

// harms has the colours of findings and of their badges in the flow. A harm has the colour of the state that causes it.
var harms = [...]status.State{
	Critical: {Text: "critical", Class: status.Urgent},
	Lost:     {Text: "lost", Class: status.OfQueue(health.Stopped).Class},
	Blocked:  {Text: "blocked", Class: status.OfQueue(health.PublishersWait).Class},
	Dead:     {Text: "dead", Class: status.OfQueue(health.HasLetters).Class},
	Full:     {Text: "full", Class: status.Blocked},
	Degraded: {Text: "degraded", Class: status.Blocked},
	Stuck:    {Text: "stuck", Class: status.OfQueue(health.Stuck).Class},
	Stalled:  status.OfQueue(health.Stalled),
	Notice:   {Text: "notice", Class: status.Notice},
}

// Label returns the word and the colour of the harm.
func (h Harm) Label() status.State { return harms[h] }

// Finding is a problem, with what to do about it. Its texts are safe to show.
type Finding struct {
	Harm    Harm
	Key     string // unique on the page, and the same each time the page is read again
	Title   string // one line
	Aside   string // a few words beside the title
	Detail  string
	Remedy  string
	Command *remedy.Command // the page adds what it destroys
	Link    string          // the page with more, relative to the console

	Remedies []api.Remedy // several choices, in place of Remedy and Command

	// A finding that stands for several equal ones has the worst of them, and the number of the others.
	Members []Finding
	More    int

	kind     kind
	queue    string // its native name, if the finding is about a queue
	subject  string // the name of its queue, schedule, node or shard, safe to show
	badge    string // replaces the badge of its kind
	messages uint64 // that it concerns
}

// kind is what equal findings have in common. A finding without one is never joined with others.
type kind struct {
	id     string
	plural string // follows their number
}

const (
	membersMax  = 20
	membersSaid = 3 // in the line of their group

	clusterPage   = "cluster"
	shardsPage    = "shards"
	schedulesPage = "schedules"
)

func queuePage(queue string) string { return "queues/" + words.Path(queue) }

// Rank joins equal findings, and returns the most harmful first. With equal harm, the finding about more
// messages is first. The result has a bounded length, however many queues are in trouble.
func Rank(all []Finding) (ranked []Finding) {
	type key struct {
		Harm
		kind
	}
	equal := map[key][]Finding{}
	all = slices.Clone(all)
	slices.SortStableFunc(all, ByHarm)
	for _, f := range all {
		equal[key{f.Harm, f.kind}] = append(equal[key{f.Harm, f.kind}], f)
	}
	for _, f := range all {
		switch members := equal[key{f.Harm, f.kind}]; {
		case f.kind == kind{} || len(members) == 1:
			ranked = append(ranked, f)
		case members != nil:
			ranked = append(ranked, join(members))
			delete(equal, key{f.Harm, f.kind})
		}
	}
	slices.SortStableFunc(ranked, ByHarm)
	return ranked
}

// ByHarm sorts the most harmful finding first.
func ByHarm(a, b Finding) int {
	return cmp.Or(cmp.Compare(a.Harm, b.Harm), cmp.Compare(b.messages, a.messages))
}

func join(members []Finding) Finding {
	first := members[0]
	f := Finding{Harm: first.Harm, Key: "all " + first.Harm.Label().Text + " " + first.kind.id, Title: words.Count(len(members)) + " " + first.kind.plural,
		Members: slices.Clone(members[:min(len(members), membersMax)]), More: max(0, len(members)-membersMax)}
	var names []string
	for i, m := range members {
		f.messages += m.messages
		if i < membersSaid {
			names = append(names, m.subject)
		}
	}
	f.Aside = strings.Join(names, ", ")
	if len(members) > membersSaid {
		f.Aside += ", …"
	}
	if f.messages > 0 {
		f.Aside = words.Plural(f.messages, "message") + " · " + f.Aside
	}
	return f
}
