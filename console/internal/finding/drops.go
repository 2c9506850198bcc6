package finding

import (
	"cmp"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

const historiesPage = "histories"

var historyStopped = kind{"history stopped", "histories have missed messages"}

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
		} else if source, isHistory := strings.CutSuffix(d.Name, api.HistorySuffix); isHistory && d.Reason == api.DropStopped {
			f.kind, f.subject, f.Link, f.Command = historyStopped, s.title(source), historiesPage, remedy.Ferry("keep", source)
			f.Title = "The history of " + f.subject + " has missed " + words.Plural(d.Messages, "message")
			f.Detail = "Its owner lacked the right manage or consume on the source. Queues have got these messages, but no replay can."
			f.Remedy = "Give the right back, or save the limits of the history as a user who has it."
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
		f.Detail, f.Remedy = unroutableAdvice(u)
		f.Remedy += " " + u.Ends()
		for i, sender := range u.Senders[:min(len(u.Senders), membersMax)] {
			if i == 0 {
				f.Aside = sentBy(u, sender) + " · " + f.Aside
			}
			f.Detail += "\n" + sentBy(u, sender) + ", " + words.Last(s.At.Sub(sender.Last))
		}
		all = append(all, f)
	}
	return all
}

// unroutableAdvice returns why messages have reached no queue, and what to do about it.
func unroutableAdvice(u status.Unroutable) (cause, advice string) {
	const noMatch, alternate = "No binding or subscription matched them.", " An alternate exchange can keep such messages."
	switch {
	case u.ByDefault():
		return "Their routing key names no queue.", "Correct the queue's name in the sender, or create that queue."
	case u.Missing:
		return "It does not exist now.", "If a program still sends to it, create it, or correct the name in the sender."
	case u.SNS:
		return "They passed the filter of no subscription.", "If a queue should get them, compare its FilterPolicy with the sender's messages."
	case u.Type == client.ExchangeFanout:
		return "No binding led to a queue.", "Bind a queue to it." + alternate
	case u.Type == client.ExchangeHeaders:
		return noMatch, "Correct the sender's headers, or bind a queue for them." + alternate
	}
	return noMatch, "Correct the sender's routing key, or bind a queue for it." + alternate
}

// sentBy names a sender, and its routing keys if they matter.
func sentBy(u status.Unroutable, sender client.Use) string {
	from := "from " + words.Name(sender.Service.String())
	if u.IgnoresKeys() {
		return from
	}
	var keys []string
	for _, key := range sender.Keys {
		keys = append(keys, words.Quote(key))
	}
	if sender.MoreKeys {
		keys = append(keys, "…")
	}
	return "key " + strings.Join(keys, ", ") + " " + from
}
