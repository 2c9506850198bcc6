package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// A cluster may have several shards, and each name of a queue, topic or exchange belongs to exactly
// one. The layout says to which; the Conn's copy of it is called the routes (router.go). This file has
// the two consequences for calls.
//
// First, a shard has one durability, disk or memory. So before a queue is created, its name may have to
// be placed: assigned to a shard with the wanted durability. An assignment that was made only for this
// purpose is implicit. An assignment by an operator is never overridden. For example, to create the
// memory queue "jobs", whose name belongs to the disk shard main, the client places the name in a
// memory shard, loads the new routes, and sends the creation to that shard.
//
// Second, one operation cannot span shards: the queues of a Tx, a topic and its subscription, or the
// two ends of a binding must be in one shard. The client refuses such a call with advice. Its routes
// may be old, so it reloads them before it refuses (checkRoutes).

func shardsQuery(atLeast uint64) transport.Query {
	return transport.Query{Kind: transport.QueryShards, Body: transport.Marshal(transport.ShardsQuery{AtLeast: atLeast})}
}

// shardList asks the connected node for the layout. The node waits a moment for the revision
// atLeast. It needs no leader.
func (c *Conn) shardList(ctx context.Context, op string, atLeast uint64) (list transport.ShardList, err error) {
	err = c.query(ctx, op, shardsQuery(atLeast), &list, []ReadOption{Stale()})
	return list, err
}

// changeLayout sends a control that changes the layout, and waits for the new routes. It does not repeat the control
// if the reply is Pending. resource is for errors.
func (c *Conn) changeLayout(ctx context.Context, op, resource string, control transport.Control) (reply transport.ShardReply, err error) {
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	payload, err := c.askControl(ctx, op, control, true) // true: it is harmless to send the control twice
	var q transport.QueryReply
	if err == nil {
		err = q.Decode(payload)
	}
	if err == nil {
		err = transport.Unmarshal(q.Body, &reply)
	}
	if err != nil {
		return reply, about(err, op, resource)
	}
	c.router.catchUp(ctx, reply.Revision)
	return reply, nil
}

// place asks the cluster to give an unused name to a shard with the durability d, and waits until that
// shard and the Conn's routes are ready. With DurabilityDisk it undoes an earlier placement. A name
// that is in use stays where it is: place reports inUse, and the present shard will answer the
// creation.
func (c *Conn) place(ctx context.Context, op, name string, d Durability) (inUse bool, err error) {
	control := transport.Control{Kind: transport.ControlPlaceName, Body: transport.Marshal(transport.NamePlacement{Name: name, Durability: d})}
	var pause busyPause
	for {
		reply, err := c.changeLayout(ctx, op, name, control)
		switch {
		case hasCode(err, api.CodeInUse): // old routes may have hidden where the name is
			c.router.reload(ctx)
			return true, nil
		case hasCode(err, api.CodeUnknownOutcome):
			// Only the placement has an unknown outcome. The creation was not sent, so the caller gets a timeout,
			// which means that nothing was applied.
			return false, localError(api.CodeTimeout, op, name, "the name was not given to a shard, which needs a leader in the shard main",
				join(ctxError(ctx), asError(err).refusal))
		case err != nil:
			return false, err
		case !reply.Pending && c.router.current().reaches(reply.Revision):
			return false, nil
		}
		// The shard is not ready (Pending), or the routes are still old: ask again. true keeps the pauses short.
		if !sleep(ctx, pause.next(true, 0)) {
			return false, &Error{
				Code: api.CodeBusy, Cause: api.CauseLayout, Op: op, Resource: name, Retryable: true,
				Detail: "the shard for the name is not ready", wrapped: ctxError(ctx),
			}
		}
	}
}

// create runs ctl, an operation that creates a queue, topic or subscription, in a shard with the
// durability d. It places the name first if that is necessary. sub is nil unless the name is that of a
// subscription.
func (c *Conn) create(ctx context.Context, d Durability, ctl control, sub *Subscription) (r transport.Result, err error) {
	op, name := ctl.name, ctl.resource
	if err := checkQueue(op, name); err != nil {
		return r, err
	}
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	// A placement needs the leader of main. So it is skipped while the shard that owns the name may be
	// the right one, and finding an existing queue does not depend on main.
	misplaced := false // the shard has refused the durability, and a placement can repair that
	inUse := false     // the last placement found the name in use
	try := func() (err error) {
		if sub != nil {
			if err := c.checkSubscription(ctx, sub); err != nil {
				return err
			}
		}
		needsMemoryShard := d == DurabilityMemory && c.router.current().shardOf(name).durability != d
		if misplaced || needsMemoryShard {
			inUse, err = c.place(ctx, op, name, d)
			// The name of the subscription stays in its shard, which must then be that of the topic.
			if inUse && sub != nil {
				err = c.together(ctx, op, name, sub.Topic, subscribeUnused)
			}
			if err != nil {
				return err
			}
		}
		attempt := ctl // a copy, because operate keeps the state of one attempt in the control
		r, err = c.shardConnOf(name).operate(ctx, &attempt, nil)
		return err
	}
	// routed repeats try if the name has moved to another shard. This loop repeats it if the shard has the wrong
	// durability.
	for range placeTries {
		if err = c.routed(ctx, try); !errors.Is(err, ErrOtherDurability) {
			break
		}
		// The name belongs to a shard with the other durability. It may still be placed there for a queue that was
		// deleted, or the routes may have been old.
		c.router.reload(ctx)
		fresh := c.router.current()
		// A placement can help in two cases: a memory queue is wanted and the name has no implicit assignment, or a
		// disk queue is wanted and the name still has one.
		misplaced = fresh.isImplicit(name) != (d == DurabilityMemory)
		if !misplaced && fresh.shardOf(name).durability != d {
			break // an operator has assigned the name
		}
	}
	// A shard returns this error only if no queue or topic has the name. Yet the placement has found the name
	// in use. So an exchange has it: exchanges may share a name with a queue, and keep it in their shard.
	if inUse && errors.Is(err, ErrOtherDurability) {
		err = c.errNameTaken(op, name, "an exchange")
	}
	return r, err
}

// errNameTaken returns the error for a name that cannot be placed. by says what keeps the name in a
// shard with the other durability, such as "an exchange".
func (c *Conn) errNameTaken(op, name, by string) error {
	s := c.router.current().shardOf(name)
	e := errorf(api.CodeConflict, op, name, "%s keeps this name in shard %s: use another name, or durability %v", by, s.name, s.durability)
	e.Cause = api.CauseDurability
	return e
}

// placeExchange gives the name of a new exchange to a shard with the wanted durability. It reports
// whether the exchange exists already with the other durability. If wanted is nil, the name stays where
// it is, unless it is unused and its assignment is implicit: then it returns to a disk shard.
//
// The client has to check the durability of an exchange itself. The shard does not, because older
// clients create exchanges in memory shards without naming a durability.
func (c *Conn) placeExchange(ctx context.Context, op, name string, wanted *Durability) (differs bool, _ error) {
	d := *cmp.Or(wanted, new(DurabilityDisk))
	r := c.router.current()
	// Nothing is placed if the shard is right already, or if the caller accepts any shard and no earlier placement
	// has to be undone.
	if r.shardOf(name).durability == d || (wanted == nil && !r.isImplicit(name)) {
		return false, nil
	}
	// An existing exchange is not placed. So a standard exchange stays in its shard, even if it is unused.
	if info, err := c.Exchange(ctx, name); err == nil {
		return wanted != nil && info.Durability != d, nil
	} else if !hasCode(err, api.CodeNotFound) {
		return false, about(err, op, name)
	}
	switch inUse, err := c.place(ctx, op, name, d); {
	// Without an error this is success: any shard will do, or the name is now in a right one.
	case err != nil || wanted == nil || c.router.current().shardOf(name).durability == d:
		return false, err
	case inUse:
		return false, c.errNameTaken(op, name, "a queue or topic")
	}
	// The name is unused and has not moved, so an operator has assigned it.
	return false, c.errNameTaken(op, name, "an assignment")
}

// AssignedDurability returns DurabilityMemory if an operator has assigned a name or its prefix to a memory
// shard. Otherwise it returns DurabilityDisk, also if a memory queue has the name. It may miss an assignment
// that was just made, but not after a creation has failed with ErrOtherDurability.
func (c Internal) AssignedDurability(ctx context.Context, name string) Durability {
	inMemory := func() bool {
		r := c.router.current()
		return r.shardOf(name).durability == DurabilityMemory && !r.isImplicit(name)
	}
	if inMemory() { // check again with new routes, or old ones could make the caller create a queue in memory
		ctx, cancel := c.bounded(ctx)
		defer cancel()
		c.router.reload(ctx)
		if inMemory() {
			return DurabilityMemory
		}
	}
	return DurabilityDisk
}

// placeTries limits the attempts to create a name that others create with another durability.
const placeTries = 3

// checkDurability refuses an update that names another durability than the queue has.
func (c *Conn) checkDurability(ctx context.Context, op, queue string, d Durability) error {
	if c.router.current().shardOf(queue).durability == d {
		return nil
	}
	info, err := c.Queue(ctx, queue) // the routes may be old, or the queue may not exist
	switch {
	case hasCode(err, api.CodeDenied): // the user may change the queue, but not read it
		c.router.reload(ctx)
		info.Durability = c.router.current().shardOf(queue).durability
	case err != nil:
		return about(err, op, queue)
	}
	if info.Durability == d {
		return nil
	}
	e := errorf(api.CodeConflict, op, queue, "its durability is %v, which cannot be changed: "+
		"keep it in the settings, or create another queue with durability %v", info.Durability, d)
	e.Cause = api.CauseDurability
	return e
}

// spanError returns the error for an operation that would span shards.
func spanError(op, resource, format string, args ...any) *Error {
	e := errorf(api.CodeUnsupported, op, resource, format, args...)
	e.Cause, e.spans = api.CauseOtherShard, true // spans keeps Conn.routed from repeating the call
	return e
}

// checkRoutes runs check on the routes. If that fails, it reloads them and returns the result of a
// second check, because old routes must not refuse an operation.
//
// A user's routes may lack the names on which the user has no right, and check may fail only for that
// reason. So if the user has no right on one of names, the error is ErrDenied instead.
func (c *Conn) checkRoutes(ctx context.Context, check func(*routes) error, names ...string) error {
	if check(c.router.current()) == nil {
		return nil
	}
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	fresh := c.router.reload(ctx)
	err := check(c.router.current())
	if e, ok := errors.AsType[*Error](err); ok && !fresh && c.ctx.Err() == nil {
		return localError(api.CodeTimeout, e.Op, e.Resource, "the shards of the names could not be read", ctxError(ctx))
	} else if ok && len(names) > 0 {
		id, _ := c.Identity(ctx) // if this fails, Rights is nil, and err is returned
		for _, name := range names {
			if id.Rights != nil && !id.Rights.May(access.Any, name) {
				return errorf(api.CodeDenied, e.Op, names[0], "user %s has no right on %q", id.User, name)
			}
		}
	}
	return err
}

// apart returns a text that names the shards of a and b, or "" if they are in the same shard.
func (r *routes) apart(a, b string) string {
	if r.owner(a) == r.owner(b) {
		return ""
	}
	return fmt.Sprintf("%q belongs to shard %s and %q to shard %s", a, r.shardOf(a).name, b, r.shardOf(b).name)
}

// Advice for the errors of operations that would span shards.
const (
	useOneShard     = "use names of one shard, or publish with a deduplication ID and then ack" + orMissing
	respondInOne    = "set ReplyTo to a queue in the shard of the requests, or respond with Publish and then ack"
	moveByCopy      = "messages move only within a shard; to copy them, consume and publish them"
	subscribeInOne  = "give the subscription a name that belongs to the shard of its topic"
	subscribeUnused = "the name is in use there; give the subscription another name"

	orMissing = "; or one of the queues does not exist" // a memory queue gets its shard when it is created
)

// together returns an error with the advice unless queue and other are in the same shard.
func (c *Conn) together(ctx context.Context, op, queue, other, advice string) error {
	return c.checkRoutes(ctx, func(r *routes) error {
		if where := r.apart(queue, other); where != "" {
			return spanError(op, queue, "%s: %s", where, advice)
		}
		return nil
	}, queue, other)
}

// beside is like together, but builds the advice itself: how to create a replacement for other in the
// shard of name. what is the role of other, such as "a reply queue". rights lists the names besides
// name on which the user needs a right. That is usually other, but not if other is the dead-letter
// exchange of a policy.
func (c *Conn) beside(ctx context.Context, op, name, other, what string, rights ...string) error {
	return c.checkRoutes(ctx, func(r *routes) error {
		where := r.apart(name, other)
		if where == "" {
			return nil
		}
		advice := r.howToCreate(what, name, other)
		if r.isImplicit(other) { // other is in memory, and name would join it if it were created in memory too
			advice += fmt.Sprintf("; or, if %q does not exist yet, create that with durability memory", name)
		}
		return spanError(op, name, "%s: %s", where, advice)
	}, append([]string{name}, rights...)...)
}

// howToCreate returns the advice to create a replacement for other in the shard of name. It never
// advises to assign name or other to another shard, because a name that is in use cannot change its
// shard.
func (r *routes) howToCreate(what, name, other string) string {
	s := r.shardOf(name)
	advice := fmt.Sprintf("use %s in the shard %s: create a new one with durability %v", what, s.name, s.durability)
	switch {
	// A durability leads only to one of these two shards. For any other, the new name must be assigned.
	case s.name != api.MainShard && s.name != api.MemoryShard:
		return fmt.Sprintf("%s after `%v`", advice, remedy.Ferry("shard assign", s.name, "NEW_NAME"))
	// An operator has assigned other, perhaps by a prefix that would also match a similar name.
	case r.owner(other) != route.Main && !r.isImplicit(other):
		return advice + ", under a name that is assigned to no shard"
	}
	return advice
}

// checkEnds refuses a binding whose source and destination are in different shards. If one end is a
// memory queue or exchange, the true cause may be that the other end does not exist yet, and so has not
// been placed. checkEnds then returns ErrNotFound.
func (c *Conn) checkEnds(ctx context.Context, op string, b *Binding) error {
	err := c.checkRoutes(ctx, func(r *routes) error {
		if where := r.apart(b.Source, b.Destination); where != "" {
			return spanError(op, b.Source, "%s: a binding needs both ends in one shard; %s", where, r.howToCreate("a source exchange", b.Destination, b.Source))
		}
		return nil
	}, b.Source, b.Destination)
	r := c.router.current()
	// An end with an implicit assignment is in memory. Only then is it worth looking for a missing end.
	if !errors.Is(err, ErrOtherShard) || (!r.isImplicit(b.Source) && !r.isImplicit(b.Destination)) {
		return err
	}
	exchanges := []string{b.Source}
	if b.ToExchange {
		exchanges = append(exchanges, b.Destination)
	} else if _, missing := c.Queue(ctx, b.Destination); hasCode(missing, api.CodeNotFound) {
		err = errorf(api.CodeNotFound, op, b.Source, "the destination %s is no queue", b.Destination)
	} else if lookupFailed(missing) {
		return about(missing, op, b.Source)
	}
	for _, name := range exchanges {
		if _, missing := c.Exchange(ctx, name); hasCode(missing, api.CodeNotFound) {
			e := errorf(api.CodeNotFound, op, b.Source, "%s is no exchange", name)
			e.Cause = api.CauseNoExchange
			return e
		} else if lookupFailed(missing) {
			return about(missing, op, b.Source)
		}
	}
	return err
}

// lookupFailed reports whether a repeated lookup may find that a name is missing. ErrOtherShard would look final.
func lookupFailed(err error) bool { return err != nil && !hasCode(err, api.CodeDenied) }

// CheckSameShard returns an error that Is ErrOtherShard if two names belong to different shards. Neither
// needs to exist.
func (c Internal) CheckSameShard(ctx context.Context, name, other string) error {
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	return c.beside(ctx, "compare shards", name, other, "a queue")
}

// checkShards refuses a subscription that would not be in the shard of its topic.
func (s *Subscription) checkShards(r *routes) error {
	const op = "subscribe"
	topic, own, d := r.shardOf(s.Topic), r.shardOf(s.Queue), s.Settings.Durability
	where := r.apart(s.Queue, s.Topic)
	sameShard := where == ""
	// create will place the name in the shard "memory", where the topic is.
	willBePlaced := d == DurabilityMemory && own.durability != d && topic.name == api.MemoryShard
	switch {
	// A subscription needs the durability of its topic. If both names are in one shard and d is disk, the shard
	// decides: disk is also the zero value, and the subscription may exist already. If d is memory, the client
	// refuses even then, because create would place the name in another shard than that of the topic.
	case d != topic.durability && (!sameShard || d == DurabilityMemory):
		return spanError(op, s.Queue, "topic %q has durability %v: give the subscription the same", s.Topic, topic.durability)
	case sameShard, willBePlaced:
		return nil
	}
	return spanError(op, s.Queue, "%s: %s", where, subscribeInOne)
}

// checkSubscription is checkShards with the newest routes. It returns ErrNotFound for a topic that does
// not exist, because such a topic may still be placed in another shard.
func (c *Conn) checkSubscription(ctx context.Context, s *Subscription) error {
	err := c.checkRoutes(ctx, s.checkShards, s.Queue, s.Topic)
	if !errors.Is(err, ErrOtherShard) {
		return err
	}
	if _, missing := c.Topic(ctx, s.Topic); hasCode(missing, api.CodeNotFound) || lookupFailed(missing) {
		return aboutOther(missing, "subscribe", s.Queue, "topic", s.Topic)
	}
	r := c.router.current()
	// The name of a disk subscription may still be placed in a memory shard. Undo that, and check again.
	bothOnDisk := r.shardOf(s.Topic).durability == DurabilityDisk && s.Settings.Durability == DurabilityDisk
	if bothOnDisk && r.isImplicit(s.Queue) {
		if _, err := c.place(ctx, "subscribe", s.Queue, DurabilityDisk); err != nil { // a memory queue had the name
			return err
		}
		return s.checkShards(c.router.current())
	}
	return err
}
