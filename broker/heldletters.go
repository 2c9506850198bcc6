package broker

import (
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Dead letters count for their queue, so they can hold one that is empty and has healthy workers. This file has
// the advice for such a queue, which the status, explanations and the log share.

// letterReport is a queue with its dead letters.
type letterReport struct {
	queue, letters api.QueueInfo
	noRoute        *fsm.ExplainedCause // the binding or target for which letters wait, or nil
}

func readLetters(s fsm.View, sh *shard, queue string) (r letterReport) {
	r.queue, _ = s.Queue(queue)
	r.letters, _ = s.Queue(r.queue.DeadLetter)
	causes := routeCauses(s, sh, queue)
	if i := slices.IndexFunc(causes, func(y fsm.ExplainedCause) bool { return y.Kind == api.ExplainTargetMissing }); i >= 0 {
		r.noRoute = &causes[i]
	} else if f, _ := s.Forwarding(r.queue.Incarnation, fsm.LetterCursor{}, 1); f.Obstacle == api.ExplainTargetMissing {
		r.noRoute = &fsm.ExplainedCause{Kind: f.Obstacle, Count: f.Letters, Name: f.To}
	}
	return r
}

// forwardsLetters reports whether the queue has a dead-letter target or exchange.
func (r *letterReport) forwardsLetters() bool {
	return r.queue.DeadLetterTarget != "" || r.queue.Rules.OrNone().DeadLetterRoute.Set
}

// addRoute adds to the detail of a held queue for what its letters wait. The status is gathered for all users, so
// the sentence is worded with and without names, and hideHeld chooses.
func addRoute(h *api.HeldQueue, y fsm.ExplainedCause) {
	h.Target, h.Detail = guardedName(&y), h.Detail+" "+targetText(&y)+"."
	y.Name, y.Key = hiddenName, hiddenName
	h.PublicDetail += " " + targetText(&y) + "."
}

// offerFunc makes a remedy of a command. loss is what the command deletes.
type offerFunc func(text string, c *remedy.Command, loss string) api.Remedy

// letterRemedies returns the ways to get rid of the dead letters. more says how to get more room instead.
func (r *letterReport) letterRemedies(offer offerFunc, more string) (all []api.Remedy) {
	const most = "Most of the queue is dead letters"
	name := r.queue.Name
	update, explain, from := remedy.Ferry("queue update", name), remedy.Ferry("explain", name), name
	switch {
	case r.noRoute != nil:
		from = r.letters.Name // letters that have reached a target stay there
		all = append(all, offer(most+" that wait for a route. Add the missing binding or queue, which this command names.", explain, ""))
	case r.forwardsLetters(): // they may be retries
		return []api.Remedy{offer(most+" that wait for their target. Free that queue, or "+more+".", explain, "")}
	default:
		all = append(all, offer(most+", which its consumers do not get. Handle them, or "+more+".", remedy.Ferry("dlq list", name), ""))
	}
	if r.queue.Parked > 0 {
		all = append(all, offer("Some are parked among its messages, because the dead-letter queue is full. Remove its limits first.",
			update.Flag("--dlq-max-messages", "0").Flag("--dlq-max-bytes", "0"), ""))
	}
	all = append(all, offer("Redrive them, if the consumers can process them now.", remedy.Ferry("dlq redrive", from).Flag("--all"), ""))
	if ttl := r.shorterTTL(); ttl != "" && r.noRoute == nil { // letters with a route do not expire
		all = append(all, offer("Or let them expire.", update.Flag("--dlq-ttl", ttl),
			"This permanently deletes the dead letters that are older than "+ttl+", now and later."))
	}
	return append(all, offer("Or give up the dead letters.", remedy.Ferry("queue purge", r.letters.Name), "This permanently deletes them, and no other messages."))
}

// shorterTTL returns a dlq-ttl that deletes about the older half of the letters, or "" if the queue's own is no
// longer. It is an hour at least, because it stays, and later letters must last until somebody can read them.
func (r *letterReport) shorterTTL() string {
	ttl := time.Hour
	if oldest := r.letters.OldestReadyMs; oldest != 0 {
		ttl = max(ttl, (time.Since(time.UnixMilli(oldest)) / 2).Truncate(time.Hour))
	}
	if ttl > 3*duration.Day {
		ttl = ttl.Truncate(duration.Day)
	}
	if own := r.queue.Rules.OrNone().DeadLetterTTLMs; own != 0 && own <= uint64(ttl.Milliseconds()) {
		return ""
	}
	return duration.Format(ttl)
}

// remedyLine returns the remedies in one line. Its commands have native names, which need no quotes, so they can
// be pasted from a log in any format.
func (r *letterReport) remedyLine() string {
	var sentences []string
	native := func(text string, c *remedy.Command, loss string) api.Remedy {
		return api.Remedy{Text: text, Command: c.String(), Loss: loss}
	}
	for _, way := range r.letterRemedies(native, "give the nodes more memory or disk space") {
		sentences = append(sentences, strings.TrimSpace(strings.TrimSuffix(way.Text, ".")+" ("+way.Command+"). "+way.Loss))
	}
	return strings.Join(sentences, " ")
}

// letterAdvice returns the remedies of a queue that is mostly dead letters: for the log, and without names for all users.
func letterAdvice(s fsm.View, sh *shard, queue string) (logged, public string) {
	r := readLetters(s, sh, queue)
	logged = r.remedyLine()
	if r.noRoute != nil {
		logged += " " + targetText(r.noRoute)
	}
	r.queue.Name, r.letters.Name = "QUEUE", "QUEUE"+api.DeadLetterSuffix
	clause := func(text string) string { return strings.ToLower(text[:1]) + strings.TrimSuffix(text[1:], ".") }
	return clause(logged), clause(r.remedyLine())
}
