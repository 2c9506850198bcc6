package broker

import (
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the part of an explanation (explain.go) that says why dead letters do not reach their target.

// routeReasons returns why the dead letters of a queue stay in its dead-letter queue. name is that of either queue.
//
// The leader's forwarder moves dead letters on, either straight to a target queue or through an exchange
// ("routed"). It remembers the obstacles of its last attempt that the state does not show. They may be
// outdated, so routeReasons compares them with the state.
func routeReasons(s fsm.View, sh *shard, name string) (reasons []transport.ExplainReason) {
	id, _ := s.QueueID(strings.TrimSuffix(name, api.DeadLetterSuffix))
	for _, o := range sh.forwarder.Obstacles(id) {
		// f is what the state says about the letters now. Only its summary is needed, so one letter is enough.
		f, _ := s.Forwarding(id, fsm.LetterCursor{}, 1)
		y := fsm.ExplainedCause{Kind: o.Kind, Count: f.Letters, Name: o.Name, Key: o.Key, Shard: o.Shard, Note: f.Owner, Routed: o.Letters == 0}
		// The obstacles no longer count if the letters are gone, or if the queue has switched between a target queue
		// and an exchange. Nor do they count if the state shows an obstacle, which reasonsOf reports.
		if f.Letters == 0 || f.Route.Set != y.Routed || f.Obstacle != "" {
			return nil
		}
		if !y.Routed {
			y.Count = min(y.Count, o.Letters) // only the letters whose deduplication IDs are taken
		}
		reasons = append(reasons, transport.ExplainReason{Kind: y.Kind, Count: y.Count, Name: y.Name, Text: reasonText(&y)})
	}
	return reasons
}

// targetFault returns why dead letters cannot be moved to their target, and the way out.
func targetFault(y *fsm.ExplainedCause) string {
	if y.Kind == api.ExplainTargetHeld {
		return "it is held, because it takes too much of the disk or the memory. Consume its messages, or give it a length limit"
	}
	if y.Routed { // the letters go through an exchange
		return routeFault(y)
	}
	switch y.Kind {
	case api.ExplainTargetMissing:
		return "the shard has no such queue. Create it, or change the target"
	case api.ExplainTargetFull:
		return "it is full. Consume its messages, or raise its limits"
	case api.ExplainTargetTaken:
		return "it has unique jobs, and other messages there have their deduplication IDs. They follow when those are done"
	case api.ExplainTargetDenied:
		return "the user " + y.Note + ", who set it, lacks a right (manage and consume on this queue, publish on the target). " +
			"Give the right back, or set the target again as a user who has it"
	}
	return "its limit in bytes is below the size of each. Raise the limit, or redrive them to another queue" // ExplainTargetTooSmall
}

// withKey comes before the quoted key of a letter that has no route.
const withKey = " with the key "

// letterKey returns the words that name the routing key of a dead letter without a route, or "".
func letterKey(y *fsm.ExplainedCause) string {
	if y.Kind != api.ExplainTargetMissing || !y.Routed {
		return ""
	}
	return withKey + strconv.Quote(y.Key)
}

// hideLetterKey removes the words of letterKey from a reason, unless the user has a right on the exchange. A
// key for the default exchange names a queue, and needs a right on that queue.
func hideLetterKey(r rights, y *transport.ExplainReason) {
	before, rest, _ := strings.Cut(y.Text, withKey)
	quoted, err := strconv.QuotedPrefix(rest)
	if y.Kind != api.ExplainTargetMissing || err != nil { // the text has no key
		return
	}
	name := y.Name
	if name == fsm.DefaultExchangeName {
		name, _ = strconv.Unquote(quoted) // QuotedPrefix has checked it
	}
	if r.shown(name) == hiddenName { // the user has no right on the name
		y.Text = before + rest[len(quoted):]
	}
}

// routeFault is like targetFault, for letters that go through an exchange.
func routeFault(y *fsm.ExplainedCause) string {
	switch y.Kind {
	case api.ExplainTargetFull:
		return "this queue behind the dead-letter exchange is full, or too small for a letter. Consume its messages, or raise its limits"
	case api.ExplainTargetAlarm:
		return "their copies need room, and the leader has an alarm. They follow when it ends. If they fill the node themselves, let a worker handle the dead-letter queue, or raise --memory-limit"
	case api.ExplainTargetDenied:
		return "the user " + y.Note + ", who set the dead-letter exchange, lacks a right (consume on this queue, publish on the target). " +
			"Give the right back, or set the exchange again as a user who has it"
	}
	if y.Shard != "" { // from here on the kind is ExplainTargetMissing
		return "it leads to the shard " + y.Shard + ", and a letter cannot leave its own. Change the dead-letter exchange or its key, or move the letter"
	}
	return "a letter has no route: its queue or binding is missing or stopped, or too many bindings match. " +
		"Bind a queue for it, change the dead-letter exchange, or move the letter"
}
