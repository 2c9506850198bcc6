package finding

import (
	"cmp"

	"github.com/ferrymq/ferrymq/console/internal/status"
)

// badges name the findings whose harm alone would say too little.
var badges = map[kind]string{grows: "backlog grows", old: "old messages", dead: "dead letters", full: "near its limit", failing: "consumer fails"}

// Queue returns the native name of the queue that the finding is about, or "".
func (f Finding) Queue() string { return f.queue }

// Badge returns a word or two for a queue with this finding, in the finding's colour. A state of the queue
// with that colour comes first, because it names the cause.
func (f Finding) Badge(q status.Queue) status.State {
	harm := f.Harm.Label()
	if s := q.Shown(); s.Class == harm.Class {
		return s
	}
	if f.Harm == Lost {
		harm.Text = "messages lost"
	}
	return status.State{Text: cmp.Or(f.badge, badges[f.kind], harm.Text), Class: harm.Class}
}
