package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// level says how urgent a finding is.
type level int

const (
	urgent  level = iota // messages are refused, or may soon be lost
	blocked              // messages wait until somebody acts
	notice
)

// Class is the name of the level in the style sheet.
func (l level) Class() string { return [...]string{"urgent", "blocked", "notice"}[l] }

// finding is a problem on the overview, with what to do about it.
type finding struct {
	Level   level
	Key     string // unique on the page, and the same each time the page is read again
	Title   string
	Detail  string
	Remedy  string
	Command string
	Link    string // page with more
	size    uint64 // messages that it concerns

	deadLetter string        // the newest message of this dead-letter queue belongs in Detail
	over       time.Duration // for which deadLetter is searched
}

const (
	findingsMax = 50
	explainMax  = 20 // queues that are explained for a sample

	limitNear = 0.8
	oldAge    = 10 * time.Minute
	newestMax = 1000 // dead letters among which the newest is searched
	growthMin = 1000 // messages by which a backlog has to grow to be a finding
)

// find returns the problems of the cluster and its queues, the most urgent first.
func find(ctx context.Context, conn *client.Conn, s *sample, changesOf func(string) changes) []finding {
	all := clusterFindings(s.cluster)
	var waiting []*client.QueueInfo
	for i := range s.queues {
		q := &s.queues[i]
		all = append(all, queueFindings(q, s, changesOf(q.Name))...)
		stands := q.Ready+q.Parked > 0 && s.rates[q.Name].out == 0
		if q.DeadLetter != "" && (stands || q.GroupsParked > 0 || q.Breaker.State > client.BreakerClosed) && s.may(access.Look, q.Name) {
			waiting = append(waiting, q)
		}
	}
	slices.SortStableFunc(waiting, func(a, b *client.QueueInfo) int { return cmp.Compare(b.Ready, a.Ready) })
	for _, q := range waiting[:min(len(waiting), explainMax)] {
		all = append(all, explained(ctx, conn, q, s.rates[q.Name].out > 0)...)
	}
	slices.SortStableFunc(all, func(a, b finding) int {
		return cmp.Or(cmp.Compare(a.Level, b.Level), cmp.Compare(b.size, a.size))
	})
	for i := range all[:min(len(all), explainMax)] {
		if f := &all[i]; f.deadLetter != "" && s.may(access.Look, f.deadLetter) {
			f.Detail = newestDeadLetter(ctx, conn, f.deadLetter, f.over)
		}
	}
	return all[:min(len(all), findingsMax)]
}

// What an alarm or a warning of a node means, and what to do.
var alarms = map[string][2]string{
	api.ExplainBacklog: {"There are too many messages for the memory, so publishes are refused", "Consume or purge messages, or start the nodes with a higher --memory-limit."},
	api.ExplainMemory:  {"The memory is nearly full, so publishes are refused", "Consume messages, or start the nodes with a higher --memory-limit."},
	api.ExplainDisk:    {"The disk is nearly full, so publishes are refused", "Free disk space. Acks are still accepted, and consumed messages free space too."},
	api.ExplainLag:     {"The leader applies its log too slowly, so publishes are refused", "Look for other programs that use its processors."},
	"slow_disk":        {"Writes to the log are slow", "Look for other programs that use the disk, or replace it."},
	"open_files":       {"The node can hardly open more files, so clients may be refused", "Raise ulimit -n, or LimitNOFILE of systemd."},
}

func clusterFindings(c client.ClusterInfo) (all []finding) {
	link := Path + "cluster"
	for _, w := range c.Warnings {
		all = append(all, finding{Level: notice, Key: "warning " + w.Node + " " + w.Kind, Link: link,
			Title: "Node " + w.Node + ": " + w.Problem, Remedy: "To solve it, " + w.Remedy + "."})
	}
	for _, g := range c.Groups {
		if g.Leader == "" {
			all = append(all, finding{Level: urgent, Key: "leader", Title: "The cluster has no leader", Link: link,
				Detail: "Nothing is published or delivered.", Remedy: "Start the nodes that are down: a majority has to run."})
		}
		for _, name := range append(slices.Clone(g.Alarms), g.Warnings...) {
			text, known := alarms[name]
			if !known {
				text[0] = "The leader reports: " + name
			}
			l := blocked
			if slices.Contains(g.Alarms, name) {
				l = urgent
			}
			all = append(all, finding{Level: l, Key: "alarm " + name, Title: text[0], Remedy: text[1], Link: link})
		}
		for _, m := range g.Members {
			if m.Healthy {
				continue
			}
			f := finding{Level: blocked, Key: "node " + m.ServerID, Title: "Node " + m.Node + " does not answer", Link: link,
				Remedy: "Start it. If it will not come back, remove it.", Command: command("ferry", "cluster", "remove", m.Node)}
			if g.Leader != "" && g.FailureTolerance == 0 && m.Voter {
				f.Level, f.Detail = urgent, "If one more node fails, the cluster stops."
			}
			all = append(all, f)
		}
	}
	return all
}

func queueFindings(q *client.QueueInfo, s *sample, c changes) (all []finding) {
	add := func(l level, kind, title, detail, remedy, line string) {
		all = append(all, finding{Level: l, Key: kind + " " + q.Name, Title: title, Detail: detail, Remedy: remedy, Command: line,
			Link: queuePath(q.Name), size: backlog(q)})
	}
	name := shown(q.Name)
	if q.DeadLetter == "" {
		return nil
	}
	if q.Stopped {
		add(urgent, "stopped", "The subscription "+name+" is stopped, and misses all new messages",
			fmt.Sprintf("Its owner %s lacks a right on the topic %s: consume, or manage for a required subscription.", shown(q.Owner), shown(q.Topic)),
			"Give the right back, subscribe again as a user who has it, or delete the queue.", command("ferry", "queue", "show", q.Name))
	}
	if c.dead > 0 {
		add(blocked, "dead", fmt.Sprintf("%s of %s in the last %s", plural(c.dead, "new dead letter"), name, design.About(c.over)), "",
			"Look at their errors, and redrive them when the cause is gone.", command("ferry", "dlq", "redrive", q.DeadLetter, "--all", "--dry-run"))
		f := &all[len(all)-1]
		f.Link, f.deadLetter, f.over = Path+"dead/"+pathOf(q.DeadLetter), q.DeadLetter, c.over
	}
	for _, limit := range []struct {
		what      string
		now, most uint64
	}{{"messages", backlog(q), q.Settings.MaxMessages}, {"bytes", q.Bytes, q.Settings.MaxBytes}} {
		if limit.most > 0 && float64(limit.now) >= limitNear*float64(limit.most) {
			add(urgent, "limit of "+limit.what, fmt.Sprintf("%s is %.0f %% full", name, 100*float64(limit.now)/float64(limit.most)),
				fmt.Sprintf("It has %s of %s %s.", count(limit.now), count(limit.most), limit.what),
				"Start more consumers, or raise the limit.", command("ferry", "queue", "update", q.Name, "--max-"+limit.what, fmt.Sprint(2*limit.most)))
		}
	}
	rates := s.rates[q.Name]
	if rates.out > 0 && c.grown >= growthMin && rates.in > rates.out {
		add(notice, "grows", name+" grows", fmt.Sprintf("%s a second come in, and %s go out.", rateText(rates.in), rateText(rates.out)),
			"Start more consumers, or let each handle more messages at once.", command("ferry", "consumer", "list", q.Name))
	} else if age := s.at.Sub(q.OldestReady); rates.out > 0 && !q.OldestReady.IsZero() && age > oldAge {
		add(notice, "old", "The oldest message of "+name+" has waited for "+design.About(age), "", "", command("ferry", "explain", q.Name))
	}
	return all
}

// remedies are commands against the causes of `ferry explain`.
var remedies = map[string]func(queue string, r *client.Reasoned) (remedy, line string){
	api.ExplainPaused: func(queue string, _ *client.Reasoned) (string, string) {
		return "Resume the queue.", command("ferry", "queue", "resume", queue)
	},
	api.ExplainNoConsumer: func(queue string, _ *client.Reasoned) (string, string) {
		return "Start a consumer.", command("ferry", "consume", queue, "--follow")
	},
	api.ExplainBreakerOpen: func(queue string, _ *client.Reasoned) (string, string) {
		return "Repair what the handlers need. The breaker tests it by itself.", command("ferry", "breaker", "show", queue)
	},
	api.ExplainGroupsParked: func(queue string, r *client.Reasoned) (string, string) {
		return "Remove the cause, and resume the group.", command("ferry", "group", "resume", queue, r.Name)
	},
	api.ExplainParked: func(queue string, _ *client.Reasoned) (string, string) {
		return "Make room in the dead-letter queue.", command("ferry", "queue", "show", queue)
	},
}

// waits are causes that end by themselves.
var waits = []string{api.ExplainEmpty, api.ExplainScheduled, api.ExplainRetrying, api.ExplainRate, api.ExplainGroupsBusy, api.ExplainNoLeader, api.ExplainNoQuorum,
	api.ExplainMemory, api.ExplainBacklog, api.ExplainDisk, api.ExplainLag}

// explained returns why a queue delivers nothing, or less than it could.
func explained(ctx context.Context, conn *client.Conn, q *client.QueueInfo, delivers bool) []finding {
	e, err := conn.Explain(ctx, q.Name, client.Stale())
	if err != nil {
		return nil // it was deleted, or the next sample reports the error
	}
	for i := range e.Reasons {
		r := &e.Reasons[i]
		if slices.Contains(waits, r.Kind) || r.Kind == api.ExplainStopped { // queueFindings reports a stop
			continue
		}
		f := finding{Level: blocked, Key: "explain " + q.Name, Link: queuePath(q.Name), size: backlog(q),
			Title: fmt.Sprintf("%s delivers nothing, and has %s", shown(q.Name), plural(backlog(q), "message")), Detail: shown(r.Text)}
		if delivers {
			f.Title = "A part of " + shown(q.Name) + " is held up"
		}
		f.Command = command("ferry", "explain", q.Name)
		if remedy := remedies[r.Kind]; remedy != nil {
			f.Remedy, f.Command = remedy(q.Name, r)
		}
		return []finding{f}
	}
	return nil
}

// newestDeadLetter describes the last message that came into a dead-letter queue in this time.
func newestDeadLetter(ctx context.Context, conn *client.Conn, queue string, over time.Duration) string {
	last, seen := client.BrowsedMessage{}, 0
	for m, err := range conn.Browse(ctx, queue, client.Filter{YoungerThan: over + sampleEvery}, client.Stale()) {
		if seen++; err != nil || seen > newestMax {
			break
		}
		if m.Death != nil && (last.Death == nil || m.Death.At.After(last.Death.At)) {
			last = m
		}
	}
	if last.Death == nil {
		return ""
	}
	return fmt.Sprintf("The last is %v: %s", last.ID, cmp.Or(shown(last.Death.Error), last.Death.Reason))
}
