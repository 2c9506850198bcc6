// Package feed decides whether a subscription, dead-letter target, binding, alternate exchange,
// schedule or history is stopped, and words the warning about it.
//
// Each of these feeds puts messages somewhere with the rights of its owner, and stops while the owner
// lacks one. The package has no state. Results of the state machine depend on Stops, Lasts and Succession, so a
// change of these needs a new machine version.
package feed

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Feed is one of the seven types that follow.
type Feed interface {
	allows(rules *access.Rules, user string) bool
	describe(owner string) (kind, string)
}

// Stops reports whether an owner lacks a right that a feed needs. A feed with the owner "" never stops.
// It is older than the first user, or has outlasted its owner's rights.
func Stops(f Feed, owner string, rules *access.Rules) bool {
	return owner != "" && rules.HasUsers() && !f.allows(rules, owner)
}

// Lasts reports whether a feed is a binding, alternate or dead-letter exchange that works, and would reach no
// further queue without its owner. A change of users that keeps routes removes the owner of such a feed
// instead of stopping it.
func Lasts(f Feed, owner string, rules *access.Rules) bool {
	switch f := f.(type) {
	case Binding, Alternate:
	case Target:
		if !f.Route.Set || (f.followsLetters() && !f.reachesAll(rules.User(owner))) {
			return false
		}
	default:
		return false
	}
	return !Stops(f, owner, rules)
}

// IsOrphan reports whether a restore passes a feed to the built-in administrator: it worked with the saved users,
// and its owner is missing now. A schedule stays stopped, or a rehearsal would run jobs. So does a dead-letter
// exchange that would then reach further queues.
func IsOrphan(f Feed, owner string, saved, now *access.Rules) bool {
	switch f := f.(type) {
	case Schedule:
		return false
	case Target:
		if f.Route.Set && !Lasts(f, owner, saved) {
			return false
		}
	}
	return now.User(owner) == nil && Stops(f, owner, now) && !Stops(f, owner, saved)
}

// Subscription copies messages from a topic.
type Subscription struct {
	Queue, Topic string
	Required     bool
}

func (s Subscription) allows(rules *access.Rules, user string) bool {
	return rules.MaySubscribe(user, s.Topic, s.Required)
}

func (s Subscription) describe(owner string) (kind, string) {
	return subscription, fmt.Sprintf("%s (topic %s, owner %s)", s.Queue, s.Topic, owner)
}

// Target forwards the dead letters of a queue, either to the queue To or by a route.
type Target struct {
	Queue, To string
	Route     api.DeadLetterRoute
}

func (t Target) allows(rules *access.Rules, user string) bool {
	letters := t.Queue + api.DeadLetterSuffix
	if !t.Route.Set {
		return rules.MayMove(user, letters, t.To)
	}
	to := t.keyQueue()
	return rules.MayForward(user, letters, t.Route.Exchange) && (to == "" || rules.May(user, access.ToQueue, to))
}

// keyQueue returns the queue that the key of a route through the default exchange names, or "".
func (t Target) keyQueue() string {
	switch {
	case t.Route.Exchange != "" || !t.Route.HasKey:
		return ""
	case t.Route.Key == vhost.Original(t.Queue, nil): // no AMQP name may map to it
		return t.Queue
	}
	return vhost.Of(t.Queue).Map(t.Route.Key)
}

// followsLetters reports whether the keys of each letter name its queues, which are in the vhost of t.Queue.
func (t Target) followsLetters() bool {
	return t.Route.Set && t.Route.Exchange == "" && !t.Route.HasKey
}

// reachesAll reports whether a user may publish to every queue that the key of a letter can name.
func (t Target) reachesAll(u *access.User) bool {
	return u.MayAll(access.ToQueue, access.AllUnder(vhost.Of(t.Queue).Prefix())) && u.May(access.ToQueue, t.Queue)
}

// ReachesNone reports whether the owner lacks the right for every letter, although Stops may be false.
func (t Target) ReachesNone(rules *access.Rules, owner string) bool {
	return t.followsLetters() && !rules.MaySomeUnder(owner, access.ToQueue, vhost.Of(t.Queue).Prefix())
}

// Narrows reports whether some letters could stop if a user replaced the owner, although the target would
// not. Through the default exchange without a key, each letter needs the right on its own queues.
func (t Target) Narrows(rules *access.Rules, owner, user string) bool {
	if !t.followsLetters() || Stops(t, owner, rules) {
		return false
	}
	patterns := []string{access.All}
	if u := rules.User(owner); u != nil && !u.Admin {
		patterns = u.Publish
	}
	return slices.ContainsFunc(patterns, func(entry string) bool {
		given, pattern := access.Publish.Split(entry)
		return given != access.ToExchange && !rules.User(user).MayAll(access.ToQueue, pattern)
	})
}

func (t Target) describe(owner string) (kind, string) {
	to := "target " + t.To
	if t.Route.Set {
		to = t.Route.Text()
	}
	return target, fmt.Sprintf("%s (%s, owner %s)", t.Queue, to, owner)
}

// Binding passes messages from an exchange on.
type Binding api.Binding

func (b Binding) allows(rules *access.Rules, user string) bool {
	return rules.MayBind(user, b.Source, b.Destination)
}

func (b Binding) describe(owner string) (kind, string) {
	to := "queue"
	if b.ToExchange {
		to = "exchange"
	}
	return binding, fmt.Sprintf("%s to %s %s (key %q, owner %s)", b.Source, to, b.Destination, b.Key, owner)
}

// Redrive passes the messages for the missing queue of an SNS subscription to the queue of its RedrivePolicy.
type Redrive struct{ Topic, Queue, To string }

func (r Redrive) allows(rules *access.Rules, user string) bool {
	return rules.May(user, access.ToQueue, r.To)
}

func (r Redrive) describe(owner string) (kind, string) {
	return binding, fmt.Sprintf("%s to queue %s (RedrivePolicy for %s, owner %s)", r.Topic, r.To, r.Queue, owner)
}

// Alternate passes the messages that match no binding of an exchange to another exchange.
type Alternate struct{ Exchange, To string }

func (a Alternate) allows(rules *access.Rules, user string) bool {
	return rules.May(user, access.Declare, a.Exchange) && rules.May(user, access.Consume, a.Exchange) && rules.May(user, access.ToExchange, a.To)
}

func (a Alternate) describe(owner string) (kind, string) {
	return alternate, fmt.Sprintf("%s (alternate %s, owner %s)", a.Exchange, a.To, owner)
}

// Schedule publishes to a queue or topic.
type Schedule struct{ Name, To string }

func (s Schedule) allows(rules *access.Rules, user string) bool { return rules.MaySchedule(user, s.To) }

func (s Schedule) describe(owner string) (kind, string) {
	return schedule, fmt.Sprintf("%s to %s (owner %s)", s.Name, s.To, owner)
}

// History keeps the messages of a queue, topic or exchange.
type History struct{ Source string }

func (h History) allows(rules *access.Rules, user string) bool {
	return rules.May(user, access.Manage, h.Source) && rules.May(user, access.Consume, h.Source)
}

func (h History) describe(owner string) (kind, string) {
	return history, fmt.Sprintf("%s%s (owner %s)", h.Source, api.HistorySuffix, owner)
}

type kind int

const (
	subscription kind = iota
	target
	binding
	alternate
	schedule
	history
)

var kinds = [...]struct{ name, effect, remedy string }{
	subscription: {"subscription", "miss all new messages",
		"subscribe again as another user (ferry topic subscribe TOPIC QUEUE --if-missing, with the same --filter and --required)"},
	target: {"dead-letter target", "get no further letters",
		"set it again as another user (ferry queue update QUEUE --dead-letter-to TARGET; with a dead-letter exchange, declare the queue again)"},
	binding: {"binding", "pass no further messages", "bind again as another user (ferry exchange bind)"},
	alternate: {"alternate exchange", "get no further messages",
		"create its exchange again as another user (ferry exchange create NAME --alternate ALTERNATE --if-missing)"},
	schedule: {"schedule", "publish no further messages", "resume it as another user (ferry cron resume NAME)"},
	history:  {"message history", "miss all new messages", "set its age again as another user (ferry keep NAME --for AGE)"},
}

// namedMax is the number of feeds of each kind that a Warning names.
const namedMax = 50

// Warning lists feeds that stop, or get another owner. The zero value is empty.
type Warning [len(kinds)]struct {
	count int
	lines []string
}

// Check adds a feed if the rules stop it.
func (w *Warning) Check(f Feed, owner string, rules *access.Rules) {
	if Stops(f, owner, rules) {
		w.Add(f, owner)
	}
}

// Add adds a feed.
func (w *Warning) Add(f Feed, owner string) {
	k, line := f.describe(owner)
	if w[k].count++; w[k].count <= namedMax {
		w[k].lines = append(w[k].lines, line)
	}
}

// Text returns the feeds by kind, with the effect and the way out, or "". Each line ends with a newline.
// stop is the verb, such as "would stop and".
func (w *Warning) Text(stop string) string {
	return w.text(func(k int) (string, string) {
		return stop + " " + kinds[k].effect, "to give one a new owner, " + kinds[k].remedy
	})
}

// OrphansText is like Text, for the feeds of IsOrphan.
func (w *Warning) OrphansText() string {
	return w.text(func(int) (string, string) {
		return "will go on with the owner " + access.AdminUser + ", in place of a user who is missing here",
			"if its owner was removed on purpose after the backup, remove it too"
	})
}

// text lists the feeds of each kind between two phrases.
func (w *Warning) text(around func(k int) (effect, remedy string)) string {
	var b strings.Builder
	for k, found := range w {
		if found.count == 0 {
			continue
		}
		effect, remedy := around(k)
		fmt.Fprintf(&b, "%s %s:\n  %s\n", api.Count(found.count, kinds[k].name), effect, strings.Join(found.lines, "\n  "))
		if found.count > namedMax {
			fmt.Fprintf(&b, "  and %d more\n", found.count-namedMax)
		}
		fmt.Fprintln(&b, remedy)
	}
	return b.String()
}
