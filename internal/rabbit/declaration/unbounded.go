package declaration

import (
	"context"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A policy that keeps dead letters can defeat the length limit of a queue: the messages that overflow stay in
// its dead-letter queue. This file warns of such queues.

// Unbounded warns of the queues of a virtual host in which a policy defeats the length limit of an argument or policy.
func Unbounded(ctx context.Context, conn *client.Conn, v vhost.Name) (warnings []string, _ error) {
	hasBothKeys := func(q *client.QueueInfo) bool {
		return strings.Contains(q.AMQPDeclaration, policy.DropDead) && strings.Contains(q.AMQPDeclaration, policy.MaxLength)
	}
	x, err := conn.Extras(ctx)
	hasKey := func(p access.Policy) bool {
		return v.Is(p.Vhost) && strings.Contains(string(p.Definition), policy.DropDead)
	}
	if err != nil || !slices.ContainsFunc(x.Policies, hasKey) { // saves a pass over all queues
		return nil, err
	}
	var unbounded Tally
	err = eachSelected(ctx, conn, v.Prefix(), v.Has, hasBothKeys, func(q *client.QueueInfo, labels map[string]string) error {
		unbounded.AddUnbounded(q.Name, settings.Of(q), labels)
		return nil
	})
	return unbounded.Warnings(), err
}

// AddUnbounded counts a queue if its policy defeats its length limit.
func (t *Tally) AddUnbounded(native string, q *settings.Queue, labels map[string]string) {
	if keepsOverflow(native, q, labels) {
		t.add(vhost.Original(native, labels), policy.OverflowWarning)
	}
}

func keepsOverflow(native string, q *settings.Queue, labels map[string]string) bool {
	return policy.ReadLabels(native, labels).KeepsOverflow(
		api.QueueSettings{MaxMessages: q.MaxMessages, MaxBytes: q.MaxBytes, Overflow: api.Overflow(q.Overflow), DLQMessages: q.DLQMessages, DLQBytes: q.DLQBytes},
		api.QueueOptions{DeadLetterTarget: q.DeadLetterTarget, Rules: q.Rules()})
}
