package rabbitmq

import (
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// This file translates the queues, exchanges (together: resources) and bindings of an export. It uses
// package declaration, as the AMQP server does, so a program that later declares the same resource finds it
// unchanged. An entry has one of four outcomes:
//
//   - It is made (accept).
//   - It is left out with a note, because nothing is lost, as for a temporary queue (leaveOut).
//   - It is lost, because FerryMQ cannot make it (lose). It gets a note and an entry in LeftOut, which a
//     strict import refuses. A transient resource, which RabbitMQ would forget at a restart, does not count
//     as lost.
//   - It is malformed, which is a mistake (failf).
//
// Bindings are read last. A binding is made only if both its ends are.

const (
	argQueueType = "x-queue-type"
	noType       = "undefined" // some releases store this for a virtual host without a default
)

// entry is a queue or exchange in the file.
type entry struct {
	named
	Type       string              `json:"type"`
	Durable    *bool               `json:"durable"`
	AutoDelete bool                `json:"auto_delete"`
	Internal   bool                `json:"internal"`
	Arguments  object[table.Table] `json:"arguments"`
}

// durable reports whether the entry is durable, which it is unless it says otherwise.
func (e *entry) durable() bool { return e.Durable == nil || *e.Durable }

// end is a queue or exchange as a binding names it.
type end struct {
	kind declaration.Kind
	named
}

func (r *reader) endOf(kind declaration.Kind, n named) end {
	return end{kind, named{n.Name, r.vhostOf(n)}}
}

// readResources calls read for each queue or each exchange. As in RabbitMQ, the first entry with a name counts.
func (r *reader) readResources(kind declaration.Kind, read func(line int, e entry)) {
	each(r, string(kind)+"s", func(line int, e entry) {
		at := r.endOf(kind, e.named)
		if _, again := r.made[at]; again {
			r.note(line, "only the first entry with this name counts", r.describe(string(kind), e.named))
			return
		}
		// A queue whose name the broker has generated belongs to one run of a program, so it counts as transient
		// too.
		r.transient[at] = !e.durable() || strings.HasPrefix(e.Name, vhost.GeneratedPrefix)
		counted := len(r.LeftOut)
		read(line, e)
		if r.transient[at] {
			r.LeftOut = r.LeftOut[:counted] // its note stays, but it does not count as lost
		}
	})
}

// lose notes and counts a queue, exchange or binding that is left out.
func (r *reader) lose(line int, why, subject string) {
	r.miss(line, why, subject)
	r.LeftOut = append(r.LeftOut, Remark{line, subject + " cannot be made (" + why + "): change it, or remove it from the file"})
}

// resource returns the queue or exchange of an entry, unless that is left out or has a mistake.
func (r *reader) resource(line int, kind declaration.Kind, n named) (_ declaration.Resource, ok bool) {
	subject := r.describe(string(kind), n)
	r.made[r.endOf(kind, n)] = false // until accept sets it
	v, err := vhost.Parse(r.vhostOf(n))
	switch {
	case vhost.Clean(n.Name) == "" || len(n.Name) > math.MaxUint8:
		r.failf(line, "%s: a name has 1 to %d bytes", subject, math.MaxUint8)
	case err != nil:
		r.lose(line, err.Error()+"; rename it in the file and in the URLs of its programs", subject)
	case strings.HasPrefix(n.Name, declaration.ReservedPrefix):
		r.leaveOut(line, "only the broker gives names that begin with "+declaration.ReservedPrefix, subject)
	default:
		r.listVhost(line, string(v))
		return declaration.NewResource(kind, v, n.Name), true
	}
	return declaration.Resource{}, false
}

// refused reports whether there is an error. It adds a note if RabbitMQ may accept what FerryMQ refuses,
// and otherwise a mistake.
func (r *reader) refused(line int, subject string, err error) bool {
	switch e, _ := errors.AsType[*declaration.Error](err); {
	case err == nil:
		return false
	case e != nil && errors.Is(e, errors.ErrUnsupported):
		r.lose(line, strings.TrimPrefix(e.Part, "invalid ")+": "+e.Cause.Error(), subject)
	case e != nil:
		r.failf(line, "%s: %s: %v", subject, e.Part, e.Cause)
	default:
		r.failf(line, "%s: %v", subject, err)
	}
	return true
}

// accept records that a queue or exchange is made, and notes its arguments that have no effect.
func (r *reader) accept(line int, kind declaration.Kind, e entry) {
	r.made[r.endOf(kind, e.named)] = true
	for name := range e.Arguments.value.All() {
		if !declaration.HasEffect(kind, string(name)) {
			r.note(line, "the argument "+quote(string(name))+" has no effect", r.describe(string(kind), e.named))
		}
	}
}

// queueType returns the type of a queue. byDefault says that the type is not classic and may come from the default
// of the virtual host, so that programs may declare the queue without naming it.
func (r *reader) queueType(e entry) (name string, byDefault bool) {
	own, standard := "", r.defaultTypes[r.vhostOf(e.named)] // from the argument, and from the virtual host
	if v, given := e.Arguments.value.Get(argQueueType); given && v.String() != noType {
		own = v.String()
	}
	// The default of the virtual host applies only to durable queues without auto-delete.
	if standard == noType || e.AutoDelete || !e.durable() {
		standard = ""
	}
	name = cmp.Or(own, e.Type, standard, policy.Classic)
	return name, name != policy.Classic && (own == "" || own == standard)
}

// declare returns the declaration of a queue, which always names the type, wherever it came from.
func (e entry) declare(q declaration.Resource, queueType string, byDefault bool, version policy.Version) (declaration.Declaration, error) {
	d, err := declaration.OfQueue(q, declaration.Queue{Durable: e.durable(), AutoDelete: e.AutoDelete,
		Arguments: e.Arguments.value.Without(argQueueType).With(argQueueType, table.Text(queueType))})
	if err != nil {
		return d, err
	}
	// ShownAs makes the queue read back with the arguments of the file. WithDefaults adds the defaults of this
	// release of RabbitMQ.
	return d.ShownAs(e.Arguments.value).WithDefaults(byDefault, version), nil
}

// asQuorum returns the function for Queue.AsQuorum, or nil if the file gives the queue a type.
func (r *reader) asQuorum(line int, q declaration.Resource, e entry) func() (Queue, bool) {
	own, _ := e.Arguments.value.Get(argQueueType)
	ownType, _ := own.Text()
	if slices.ContainsFunc([]string{ownType, e.Type, r.defaultTypes[r.vhostOf(e.named)]}, func(t string) bool { return t != "" && t != noType }) {
		return nil
	}
	vhosts, policies, version := r.Extras.Vhosts, r.Extras.Policies, policy.ParseVersion(r.version) // and not r, which has the whole file
	return func() (Queue, bool) {
		d, err := e.declare(q, policy.Quorum, true, version)
		choice, unmatched := policy.Choose(&access.Extras{Vhosts: vhosts, Policies: policies}, q.Vhost, policy.Quorum, q.Name)
		if err != nil || unmatched != nil {
			return Queue{}, false
		}
		d = d.WithPolicy(choice)
		options, err := d.Options(q)
		return Queue{Line: line, Name: q.Native, Settings: d.Settings(), Options: options}, err == nil
	}
}

func (r *reader) readQueue(line int, e entry) {
	q, ok := r.resource(line, declaration.KindQueue, e.named)
	if !ok {
		return
	}
	subject := r.describe("queue", e.named)
	queueType, byDefault := r.queueType(e)
	version := policy.ParseVersion(r.version)
	d, err := e.declare(q, queueType, byDefault, version)
	if r.refused(line, subject, err) {
		return
	}
	d = d.WithPolicy(r.choose(line, q, queueType))
	options, err := d.Options(q)
	if r.refused(line, subject, err) {
		return
	}
	if declaration.IsTemporary(q.Native, options) {
		r.leaveOut(line, "it is temporary, and its program declares it", subject)
		return
	}
	r.Queues = append(r.Queues, Queue{line, q.Native, d.Settings(), options, r.asQuorum(line, q, e)})
	// accept notes the arguments that have no effect. LaterArguments have one in this queue, though not in every
	// queue, so they are removed first and get no note.
	e.Arguments.value = e.Arguments.value.Without(d.LaterArguments()...)
	r.accept(line, declaration.KindQueue, e)
}

// isStandard reports whether a name is that of a built-in exchange such as amq.direct.
func isStandard(exchange string) bool {
	_, standard := api.StandardExchange(exchange)
	return standard && strings.HasPrefix(exchange, declaration.ReservedPrefix)
}

func (r *reader) readExchange(line int, e entry) {
	if isStandard(e.Name) || (e.Name == "" && e.Type == "direct") { // every virtual host has them
		return
	}
	x, ok := r.resource(line, declaration.KindExchange, e.named)
	if !ok {
		return
	}
	subject := r.describe("exchange", e.named)
	if e.Type == "" {
		r.failf(line, "%s: type is missing", subject)
		return
	}
	d, err := declaration.OfExchange(x, declaration.Exchange{Type: e.Type, Durable: e.durable(), AutoDelete: e.AutoDelete,
		Internal: e.Internal, Arguments: e.Arguments.value})
	if r.refused(line, subject, err) {
		return
	}
	if exchange, err := d.Exchange(x); !r.refused(line, subject, err) {
		if _, own := e.Arguments.value.Get(policy.Alternate); !own { // the exchange's own argument wins over a policy
			exchange.Alternate = r.choose(line, x, policy.Exchange).AlternateOf(x.Native)
		}
		r.accept(line, declaration.KindExchange, e)
		r.Exchanges = append(r.Exchanges, Exchange{line, x.Native, exchange})
	}
}

// bindingEntry is a binding in the file.
type bindingEntry struct {
	Vhost       string              `json:"vhost"`
	Source      string              `json:"source"`
	Destination string              `json:"destination"`
	Kind        declaration.Kind    `json:"destination_type"`
	Key         string              `json:"routing_key"`
	Arguments   object[table.Table] `json:"arguments"`
}

// bindingKey identifies a binding. A file has one twice if its arguments had different types of numbers.
type bindingKey struct {
	from, to       end
	key, arguments string
}

func (r *reader) readBinding(line int, e bindingEntry) {
	from, to := r.endOf(declaration.KindExchange, named{e.Source, e.Vhost}), r.endOf(e.Kind, named{e.Destination, e.Vhost})
	subject := r.inVhost("binding of "+quote(e.Source)+" to "+quote(e.Destination), from.named)
	arguments := withUsualIntegers(e.Arguments.value.Sorted())
	key := bindingKey{from, to, e.Key, string(arguments)}
	v, err := vhost.Parse(from.Vhost)
	switch why := cmp.Or(r.lacks(from), r.lacks(to)); {
	case e.Kind != declaration.KindQueue && e.Kind != declaration.KindExchange:
		r.failf(line, "%s: destination_type: want queue or exchange", subject)
	// Nothing is to do for a repeated binding, or for that of the default exchange to a queue by its name, which
	// always exists.
	case r.bound[key], e.Source == "" && e.Key == e.Destination:
	case err != nil:
		r.lose(line, "its vhost is left out", subject)
	case why != "" && (r.isTransient(from) || r.isTransient(to)): // RabbitMQ would forget it too, so it is not lost
		r.leaveOut(line, why, subject)
	case why != "":
		r.lose(line, why, subject)
	default:
		r.bound[key] = true
		r.Bindings = append(r.Bindings, Binding{line, client.Binding{Source: v.Map(e.Source), Destination: v.Map(e.Destination),
			ToExchange: e.Kind == declaration.KindExchange, Key: e.Key, Arguments: arguments}})
	}
}

// withUsualIntegers gives integers 32 bits if they fit, as most clients do. JSON has lost their types,
// and a program that binds again with another type gets a second binding.
func withUsualIntegers(arguments table.Table) (usual table.Table) {
	for name, v := range arguments.All() {
		if n, ok := v.Int(); ok && n == int64(int32(n)) {
			v = table.Value{Type: table.TypeInt32, Raw: binary.BigEndian.AppendUint32(nil, uint32(n))}
		}
		usual = table.Append(usual, string(name), v)
	}
	return usual
}

// isTransient reports whether an end of a binding would be gone after a restart of RabbitMQ, and the
// binding with it. That includes a queue that an export (a file that names its version) lacks, because only
// exclusive queues are not exported.
func (r *reader) isTransient(e end) bool {
	transient, inFile := r.transient[e]
	return transient || (!inFile && e.kind == declaration.KindQueue && r.version != "")
}

// lacks returns why a binding cannot have this end, or "".
func (r *reader) lacks(e end) string {
	switch made, inFile := r.made[e]; {
	case made, e.kind == declaration.KindExchange && isStandard(e.Name):
		return ""
	case inFile:
		return "its " + string(e.kind) + " is left out"
	case e.kind == declaration.KindExchange && strings.HasPrefix(e.Name, declaration.ReservedPrefix):
		return "FerryMQ lacks this exchange of RabbitMQ"
	case e.kind == declaration.KindExchange:
		return "its exchange is not in the file; rabbitmqctl exports no internal ones, but the management plugin does"
	}
	return "its queue is not in the file, perhaps because it is exclusive"
}
