package declaration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A change of policies can cost messages. This file finds that out beforehand, so that the user can be warned.
// It computes the update that each queue would get (update.go), runs none, and looks for three kinds of loss:
//
//  1. Dead letters that wait for a route stop waiting (stopsKeepingFailed).
//  2. The new settings delete messages that the queue has now, as they would in any update (package settings).
//  3. The queue deletes its future dead letters, which it has kept or routed so far (AddDropping).
//
// The first two give a sentence for each queue. The third gives one sentence for all queues that are alike.

// Effects is what a change of policies does to the queues and exchanges that exist.
type Effects struct {
	Queues, Exchanges int    // that get an update
	Example           string // one of these queues

	Losses        []string // the messages that it deletes, or no longer keeps, and dead letters that may not fit
	ShorterTTLs   []string // a sentence for each new or lower TTL
	StillExpiring []string // see Update.StillExpiring
}

// Preview returns the effects of a change of the policy p. Without a name, p stands for all policies of its
// virtual host.
//
// It calls change twice, and stores nothing. With an error, it returns the effects that it has found so far.
func Preview(ctx context.Context, conn *client.Conn, p access.Policy, change func(*access.Extras)) (e Effects, _ error) {
	policies, err := conn.Extras(ctx)
	if err != nil {
		return e, err
	}
	before := policies.Clone()
	former, err := ReadFormer(ctx, conn, &before)
	if err != nil {
		return e, err
	}
	var added access.Extras
	change(&added)    // only the policies that the change sets
	change(&policies) // all policies after the change

	var dropping, shorter Tally
	var made settings.NewLetters
	var queueErr error
	visit := func(u *Update) {
		if u.Exchange != nil {
			e.Exchanges++
			return
		}
		e.Queues++
		e.Example = cmp.Or(e.Example, u.queueName())
		if lowers(u.was.Settings.TTL, u.Queue.TTL) {
			shorter.add(u.queueName(), "will let new messages expire after "+duration.Format(max(u.Queue.TTL, u.Queue.MinAge)))
		}
		if text := u.StillExpiring(&u.Queue); text != "" {
			e.StillExpiring = append(e.StillExpiring, fmt.Sprintf("queue %q: %s", u.queueName(), text))
		}
		// u.flags names the settings that change. It is empty if only labels change.
		if len(u.flags) == 0 || queueErr != nil {
			return
		}
		dropping.AddDropping(u, &u.Queue.QueueOptions)
		var texts []string
		texts, queueErr = u.presentLosses(ctx, conn, &made)
		for _, text := range texts {
			e.Losses = append(e.Losses, fmt.Sprintf("queue %q: %s", u.queueName(), text))
		}
	}
	v := vhost.Name(p.Vhost)
	err = Updates(ctx, conn, former.For(namedLike(p)), &policies, &added, v.Prefix(), v.Has, visit)
	e.Losses, e.ShorterTTLs = slices.Concat(e.Losses, dropping.Warnings(), made.Warnings(ctx, conn)), shorter.Warnings()
	return e, cmp.Or(err, queueErr)
}

// Reprieve returns the minimum age to suggest for messages that have a TTL by mistake.
func Reprieve(ttl time.Duration) time.Duration {
	const twoWeeks = 14 * 24 * time.Hour
	return min(max(twoWeeks, 2*ttl), client.MaxTTL)
}

// StillExpiring returns a warning if a queue's TTL is removed or raised while it has messages, and otherwise "".
// These messages keep their expiry, so the warning has the command that saves them. final has the settings that
// the queue ends with.
func (u *Update) StillExpiring(final *settings.Queue) string {
	q := u.was
	waiting := q.Ready + q.Leased + q.Scheduled + q.Retrying
	// A minimum age above a remaining TTL would override it for new messages too.
	age := cmp.Or(final.TTL, Reprieve(q.Settings.TTL))
	if waiting == 0 || !lowers(final.TTL, q.Settings.TTL) || final.MinAge >= age {
		return ""
	}
	text := fmt.Sprintf("up to %s will still expire by the old TTL of %s", api.Count(waiting, "waiting message"), duration.Format(q.Settings.TTL))
	if final.DeadLetterRoute != nil { // it may be a delay queue, which a minimum age would stall
		text += ", and go to the dead-letter exchange. If this is a delay queue, do nothing: the following command would hold its messages for " + duration.Format(age)
	}
	save := remedy.Ferry("queue update", u.Native).Flag("--min-age", duration.Format(age)).InVhost(func(string) string { return u.queueName() })
	return fmt.Sprintf("%s. To keep them, run `%s`. It also overrides the TTLs of single messages, so set it back when the backlog is gone", text, save)
}

// queueName returns the name by which AMQP clients know the queue.
func (u *Update) queueName() string { return vhost.Original(u.Native, u.Queue.Labels) }

// presentLosses describes the messages and dead letters that the queue has now, and can lose by the update.
func (u *Update) presentLosses(ctx context.Context, conn *client.Conn, made *settings.NewLetters) (texts []string, _ error) {
	if u.stopsKeepingFailed() {
		letters, err := conn.Queue(ctx, u.was.DeadLetter)
		if err != nil || letters.Ready > 0 { // in doubt, warn
			texts = append(texts, "its dead letters that wait for a route can be deleted permanently")
		}
	}
	plan, err := settings.Pick(&u.Queue, u.flags...).PlanPart(ctx, conn, u.was, made)
	switch {
	case errors.Is(err, client.ErrNotFound): // the queue was deleted meanwhile
		return texts, nil
	case err != nil:
		return texts, err
	}
	return append(texts, plan.Losses...), nil
}

// stopsKeepingFailed reports whether the update can end the wait of failed messages for a route.
func (u *Update) stopsKeepingFailed() bool {
	return slices.Contains(u.flags, "failure-limit") && !keepsFailed(&u.Queue)
}

// keepsFailed reports whether a queue keeps the failed messages that it cannot route.
//
// A message that reaches the failure limit goes to the dead-letter exchange. If it has no route there, a quorum
// queue deletes it, as RabbitMQ does. It waits instead while a policy has the key "failure-limit", or the queue
// keeps rejected messages. See keepsFailed in package fsm.
func keepsFailed(q *settings.Queue) bool {
	_, hasKey := PolicyOf(q.Labels).Settings.Get("failure-limit")
	return q.DeadLetterRoute == nil || !IsQuorum(q.Labels) || hasKey || q.KeepRejected
}

// AddDropping counts the queue of an update if it has kept or routed its dead letters so far, and will delete them.
// final has the options that the queue ends with. These are the update's own, unless a file of definitions
// changes the queue too.
func (t *Tally) AddDropping(u *Update, final *client.QueueOptions) {
	if !dropsLetters(&u.Queue.QueueOptions) || !dropsLetters(final) {
		return
	}
	hasRouted := u.was.Rules.DeadLetterRoute.Set
	hasKept := !u.was.Rules.DropDeadLetters || u.was.Rules.KeepRejected
	switch {
	case hasRouted:
		t.add(u.queueName(), "will have no dead-letter exchange, and delete rejected and expired messages")
	case hasKept:
		t.add(u.queueName(), fmt.Sprintf("will delete the rejected messages from now on: to go on keeping them, give a policy the key %q:true", policy.KeepRejected))
	}
}

// dropsLetters reports whether a queue neither keeps nor forwards its rejected and expired messages.
func dropsLetters(o *client.QueueOptions) bool {
	return o.DropDeadLetters && !o.KeepRejected && o.DeadLetterRoute == nil && o.DeadLetterTarget == ""
}
