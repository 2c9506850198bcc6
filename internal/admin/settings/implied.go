package settings

import (
	"maps"

	"github.com/ferrymq/ferrymq/client"
)

// A queue that AMQP has declared deletes its dead letters, and makes none of expired messages. An update that is meant
// to keep messages would then have no effect. So it also switches on the setting that it needs, unless the user has
// decided on that.

// withImplied returns the change of a queue with the setting that it needs, and a note that names that setting.
func (c Change) withImplied(was *client.QueueInfo) (_ Change, notes []string) {
	const expired, keep, group = "expired-to-dlq", "keep-rejected", "group-failure"
	next, err := c.Over(*was)
	if err != nil { // the plan returns it
		return c, nil
	}
	deletes := next.Rules.DropDeadLetters && !next.Rules.KeepRejected && !forwards(&next) && !c.has(keep) && !c.has("drop-dead-letters")
	getsExchange := was.AMQPDeclaration != "" && next.Rules.DeadLetterRoute.Set && !forwards(was)
	switch {
	case deletes && c.has(expired) && next.Settings.ExpiredDead:
		return c.switchOn(keep, expired, "these messages")
	case deletes && c.has(group) && next.Settings.GroupFailure == client.GroupPark:
		return c.switchOn(keep, group, "a rejected message, and leave a gap in its group")
	case getsExchange && !c.has(expired) && !next.Settings.ExpiredDead:
		return c.switchOn(expired, Exchange.Flag, "expired messages")
	}
	return c, nil
}

// switchOn adds a flag that the given flag cause needs. lost is what the queue would delete without it.
func (c Change) switchOn(flag, cause, lost string) (_ Change, notes []string) {
	c.Values = maps.Clone(c.Values)
	c.Values[ByFlag(flag)] = true
	return c, []string{c.name(cause) + ": it also switches on " + c.name(flag) + ", because the queue would delete " + lost}
}
