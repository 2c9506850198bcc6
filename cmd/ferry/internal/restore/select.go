package restore

import (
	"fmt"
	"math"
	"strings"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// MessagesOf returns the number of messages in a queue.
func MessagesOf(q *api.QueueInfo) uint64 {
	return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked
}

// selects reports whether a pattern selects a queue. It selects the dead-letter queue together with
// its queue.
func selects(pattern, queue string) bool {
	return pattern == "" || pattern == queue || api.FilterMatches(pattern, strings.TrimSuffix(queue, api.DeadLetterSuffix))
}

// namesMax is how many names of queues an error lists.
const namesMax = 20

// Select returns the queues of a backup that a pattern selects.
func Select(s *fsm.State, pattern string) ([]api.QueueInfo, error) {
	all, _ := s.Queues("", "", math.MaxInt)
	var selected []api.QueueInfo
	var names []string
	for _, q := range all {
		if selects(pattern, q.Name) {
			selected = append(selected, q)
		}
		if q.DeadLetter != "" {
			names = append(names, q.Name)
		}
	}
	if len(selected) > 0 || pattern == "" {
		return selected, nil
	}
	text := "it has none"
	if n := len(names); n > 0 {
		text = "it has " + strings.Join(names[:min(n, namesMax)], ", ")
		if n > namesMax {
			text += fmt.Sprintf(" and %d others", n-namesMax)
		}
	}
	return nil, fmt.Errorf("%w: no queue of the backup matches %q; %s", ErrNotFound, pattern, text)
}
