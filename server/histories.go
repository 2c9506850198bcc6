package server

import (
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/transport/api"
)

// historyWarning returns the texts of the warning about the limits of histories, or "". They have no names, because
// every user can read the status.
func historyWarning(shards []broker.HistoryLimits, now time.Time) (problem, remedy string) {
	for _, l := range shards {
		// The free disk space varies, so a limit that has just fitted gets some slack.
		if slack := (api.HistorySize{Bytes: l.Room.Max.Bytes / 8}); l.Room.Taken.Exceeds(l.Room.Max.Plus(slack)) {
			return "the limits of the histories add up to more than a third of a node's disk or of its memory for messages, so queues may be held early",
				"list them with ferry keep, and lower one with ferry keep NAME --max-bytes SIZE --max-memory SIZE"
		}
		for _, q := range l.Histories {
			if h := q.History; h.NearsLimit(now) {
				return fmt.Sprintf("a history keeps its messages for about %s of %s, because it reaches a limit of size first",
						keep.Age(h.Reach(now)), keep.Age(time.Duration(h.Settings.AgeMs)*time.Millisecond)),
					"find it with ferry keep, and raise its --max-bytes or --max-memory, or lower its --for"
			}
		}
	}
	return "", ""
}
