package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/internal/remedy"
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
	Command *remedy.Command // the page adds what it destroys
	Link    string          // page with more
	size    uint64          // messages that it concerns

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
	all := slices.Concat(clusterFindings(s.cluster), missingFindings(s.missing), targetFindings(ctx, conn, s))
	var waiting []*client.QueueInfo
	for i := range s.queues {
		q := &s.queues[i]
		all = append(all, queueFindings(q, s, changesOf(q.Name))...)
		stands := q.Ready+q.Parked > 0 && s.rates[q.Name].out == 0
		if q.DeadLetter != "" && (stands || q.GroupsParked > 0 || q.Breaker.State > client.BreakerClosed) {
			waiting = append(waiting, q)
		}
	}
	slices.SortStableFunc(waiting, func(a, b *client.QueueInfo) int { return cmp.Compare(b.Ready, a.Ready) })
	for i, q := range waiting {
		delivers := s.rates[q.Name].out > 0
		switch {
		case !s.may(access.Look, q.Name):
			all = append(all, unexplained(q, delivers, noLook)...)
		case i < explainMax:
			all = append(all, explained(ctx, conn, q, delivers)...)
		case i < explainMax+findingsMax:
			all = append(all, unexplained(q, delivers, "")...)
		}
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

func queueFindings(q *client.QueueInfo, s *sample, c changes) (all []finding) {
	add := func(l level, kind, title, detail, advice string, command *remedy.Command) {
		all = append(all, finding{Level: l, Key: kind + " " + q.Name, Title: title, Detail: detail, Remedy: advice, Command: command,
			Link: queuePath(q.Name), size: backlog(q)})
	}
	name := shown(q.Name)
	if q.DeadLetter == "" {
		return nil
	}
	if q.Stopped {
		add(urgent, "stopped", "The subscription "+name+" is stopped, and misses all new messages",
			fmt.Sprintf("Its owner %s lacks a right on the topic %s: consume, or manage for a required subscription.", shown(q.Owner), shown(q.Topic)),
			"Give the right back, or subscribe again as a user who has it.", remedy.Ferry("queue show", q.Name))
	}
	if c.dead > 0 {
		add(blocked, "dead", fmt.Sprintf("%s of %s in the last %s", plural(c.dead, "new dead letter"), name, design.About(c.over)), "",
			"Look at their errors, and redrive them when the cause is gone.", remedy.Ferry("dlq redrive", q.DeadLetter).Flag("--all").Flag("--dry-run"))
		f := &all[len(all)-1]
		f.Link, f.deadLetter, f.over = Path+"dead/"+pathOf(q.DeadLetter), q.DeadLetter, c.over
		if q.DeadLetterTarget != "" { // they do not stay in the dead-letter queue
			f.Link, f.deadLetter, f.Command = queuePath(q.Name), "", remedy.Ferry("message browse", q.DeadLetterTarget)
			f.Detail, f.Remedy = "They go to "+shown(q.DeadLetterTarget)+".", "Look at them there."
		} else if route := q.Rules.DeadLetterRoute; route.Set {
			f.Link, f.deadLetter, f.Command = queuePath(q.Name), "", remedy.Ferry("queue show", q.Name)
			f.Detail, f.Remedy = "They go to "+shown(route.Text())+".", "Look at them in the queues behind it."
		} else if q.Rules.DropDeadLetters {
			f.Detail = "The queue keeps only those that reached its failure limit."
		}
	}
	for _, limit := range []struct {
		what      string
		now, most uint64
	}{{"messages", backlog(q), q.Settings.MaxMessages}, {"bytes", q.Bytes, q.Settings.MaxBytes}} {
		if limit.most > 0 && float64(limit.now) >= limitNear*float64(limit.most) {
			add(urgent, "limit of "+limit.what, fmt.Sprintf("%s is %.0f %% full", name, 100*float64(limit.now)/float64(limit.most)),
				fmt.Sprintf("It has %s of %s %s.", count(limit.now), count(limit.most), limit.what),
				"Start more consumers, or raise the limit.", remedy.Ferry("queue update", q.Name).Flag("--max-"+limit.what, fmt.Sprint(2*limit.most)))
		}
	}
	rates := s.rates[q.Name]
	if rates.out > 0 && c.grown >= growthMin && rates.in > rates.out {
		add(notice, "grows", name+" grows", fmt.Sprintf("%s a second come in, and %s go out.", rateText(rates.in), rateText(rates.out)),
			"Start more consumers, or let each handle more messages at once.", remedy.Ferry("consumer list", q.Name))
	} else if age := s.at.Sub(q.OldestReady); rates.out > 0 && !q.OldestReady.IsZero() && age > oldAge {
		add(notice, "old", "The oldest message of "+name+" has waited for "+design.About(age), "", "", remedy.Ferry("explain", q.Name))
	}
	return all
}

// remedies say what to do about the causes of `ferry explain`.
var remedies = map[string]func(queue string, r *client.Reasoned) (advice string, command *remedy.Command){
	api.ExplainPaused: func(queue string, _ *client.Reasoned) (string, *remedy.Command) {
		return "Resume the queue, if the reason for the pause is gone.", remedy.Ferry("queue resume", queue)
	},
	api.ExplainNoConsumer: func(queue string, _ *client.Reasoned) (string, *remedy.Command) {
		return "Start the program that handles these messages. This command shows them, and changes nothing.", remedy.Ferry("message browse", queue)
	},
	api.ExplainBreakerOpen: func(queue string, _ *client.Reasoned) (string, *remedy.Command) {
		return "Repair what the handlers need. The breaker tests it by itself, unless an operator has opened it.", remedy.Ferry("breaker show", queue)
	},
	api.ExplainGroupsParked: func(queue string, r *client.Reasoned) (string, *remedy.Command) {
		const advice = "Remove the cause, and resume the group. It goes on without its failed message, which is a dead letter."
		if !remedy.Fits(r.Name) {
			return advice, remedy.Ferry("explain", queue)
		}
		return advice, remedy.Ferry("group resume", queue, r.Name)
	},
	api.ExplainParked: func(queue string, _ *client.Reasoned) (string, *remedy.Command) {
		return "Redrive dead letters, or raise --dlq-max-messages or --dlq-max-bytes of the queue.", remedy.Ferry("queue show", queue)
	},
}

// waits are causes that end by themselves.
var waits = []string{api.ExplainEmpty, api.ExplainScheduled, api.ExplainRetrying, api.ExplainRate, api.ExplainGroupsBusy, api.ExplainTaken, api.ExplainNoTake, api.ExplainNoLeader, api.ExplainNoQuorum,
	api.ExplainMemory, api.ExplainBacklog, api.ExplainDisk, api.ExplainLag, api.ExplainSnapshots}

// standstill returns the finding of a queue that delivers nothing, or less than it could.
func standstill(q *client.QueueInfo, delivers bool, why string) finding {
	f := finding{Level: blocked, Key: "explain " + q.Name, Link: queuePath(q.Name), size: backlog(q), Command: remedy.Ferry("explain", q.Name),
		Title: fmt.Sprintf("%s delivers nothing, and has %s", shown(q.Name), plural(backlog(q), "message")), Detail: why}
	if delivers {
		f.Title = "A part of " + shown(q.Name) + " is held up"
	}
	return f
}

// explained returns why a queue delivers nothing, or less than it could.
func explained(ctx context.Context, conn *client.Conn, q *client.QueueInfo, delivers bool) []finding {
	e, err := conn.Explain(ctx, q.Name, client.Stale())
	switch {
	case errors.Is(err, client.ErrNotFound):
		return nil
	case errors.Is(err, client.ErrDenied):
		return unexplained(q, delivers, noLook)
	case err != nil:
		return unexplained(q, delivers, "")
	}
	for i := range e.Reasons {
		r := &e.Reasons[i]
		if slices.Contains(waits, r.Kind) || r.Kind == api.ExplainStopped || isTargetFault(*r) { // the last two have findings of their own
			continue
		}
		if r.Kind == api.ExplainBindingStopped || r.Kind == api.ExplainBound { // they hold no message back
			continue
		}
		f := standstill(q, delivers, shown(r.Text))
		if advise := remedies[r.Kind]; advise != nil {
			f.Remedy, f.Command = advise(q.Name, r)
		}
		return []finding{f}
	}
	return nil
}

const noLook = "Ask a user with the right look on this queue, who sees more."

// unexplained returns what the counts of a queue say about why it is held up.
func unexplained(q *client.QueueInfo, delivers bool, advice string) []finding {
	state, class := stateOf(q, q.Consumers-q.ConsumersDetached)
	if class != blocked.Class() {
		return nil
	}
	f := standstill(q, delivers, "Its state: "+state+".")
	f.Remedy = advice
	return []finding{f}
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
