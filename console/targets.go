package console

import (
	"context"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// isTargetFault reports whether a reason says why dead letters cannot be moved to their target.
func isTargetFault(r client.Reasoned) bool {
	return slices.Contains([]string{api.ExplainTargetMissing, api.ExplainTargetFull, api.ExplainTargetDenied, api.ExplainTargetTooSmall}, r.Kind)
}

// targetFindings returns the queues whose dead letters cannot be moved to their targets.
func targetFindings(ctx context.Context, conn *client.Conn, s *sample) (all []finding) {
	for _, q := range unforwarded(s) {
		e, err := conn.Explain(ctx, q.Name, client.Stale())
		if i := slices.IndexFunc(e.Reasons, isTargetFault); err == nil && i >= 0 {
			all = append(all, finding{
				Level: blocked, Key: "target " + q.Name, Link: queuePath(q.Name), size: q.Ready, Command: remedy.Ferry("explain", q.Name),
				Title: shown(q.Name) + " cannot forward its letters", Detail: shown(e.Reasons[i].Text),
			})
		}
	}
	return all
}

// unforwarded returns the first dead-letter queues that have both letters and a target.
func unforwarded(s *sample) (queues []*client.QueueInfo) {
	hasTarget := map[string]bool{}
	for i := range s.queues { // ordered by name, so a queue comes before its dead-letter queue
		q := &s.queues[i]
		if q.DeadLetterTarget != "" || q.Rules.DeadLetterRoute.Set {
			hasTarget[q.Name] = true
		}
		source, isLetters := strings.CutSuffix(q.Name, api.DeadLetterSuffix)
		if isLetters && hasTarget[source] && q.Ready > 0 && len(queues) < explainMax && s.may(access.Look, q.Name) {
			queues = append(queues, q)
		}
	}
	return queues
}
