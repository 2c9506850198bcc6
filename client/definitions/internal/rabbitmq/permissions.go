package rabbitmq

import (
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/permission"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file translates RabbitMQ's permissions to FerryMQ's rights. A permission has three regular
// expressions for one virtual host: configure, write and read. An imported user must never get more than it
// had. If it gets less, a note says so.
//
// Rights have parts that fit these three, and package permission grants them. If the parts do not fit into the list
// of users, they get whole rights, so configure, write and read become
// manage, publish and consume. On a queue, two of these allow more:
//
//  1. manage allows purging, for which RabbitMQ asks for read.
//  2. publish allows sending through the default exchange, for which RabbitMQ asks for write on
//     amq.default.
//
// Our patterns do not tell queues from exchanges. So a pattern that would give more on a queue is narrowed:
// it is replaced by those names on which it does not. For example, a user may configure everything, but
// read only the queue a. It gets manage on a and on the exchanges, and not on the other queues.

// permissionAt is a permission and its line.
type permissionAt struct {
	line int
	access.Permission
}

// topology has the queues and exchanges of a file, under the names that they get in FerryMQ.
type topology struct {
	exchanges []string
	queues    map[string][]string // for each queue, the exchanges to which it is bound
}

func topologyOf(d *Definitions) topology {
	t := topology{queues: map[string][]string{}}
	for _, e := range d.Exchanges {
		t.exchanges = append(t.exchanges, e.Name)
	}
	for _, q := range d.Queues {
		t.queues[q.Name] = nil
	}
	for _, b := range d.Bindings {
		if !b.ToExchange {
			t.queues[b.Destination] = append(t.queues[b.Destination], b.Source)
		}
	}
	return t
}

// permit adds the rights of a permission to a user, and notes those that the user does not get.
func (t topology) permit(u *User, p permissionAt, n *notes) {
	note := func(why, key, expression string) {
		u.Narrower = true
		n.note(p.line, "fewer rights than in RabbitMQ ("+why+"; `ferry user grant` gives more)",
			key+" "+quote(expression)+" of user "+quote(u.Login)+" in vhost "+quote(p.Vhost))
	}
	v, err := vhost.Parse(p.Vhost)
	if err != nil {
		n.leaveOut(p.line, err.Error(), "a permission of user "+quote(u.Login))
		return
	}
	if u.RabbitMQ != nil { // the user gets parts of rights: see WithParts
		u.RabbitMQ.Permissions = append(u.RabbitMQ.Permissions, p.Permission)
		for _, l := range permission.Grant(&u.User, p.Permission) {
			note(l.Why, l.Key, l.Expression)
		}
		return
	}
	translate := func(key, expression string) permission.Names {
		// false: no pattern ends with access.Rest, which takes more space.
		g := permission.Translate(expression, v, u.Name, false)
		if g.Narrower {
			note("only whole names are translated, and prefixes that end in a dot and have no _", key, expression)
		}
		return g
	}
	configure, write, read := translate("configure", p.Configure), translate("write", p.Write), translate("read", p.Read)
	// had has the user's permissions in RabbitMQ, as patterns. It is only used to test names.
	had := access.User{Manage: configure.Patterns, Publish: write.Patterns, Consume: read.Patterns}

	// Rule 1: manage is safe on the names that the user may also read.
	manage, narrowed := t.narrow(v, had.Manage, had.Consume, func(name string) bool { return had.May(access.Consume, name) })
	if narrowed {
		note("manage allows purging, so it is not given on queues that the user may not read", "configure", p.Configure)
	}

	// Rule 2: publish is safe on a queue that the user could fill in RabbitMQ too. That is true of all queues if it
	// may write to amq.default (ToDefault). It is also true if it may read and write one exchange, because it can
	// then bind the queues to it. Otherwise the queue must be bound to an exchange to which the user may write.
	writes := func(name string) bool { return had.May(access.Publish, name) }
	routes := func(name string) bool { return writes(name) && had.May(access.Consume, name) }
	reachesAll := write.ToDefault || slices.ContainsFunc(t.exchangesWith(v), routes) ||
		slices.ContainsFunc(had.Manage, func(name string) bool {
			// The user can declare such an exchange itself, except under amq., which RabbitMQ reserves.
			return routes(name) && !strings.HasPrefix(name, v.Prefix()+"amq.")
		})
	publish, narrowed := t.narrow(v, had.Publish, nil, func(name string) bool { return reachesAll || slices.ContainsFunc(t.queues[name], writes) })
	if narrowed {
		note("without amq.default, publish is not given on queues", "write", p.Write)
	}
	// With amq.default, the user could send to every queue. Now it can send only to those that its patterns cover.
	if write.ToDefault && !writes(permission.Everything(v)) {
		note("amq.default stands for all queues, but a pattern for them would also cover all exchanges", "write", p.Write)
	}
	u.Manage, u.Publish, u.Consume = permission.Union(u.Manage, manage), permission.Union(u.Publish, publish), permission.Union(u.Consume, had.Consume)
}

// exchangesWith returns the exchanges of the file, and the standard ones of a virtual host.
func (t topology) exchangesWith(v vhost.Name) []string {
	all := slices.Clone(t.exchanges)
	for _, name := range api.StandardExchanges() {
		all = append(all, v.Map(name))
	}
	return all
}

// narrow returns the patterns that a user can get, and whether it has dropped any. safe reports whether a pattern
// or name gives no more on queues than RabbitMQ did. A safe pattern is kept. Any other pattern is replaced by the
// candidates that it covers, except for the names of queues that are not safe. The candidates are the exchanges,
// and the patterns in parts, which the caller knows to be safe. parts has nothing to do with the parts of rights.
func (t topology) narrow(v vhost.Name, patterns, parts []string, safe func(pattern string) bool) (kept []string, narrowed bool) {
	exchanges := t.exchangesWith(v)
	for _, pattern := range patterns {
		if safe(pattern) {
			kept = append(kept, pattern)
			continue
		}
		holder := access.User{Look: []string{pattern}} // only to test what the pattern covers
		for _, name := range slices.Concat(parts, exchanges) {
			if _, isQueue := t.queues[name]; holder.May(access.Look, name) && (!isQueue || safe(name)) {
				kept = append(kept, name)
			}
		}
		// A pattern that is only the name of an exchange has come back as a candidate, and has lost nothing.
		narrowed = narrowed || !slices.Contains(kept, pattern)
	}
	return kept, narrowed
}
