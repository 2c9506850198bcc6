package finding

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

// cause is a reason of `ferry explain` for which the console has advice.
type cause struct {
	reason  string
	state   health.QueueState // of a queue whose counts show the cause
	plural  string
	advice  string
	command string // takes the name of the queue
}

var causes = []cause{
	{api.ExplainPaused, health.Paused, "queues are paused", "Resume the queue, if the reason for the pause is gone.", "queue resume"},
	{api.ExplainNoConsumer, health.NoConsumer, "queues have no consumer",
		"Start the program that handles these messages. This command shows them, and changes nothing.", "message browse"},
	{api.ExplainBreakerOpen, health.BreakerOpen, "queues have an open breaker",
		"Repair what the handlers need. The breaker tests it by itself, unless an operator has opened it.", "breaker show"},
	{api.ExplainGroupsParked, health.GroupsParked, "queues have parked groups",
		"Remove the cause, and resume the group. It goes on without its failed message, which is a dead letter.", "explain"},
	{api.ExplainParked, "dead-letter queue full", "queues have a full dead-letter queue",
		"Redrive dead letters, or raise --dlq-max-messages or --dlq-max-bytes of the queue.", "queue show"},
}

var otherCause = cause{reason: "other", plural: "queues are stalled", command: "explain"}

// harmless are the reasons that end by themselves, hold no message back, or have findings of their own.
var harmless = slices.Concat(targetFaults, []string{
	api.ExplainEmpty, api.ExplainScheduled, api.ExplainRetrying, api.ExplainAwaitsRetry, api.ExplainRate, api.ExplainGroupsBusy, api.ExplainTaken, api.ExplainNoTake,
	api.ExplainNoLeader, api.ExplainNoQuorum, api.ExplainMemory, api.ExplainBacklog, api.ExplainDisk, api.ExplainLag, api.ExplainSnapshots,
	api.ExplainStopped, api.ExplainMissed, api.ExplainBindingStopped, api.ExplainBound, api.ExplainFull, api.ExplainReadyLimit,
	api.ExplainConsumerBreaker, api.ExplainKeepsOverflow, api.ExplainLimit, api.ExplainHeld, api.ExplainSiblingHeld, api.ExplainGroupWaits,
	api.ExplainTenantsBusy, api.ExplainAbandoned, api.ExplainPaced, api.ExplainTopicRefuses,
})

const noLook = "Ask a user with the right “look” on this queue, who sees more."

// standstills returns the queues that deliver nothing, or less than they could. The cluster explains the
// largest ones, and the counts of the others have to do. A queue with a stuck consumer needs no second finding
// for the same cause.
func standstills(ctx context.Context, conn *client.Conn, s *Sample) (all []Finding) {
	var standing []*status.Queue
	for i, q := range s.Queues {
		if stands(q) && !q.Looping {
			standing = append(standing, &s.Queues[i])
		}
	}
	// Queues whose counts show no cause need an explanation most.
	slices.SortStableFunc(standing, func(a, b *status.Queue) int {
		return cmp.Or(cmp.Compare(len(causesInCounts(*a)), len(causesInCounts(*b))), cmp.Compare(b.Ready, a.Ready))
	})
	for i, q := range standing {
		switch {
		case !s.MayLook(q.Name):
			all = append(all, unexplained(*q, false)...)
		case i >= askMax || q.Stuck:
			all = append(all, unexplained(*q, true)...)
		default:
			found := explained(ctx, conn, q)
			q.Stalled = len(found) > 0 && len(causesInCounts(*q)) == 0
			all = append(all, found...)
		}
	}
	return all
}

// stands reports whether a queue may be stalled. Until its rates are known, a queue with leased messages
// counts as working, unless its counts show a cause. A half-open breaker is none: it may only wait for a message.
func stands(q status.Queue) bool {
	still := q.Out == 0 && (q.Rated || q.Leased == 0 || len(causesInCounts(q)) > 0)
	needsNoConsumer := q.IsDeadLetters() || q.Obstacle() == health.HasLetters || (q.IsDelayQueue() && q.Parked == 0 && !q.Paused)
	return !needsNoConsumer && ((q.Ready+q.Parked > 0 && still) || q.GroupsParked > 0 || q.Breaker.State == client.BreakerOpen)
}

// causesInCounts returns the cause that the counts of a queue show, or none.
func causesInCounts(q status.Queue) []cause {
	if i := slices.IndexFunc(causes, func(c cause) bool { return c.state == q.Obstacle() }); i >= 0 {
		return causes[i : i+1]
	}
	return nil
}

func standstill(q status.Queue, c cause, detail string) Finding {
	f := about(q, Stalled, kind{c.reason, c.plural}, q.Backlog())
	f.Title = q.Title() + " delivers nothing, and has " + words.Plural(q.Backlog(), "message")
	if q.Out > 0 {
		f.Title = "A part of " + q.Title() + " is stalled"
	}
	f.Aside, f.Detail, f.Remedy, f.Command = string(c.state), detail, c.advice, remedy.Ferry(c.command, q.Name)
	if c.reason == api.ExplainNoConsumer && q.MayBeDelayQueue() {
		f.Remedy = "A delay queue needs no consumer: one would run its jobs early. Is this a work queue? " + f.Remedy
	}
	return f
}

// explained returns the first reason of the cluster that needs an operator.
func explained(ctx context.Context, conn *client.Conn, q *status.Queue) []Finding {
	e, err := conn.Explain(ctx, q.Name, client.Stale())
	switch {
	case errors.Is(err, client.ErrNotFound):
		return nil
	case err != nil:
		return unexplained(*q, !errors.Is(err, client.ErrDenied))
	}
	at := slices.IndexFunc(e.Reasons, func(r client.Reasoned) bool { return !slices.Contains(harmless, r.Kind) })
	if at < 0 {
		return nil
	}
	r, c := e.Reasons[at], otherCause
	if r.Kind == api.ExplainRequeueLoop { // more than askMax queues redeliver
		return []Finding{requeueLoop(q, r)}
	}
	if i := slices.IndexFunc(causes, func(c cause) bool { return c.reason == r.Kind }); i >= 0 {
		c = causes[i]
	}
	f := standstill(*q, c, visible.Lines(r.Text))
	if r.Kind == api.ExplainGroupsParked && remedy.Fits(r.Name) {
		f.Command = remedy.Ferry("group resume", q.Name, r.Name)
	}
	return []Finding{f}
}

// unexplained returns why a queue is stalled, according to its counts.
func unexplained(q status.Queue, mayLook bool) (all []Finding) {
	for _, c := range causesInCounts(q) {
		if !mayLook {
			c.advice, c.command = noLook, "explain"
		}
		all = append(all, standstill(q, c, "Its state: "+string(c.state)+"."))
	}
	return all
}

// targetFaults are the reasons why dead letters cannot be moved to their target.
var targetFaults = []string{api.ExplainTargetMissing, api.ExplainTargetFull, api.ExplainTargetDenied, api.ExplainTargetTooSmall,
	api.ExplainTargetTaken, api.ExplainTargetAlarm, api.ExplainTargetHeld}

// unforwardedLetters returns the queues whose dead letters cannot be moved to their targets.
func unforwardedLetters(ctx context.Context, conn *client.Conn, s *Sample) (all []Finding) {
	for _, q := range unforwarded(s) {
		e, err := conn.Explain(ctx, q.Name, client.Stale())
		if i := slices.IndexFunc(e.Reasons, func(r client.Reasoned) bool { return slices.Contains(targetFaults, r.Kind) }); err == nil && i >= 0 {
			f := about(q, Dead, kind{"target", "dead-letter queues cannot forward their letters"}, q.Ready)
			f.Title, f.Detail, f.Command = q.Title()+" cannot forward its letters", visible.Lines(e.Reasons[i].Text), remedy.Ferry("explain", q.Name)
			all = append(all, f)
		}
	}
	return all
}

// unforwarded returns the first dead-letter queues that have both letters and a target.
func unforwarded(s *Sample) (queues []status.Queue) {
	for _, q := range s.Queues {
		if q.IsDeadLetters() || q.KeepsLetters() {
			continue
		}
		if letters, seen := s.queue(q.DeadLetter); seen && letters.Ready > 0 && len(queues) < askMax && s.MayLook(letters.Name) {
			queues = append(queues, letters)
		}
	}
	return queues
}
