package broker

import (
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the part of an explanation (explain.go) that says why dead letters do not reach their target.

// routeCauses returns why the dead letters of a queue stay in its dead-letter queue. name is that of either queue.
//
// The leader's forwarder moves dead letters on, either straight to a target queue or through an exchange
// ("routed"). It remembers the obstacles of its last attempt that the state does not show. They may be
// outdated, so routeCauses compares them with the state.
func routeCauses(s fsm.View, sh *shard, name string) (causes []fsm.ExplainedCause) {
	id, _ := s.QueueID(strings.TrimSuffix(name, api.DeadLetterSuffix))
	for _, o := range sh.forwarder.Obstacles(id) {
		// f is what the state says about the letters now. Only its summary is needed, so one letter is enough.
		f, _ := s.Forwarding(id, fsm.LetterCursor{}, 1)
		y := fsm.ExplainedCause{Kind: o.Kind, Count: f.Letters, Name: o.Name, Key: o.Key, Shard: o.Shard, Note: f.Owner, Routed: o.Letters == 0}
		// The obstacles no longer count if the letters are gone, or if the queue has switched between a target queue
		// and an exchange. Nor do they count if the state shows an obstacle, which fsm.View.Explain reports.
		if f.Letters == 0 || f.Route.Set != y.Routed || f.Obstacle != "" {
			return nil
		}
		if e, _ := s.Exchanges().Get(o.Name); y.Routed && s.Version() >= command.VersionMarks {
			y.ToSNS = isSNSTopic(&e.Exchange)
		}
		if !y.Routed {
			y.Count = min(y.Count, o.Letters) // only the letters whose deduplication IDs are taken
		}
		causes = append(causes, y)
	}
	return causes
}

// targetText puts an obstacle of dead letters into words.
func targetText(y *fsm.ExplainedCause) string {
	target := y.Name
	if y.Kind == api.ExplainTargetMissing && y.Routed && y.Key != hiddenName {
		target += " with the key " + strconv.Quote(y.Key)
	}
	return api.Count(y.Count, "dead letter") + " cannot be moved to the target " + target + ": " + targetFault(y)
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
	if y.ToSNS { // from here on the kind is ExplainTargetMissing
		return "it is a topic of SNS, which takes messages only through SNS. Change the dead-letter exchange, or move the letter"
	}
	if y.Shard != "" {
		return "it leads to the shard " + y.Shard + ", and a letter cannot leave its own. Change the dead-letter exchange or its key, or move the letter"
	}
	return "a letter has no route: its queue or binding is missing or stopped, or too many bindings match. " +
		"Bind a queue for it, change the dead-letter exchange, or move the letter"
}
