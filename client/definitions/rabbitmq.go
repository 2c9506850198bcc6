package definitions

import (
	"cmp"
	"slices"

	"github.com/ferrymq/ferrymq/client/definitions/internal/rabbitmq"
)

// Read also accepts the JSON that RabbitMQ exports as its definitions. Package internal/rabbitmq translates
// that format. This file recognizes it, and copies the translation into a Document.

// isRabbitMQ reports whether a file has the definitions that RabbitMQ exports, of a whole broker or of
// one virtual host.
func isRabbitMQ(text []byte) bool {
	// Keys that only our format has. [1:] leaves out "name", which both formats have.
	own := slices.Concat(keysOf(queueFields[1:]), keysOf(vhostFields[1:]),
		[]string{keyPrefix, keySeenBy, "shards", "topics", "subscriptions", "schedules", "histories", "operator", "alternate", "delayed", "key"})
	return rabbitmq.Recognize(text, own)
}

func readRabbitMQ(r *reader, text []byte, d *Document) {
	from := rabbitmq.Read(text, cmp.Or(r.limits.MatchTime, defaultMatchTime), r.take)
	for _, m := range from.Mistakes {
		// failf would hide later mistakes in the same line, and a whole export is often one line.
		r.atLine(m.Line, "%s", m.Text)
	}
	for _, n := range from.Notes {
		d.Notes = append(d.Notes, located(d.File, n.Line, n.Text))
	}
	for _, x := range from.LeftOut {
		d.LeftOut = append(d.LeftOut, Mistake(x))
	}
	d.Prefix, d.users = from.Prefix, from.Users
	d.ofRabbitMQ, d.asQuorum = true, map[string]func() (rabbitmq.Queue, bool){}
	if from.Extras.Policies != nil {
		d.Policies = []Policy{} // not nil: the file has the list, even if it is empty
	}
	for _, v := range from.Extras.Vhosts {
		d.Vhosts = append(d.Vhosts, Vhost{Vhost: v})
	}
	for _, p := range from.Extras.Policies {
		d.Policies = append(d.Policies, Policy{Policy: p})
	}
	for _, q := range from.Queues {
		d.Queues = append(d.Queues, Queue{Position: Position{Line: q.Line}, Name: q.Name, Settings: q.Settings, Options: q.Options})
		if q.AsQuorum != nil {
			d.asQuorum[q.Name] = q.AsQuorum
		}
	}
	for _, e := range from.Exchanges {
		d.Exchanges = append(d.Exchanges, Exchange{Position{Line: e.Line}, e.Name, e.Exchange})
	}
	for _, b := range from.Bindings {
		d.Bindings = append(d.Bindings, Binding{Position{Line: b.Line}, b.Binding})
	}
}
