package finding

import (
	"cmp"
	"strings"

	"github.com/ferrymq/ferrymq/client"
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
		k := kind{"dropped " + d.Reason.String(), "queues, topics or exchanges have dropped messages: " + d.Reason.String()}
		f := Finding{Harm: Lost, Key: k.id + " " + d.Name, Link: "dead#drops", kind: k, subject: s.title(d.Name), messages: d.Messages}
		f.Title = f.subject + " has dropped " + words.Plural(d.Messages, "message") + ": " + d.Reason.String()
		f.Aside, f.Detail, f.Remedy = words.Last(max(ago, 0)), "No setting has asked for this: "+d.Reason.Text()+".", d.Reason.Remedy()
		if _, isQueue := s.queue(d.Name); isQueue {
			f.queue, f.Command = d.Name, remedy.Ferry("queue show", d.Name)
		}
		all = append(all, f)
	}
	return all
}

var unroutable = kind{"unroutable", "exchanges or topics have unroutable messages"}

// unroutableMessages returns the findings about messages that have reached no queue. They are only notices,
// because a program may publish events that no other program needs yet.
func unroutableMessages(s *Sample) (all []Finding) {
	for _, u := range s.Unroutable {
		f := Finding{Harm: Notice, Key: unroutable.id + " " + u.Name, Link: cmp.Or(u.Page, "dead#drops"), kind: unroutable, subject: s.title(u.Name), messages: u.Messages}
		f.Title, f.Aside = f.subject+" has dropped "+words.Plural(u.Messages, "unroutable message"), words.Last(s.At.Sub(u.Last))
		f.Detail = "No binding or subscription matches them."
		f.Remedy = "Correct the sender's routing key, or bind a queue for it. An alternate exchange can keep such messages."
		if u.ByDefault() {
			f.Detail, f.Remedy = "Their routing key names no queue.", "Correct the queue's name in the sender, or create that queue."
		}
		for i, sender := range u.Senders[:min(len(u.Senders), membersMax)] {
			if i == 0 {
				f.Aside = sentKeys(sender) + " · " + f.Aside
			}
			f.Detail += "\n" + sentKeys(sender) + ", " + words.Last(s.At.Sub(sender.Last))
		}
		all = append(all, f)
	}
	return all
}

// sentKeys names a sender and its routing keys.
func sentKeys(u client.Use) string {
	var keys []string
	for _, key := range u.Keys {
		keys = append(keys, words.Quote(key))
	}
	if u.MoreKeys {
		keys = append(keys, "…")
	}
	return "key " + strings.Join(keys, ", ") + " from " + words.Name(u.Service.String())
}
