package fsm

import (
	"strings"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// amend parses the commands of operators for messages.
func (l *scriptLine) amend(h command.OpHeader) *command.Amend {
	actions := map[string]api.AmendAction{"remove": api.AmendDelete, "move": api.AmendMove, "requeue": api.AmendRequeue, "schedule": api.AmendSchedule, "edit": api.AmendEdit}
	a := &command.Amend{OpHeader: h, Queue: l.word(2), Action: actions[l.words[0]], To: l.text("to"),
		AtMillis: int64(l.num("at", 0)), Reset: l.flag("reset")}
	if a.Action == api.AmendEdit {
		var m record.Message
		m.Body, m.GroupKey = append([]byte(l.text("body")), make([]byte, l.num("size", 0))...), l.text("group")
		m.DedupID = l.text("id")
		a.Record, _ = record.Append(nil, &m)
	}
	for i, w := range l.words[3:] {
		p := strings.Split(w, "-")
		if len(p) != 3 {
			continue
		}
		l.word(3 + i)
		a.Items = append(a.Items, api.AmendItem{Place: l.parse(p[0]), Index: l.parse(p[1]) + l.r.shifted, Position: uint32(l.parse(p[2]))})
	}
	if !l.flag("without-ids") { // as the leader does
		a.DedupIDs = l.r.s.RecordsToIdentify(a).DedupIDs()
		a.Priorities = l.r.s.RecordsToRank(a).Priorities()
	}
	return a
}
