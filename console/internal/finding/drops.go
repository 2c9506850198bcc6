package finding

import (
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// unaskedDrops returns the findings about messages that were dropped although no setting has asked for it.
func unaskedDrops(s *Sample) (all []Finding) {
	for _, d := range s.Drops {
		ago := s.At.Sub(d.Last)
		if d.Reason.Asked() || d.Reason == api.DropMissed || ago > missedShown { // lostMessages has the missed ones
			continue
		}
		k := kind{"dropped " + d.Reason.String(), "places have dropped messages: " + d.Reason.String()}
		f := Finding{Harm: Lost, Key: k.id + " " + d.Name, Link: "dead#drops", kind: k, subject: s.title(d.Name), messages: d.Messages}
		f.Title = f.subject + " has dropped " + words.Plural(d.Messages, "message") + ": " + d.Reason.String()
		f.Aside, f.Detail, f.Remedy = "the last "+words.Ago(max(ago, 0)), "No setting has asked for this: "+d.Reason.Text()+".", d.Reason.Remedy()
		if _, isQueue := s.queue(d.Name); isQueue {
			f.queue, f.Command = d.Name, remedy.Ferry("queue show", d.Name)
		}
		all = append(all, f)
	}
	return all
}
