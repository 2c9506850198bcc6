package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// stoppingShownMax is the number of queues of each kind that the error of checkOwners names.
const stoppingShownMax = 50

// stopping lists the subscriptions, dead-letter targets, bindings or schedules that would stop.
type stopping struct {
	count int
	lines strings.Builder
}

func (s *stopping) add(format string, args ...any) {
	if s.count++; s.count <= stoppingShownMax {
		fmt.Fprintf(&s.lines, "  "+format+"\n", args...)
	}
}

// err returns client.ErrInUse with the list, or nil if it is empty.
func (s *stopping) err(kind, effect, remedy string) error {
	if s.count == 0 {
		return nil
	}
	list := s.lines.String()
	if s.count > stoppingShownMax {
		list += fmt.Sprintf("  and %d more\n", s.count-stoppingShownMax)
	}
	return fmt.Errorf("%w: %s would stop %s:\n%sto keep one, first %s; to stop them, give --force",
		client.ErrInUse, api.Count(s.count, kind), effect, list, remedy)
}

// checkOwners returns client.ErrInUse with the subscriptions, dead-letter targets, bindings and schedules that a change of
// the users would stop. Session subscriptions do not count: they end with their sessions. A shard that
// does not answer must not prevent a revocation.
func (a *app) checkOwners(ctx context.Context, conn *client.Conn, before []byte, after *access.Document) error {
	old, err := access.Compile(0, before)
	if err != nil {
		return err
	}
	next, err := access.Compile(0, after.Encode())
	if err != nil {
		return fmt.Errorf("%w: %w", client.ErrInvalid, err)
	}
	if users, _ := next.Revoked(old); len(users) == 0 {
		return nil
	}
	var subscriptions, targets stopping
	var unchecked []string
	owned := map[string]bool{}
	for q, err := range conn.Queues(ctx, "", client.MissingShards(&unchecked)) {
		if err != nil {
			return err
		}
		if q.Rules.Owned {
			owned[q.Name] = true
		}
		if q.Owner != "" && !q.Stopped && !q.Session && !next.MaySubscribe(q.Owner, q.Topic, q.Required) {
			subscriptions.add("%s (topic %s, owner %s)", q.Name, q.Topic, q.Owner)
		}
		if owner, target := q.DeadLetterOwner, q.DeadLetterTarget; target != "" && old.MayMove(owner, q.DeadLetter, target) && !next.MayMove(owner, q.DeadLetter, target) {
			targets.add("%s (target %s, owner %s)", q.Name, target, owner)
		}
		if owner, route := q.DeadLetterOwner, q.Rules.DeadLetterRoute; route.Set &&
			old.MayForward(owner, q.DeadLetter, route.Exchange) && !next.MayForward(owner, q.DeadLetter, route.Exchange) {
			targets.add("%s (%s, owner %s)", q.Name, route.Text(), owner)
		}
	}
	ofBindings := checkBindingOwners(ctx, conn, next, owned, &unchecked)
	ofSchedules := checkScheduleOwners(ctx, conn, next, &unchecked)
	if len(unchecked) > 0 {
		a.say("Subscriptions may stop in the shards that did not answer: %s. So may dead-letter targets, bindings and schedules.", strings.Join(unchecked, ", "))
	}
	return errors.Join(
		subscriptions.err("subscription", "and miss all new messages",
			"subscribe again as another user (ferry topic subscribe TOPIC QUEUE --if-missing, with the same --filter and --required)"),
		targets.err("dead-letter target", "and get no further letters",
			"set it again as another user (ferry queue update QUEUE --dead-letter-to TARGET)"),
		ofBindings, ofSchedules)
}

// checkScheduleOwners is the part of checkOwners for schedules. It adds the shards that do not answer to unchecked.
func checkScheduleOwners(ctx context.Context, conn *client.Conn, next *access.Rules, unchecked *[]string) error {
	var schedules stopping
	for s, err := range conn.Schedules().List(ctx, client.ScheduleFilter{}, client.MissingShards(unchecked)) {
		if errors.Is(err, client.ErrUnsupported) { // before machine version 3
			return nil
		}
		if err != nil {
			return err
		}
		if s.Owner != "" && !s.Stopped && !s.Paused && !next.MaySchedule(s.Owner, s.Target) {
			schedules.add("%s to %s (owner %s)", s.Name, s.Target, s.Owner)
		}
	}
	return schedules.err("schedule", "and publish no further messages", "resume it as another user (ferry cron resume NAME)")
}

// checkBindingOwners is the part of checkOwners for bindings and alternate exchanges. Bindings of owned
// queues do not count: they end with their sessions. It adds the shards that do not answer to unchecked.
func checkBindingOwners(ctx context.Context, conn *client.Conn, next *access.Rules, owned map[string]bool, unchecked *[]string) error {
	var bindings, alternates stopping
	for e, err := range conn.Exchanges(ctx, "", client.MissingShards(unchecked)) {
		if errors.Is(err, client.ErrUnsupported) { // before machine version 3
			return nil
		}
		if err != nil {
			return err
		}
		if e.Owner != "" && !e.Stopped && !next.MayMove(e.Owner, e.Name, e.Alternate) {
			alternates.add("%s (alternate %s, owner %s)", e.Name, e.Alternate, e.Owner)
		}
		if e.Bindings == 0 {
			continue
		}
		for b, err := range conn.Bindings(ctx, client.BindingFilter{Source: e.Name}) {
			if err != nil && !errors.Is(err, client.ErrNotFound) {
				return err
			}
			if b.Owner != "" && !b.Stopped && (b.ToExchange || !owned[b.Destination]) && !next.MayBind(b.Owner, b.Source, b.Destination) {
				bindings.add("%s to %s (key %q, owner %s)", b.Source, destinationText(b.Binding), b.Key, b.Owner)
			}
		}
	}
	return errors.Join(
		bindings.err("binding", "and pass no further messages", "bind again as another user (ferry exchange bind)"),
		alternates.err("alternate exchange", "and get no further messages",
			"create its exchange again as another user (ferry exchange create NAME --alternate ALTERNATE --if-missing)"))
}
