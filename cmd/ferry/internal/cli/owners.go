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

// stopping lists the subscriptions or dead-letter targets that would stop.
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

// checkOwners returns client.ErrInUse with the subscriptions and dead-letter targets that a change of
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
	for q, err := range conn.Queues(ctx, "", client.MissingShards(&unchecked)) {
		if err != nil {
			return err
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
	if len(unchecked) > 0 {
		a.say("Subscriptions may stop in the shards that did not answer: %s. So may dead-letter targets.", strings.Join(unchecked, ", "))
	}
	return errors.Join(
		subscriptions.err("subscription", "and miss all new messages",
			"subscribe again as another user (ferry topic subscribe TOPIC QUEUE --if-missing, with the same --filter and --required)"),
		targets.err("dead-letter target", "and get no further letters",
			"set it again as another user (ferry queue update QUEUE --dead-letter-to TARGET)"))
}
