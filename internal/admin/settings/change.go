package settings

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Change has the settings that a user has given, for a new queue or an existing one.
type Change struct {
	Values map[*Setting]any // each has passed Check
	Flags  bool             // texts name flags instead of fields

	KeepsQuota bool // a rate per second may be a rounded quota that a program has read, so it replaces none

	Labels map[string]string // only for Create
}

// Pick returns the change that gives some settings the values that they have in q.
func Pick(q *Queue, flags ...string) Change {
	c := Change{Values: map[*Setting]any{}}
	for _, flag := range flags {
		if s := ByFlag(flag); s != nil {
			c.Values[s] = s.Stored(q)
		}
	}
	return c
}

func (c Change) has(flag string) bool {
	_, given := c.Values[ByFlag(flag)]
	return given
}

// name returns the name under which the user knows a setting.
func (c Change) name(flag string) string {
	if c.Flags {
		return "--" + flag
	}
	if s := ByFlag(flag); s != nil {
		return s.Field
	}
	return flag
}

// given returns a queue that has only the given values.
func (c Change) given() *Queue {
	q := &Queue{}
	for s, v := range c.Values {
		s.Set(q, v)
	}
	return q
}

// Operation returns the argument of client.Conn.ChangeQueue, without any check.
func (c Change) Operation() client.QueueChange {
	q := c.given()
	op := client.QueueChange{Settings: q.QueueSettings}
	op.SetRules = q.Rules()
	for s, v := range c.Values {
		op.Named |= s.Bit
		if v == s.byDefault && (s != Key || c.has(Exchange.Flag)) {
			op.RemoveRules |= s.Rule
		}
	}
	if c.has(DispatchRate.Flag) && !c.KeepsQuota {
		op.RemoveRules |= api.RuleDispatchQuota
	}
	if c.has(Target.Flag) {
		op.DeadLetterTarget = &q.DeadLetterTarget
	}
	return op
}

// Misfit is the error of settings that do not fit together. Each of its lines begins with a setting.
type Misfit struct{ error }

// Conflict is a setting that does not fit another one.
type Conflict struct {
	Flag, Other string
	Text        string // follows the name of Flag, and has %s for that of Other
	Note        string // if set, files may have the conflict, and get this text in place of a refusal
}

func (c Change) misfit(all []Conflict) error {
	if all == nil {
		return nil
	}
	var lines []error
	for _, x := range all {
		lines = append(lines, fmt.Errorf("%s: "+x.Text, c.name(x.Flag), c.name(x.Other)))
	}
	return Misfit{errors.Join(lines...)}
}

// Check returns a Misfit if the given settings contradict each other, whatever the queue has.
func (c Change) Check() error { return c.misfit(c.Conflicts(&client.QueueInfo{})) }

// Conflicts has all checks between settings. It returns the given settings that do not fit each other, or
// those of q, the queue after the change.
func (c Change) Conflicts(q *client.QueueInfo) (all []Conflict) {
	add := func(wrong bool, flag, other, text, note string) {
		if wrong {
			all = append(all, Conflict{flag, other, text, note})
		}
	}
	given, s, exchange, key := c.given(), Of(q), c.Values[Exchange], c.Values[Key]
	add(given.UniqueReplace && c.has("unique") && !given.Unique, "unique-replace", "unique", "it needs %s, but unique is switched off", "")
	add(given.DeadLetterTarget != "" && exchange != nil, Target.Flag, Exchange.Flag, "a queue has either this or %s", "")
	add(key != nil && exchange == nil, Key.Flag, Exchange.Flag, `it needs %s, which is "" for the default exchange`, "")
	add(exchange == "" && key == nil, Exchange.Flag, Key.Flag,
		`"" is the default exchange, which needs a queue as %s; an empty `+c.name(Target.Flag)+" removes the exchange",
		`"" is the default exchange: without %s, each dead letter goes to the queue that its own routing key names`)
	if c.has("retry-base") || c.has("retry-max") {
		base, most := ByFlag("retry-base").Get(s).(time.Duration), ByFlag("retry-max").Get(s).(time.Duration)
		above := fmt.Sprintf("%v is above %%s, %v", base, most)
		add(base > most, "retry-base", "retry-max", above, above+", and no retry waits longer than that: raise retry-max")
	}
	add(c.has("dispatch-burst") && s.DispatchBurst > 0 && s.Rate().Count == 0, "dispatch-burst", "dispatch-rate", "it needs %s", "")
	if c.has("dedup-window") || c.has("dedup-capacity") {
		add(s.Dedup > 0 && s.DedupCapacity == 0, "dedup-window", "dedup-capacity", "it needs %s", "")
		add(s.Dedup == 0 && s.DedupCapacity > 0, "dedup-capacity", "dedup-window", "it needs %s", "")
	}
	if q.Topic != "" && c.has(Overflow.Flag) {
		add(s.Overflow == client.OverflowReject && !q.Required, Overflow.Flag, "required",
			"a subscription that refuses messages needs %s to be set", "")
		add(s.Overflow == client.OverflowDropNew && q.Required, Overflow.Flag, "required",
			"drop-new would miss messages; with %s, a subscription takes reject or drop-oldest", "")
	}
	return all
}

// Over returns q with the given settings.
func (c Change) Over(q client.QueueInfo) (client.QueueInfo, error) {
	op := c.Operation()
	q, err := op.Preview(q)
	if err != nil {
		return q, err
	}
	if c.has(Durability.Flag) {
		q.Settings.Durability = op.Settings.Durability
	}
	return q, c.misfit(c.Conflicts(&q))
}

// Queue returns the settings of a new queue. A given overflow policy also governs a given limit of ready
// messages.
func (c Change) Queue() (*Queue, error) {
	next, err := c.Over(client.QueueInfo{})
	if limitsReady(&next) {
		return Of(&next), err
	}
	return c.given(), err
}

func limitsReady(q *client.QueueInfo) bool { return q.Rules.MaxReady.Set || q.Rules.MaxReadyBytes.Set }

// HasOptions reports whether a field of client.QueueOptions is set.
func (q *Queue) HasOptions() bool {
	return q.DeadLetterTarget != "" || q.Rules() != client.QueueRules{}
}

// Create creates a queue unless it exists. It returns a note if the queue does not follow a given overflow
// policy at all of its limits.
func (c Change) Create(ctx context.Context, conn *client.Conn, name string) (found client.Creation, notes []string, err error) {
	q, err := c.Queue()
	if err != nil {
		return 0, nil, err
	}
	q.Labels = c.Labels
	found, err = conn.CreateQueueWithOptions(ctx, name, q.QueueSettings, q.QueueOptions)
	if found == client.ExistedWithOtherSettings && q.RefuseWhenFull && !c.has("refuse-when-full") {
		// A service may repeat the request with which release 0.3.0 has created a queue that does not refuse.
		q.RefuseWhenFull = false
		found, err = conn.CreateQueueWithOptions(ctx, name, q.QueueSettings, q.QueueOptions)
	}
	if found == client.Existed && c.ContradictsQuota(ctx, conn, name) {
		found = client.ExistedWithOtherSettings
	}
	if c.has(Overflow.Flag) && (found == client.Created || found == client.Existed) {
		notes = c.overflowNotes(&client.QueueInfo{Settings: q.QueueSettings, Rules: q.Rules()})
	}
	return found, notes, err
}

// ContradictsQuota reports whether a rate per second is given for a queue that is known to have a quota. The
// cluster takes the rounded quota for the same setting, because older clients declare that.
func (c Change) ContradictsQuota(ctx context.Context, conn *client.Conn, name string) bool {
	if perSecond, _ := c.Values[DispatchRate].(int); perSecond == 0 || c.KeepsQuota {
		return false
	}
	q, err := conn.Queue(ctx, name)
	return err == nil && q.Rules.DispatchQuota.IsQuota()
}

// Subscription adds the given settings to a new subscription.
func (c Change) Subscription(s *client.Subscription) error {
	q, err := c.Over(client.QueueInfo{Topic: s.Topic, Required: s.Required, Settings: s.Settings})
	s.Settings, s.Rules = q.Settings, q.Rules
	return err
}

// Subscribe creates a subscription that Subscription has prepared. One with other settings is a conflict.
func (c Change) Subscribe(ctx context.Context, conn *client.Conn, s client.Subscription) error {
	if c.ContradictsQuota(ctx, conn, s.Queue) {
		return &client.Error{Code: api.CodeConflict, Cause: api.CauseSettings, Op: "subscribe", Resource: s.Queue,
			Detail: "the queue exists with other settings"}
	}
	return conn.Subscribe(ctx, s)
}

// SubscribeIfMissing is like Subscribe, but accepts a subscription with other settings.
func (c Change) SubscribeIfMissing(ctx context.Context, conn *client.Conn, s client.Subscription) (client.Creation, error) {
	found, err := conn.SubscribeIfMissing(ctx, s)
	if found == client.Existed && c.ContradictsQuota(ctx, conn, s.Queue) {
		found = client.ExistedWithOtherSettings
	}
	return found, err
}

// Topic returns the settings of a new topic.
func (c Change) Topic() (client.TopicSettings, error) {
	q, err := c.Queue()
	return q.Topic(), err
}

// Topic returns the settings that a topic has too.
func (q *Queue) Topic() client.TopicSettings {
	return client.TopicSettings{Dedup: q.Dedup, DedupCapacity: q.DedupCapacity, Durability: q.Durability}
}

// hiddenName stands for a name on which the user has no right.
const hiddenName = "(hidden)"

// Update is a change of an existing queue that is ready to be made.
type Update struct {
	Deletes uint64   // the most messages and dead letters that it deletes at once, or at the next publish
	Losses  []string // describe what it may delete, and letters that may not fit. A user who can be asked is asked first
	Notes   []string // describe other effects that a user may not expect

	queue string
	op    client.QueueChange
}

// Plan checks the change of a queue, and counts what it would delete now.
func (c Change) Plan(ctx context.Context, conn *client.Conn, was *client.QueueInfo) (*Update, error) {
	var made NewLetters
	c, notes := c.withImplied(was)
	u, err := c.PlanPart(ctx, conn, was, &made)
	if err == nil {
		u.Losses, u.Notes = append(u.Losses, made.Warnings(ctx, conn)...), append(u.Notes, notes...)
	}
	return u, err
}

// PlanPart is like Plan for one of several queues. It adds its dead letters to made, and the caller warns of the sum.
func (c Change) PlanPart(ctx context.Context, conn *client.Conn, was *client.QueueInfo, made *NewLetters) (*Update, error) {
	next, err := c.Over(*was)
	if err != nil {
		return nil, err
	}
	if next.Settings.Durability != was.Settings.Durability {
		return nil, &client.Error{Code: api.CodeConflict, Cause: api.CauseDurability, Op: "update queue", Resource: was.Name,
			Detail: fmt.Sprintf("its durability is %v, which cannot be changed: create another queue", was.Settings.Durability)}
	}
	u := &Update{queue: was.Name, op: c.Operation()}
	if route, old := &u.op.SetRules.DeadLetterRoute, was.Rules.DeadLetterRoute; route.Set && old.Exchange == "" && !c.has(Key.Flag) && !c.has(Target.Flag) {
		route.HasKey, route.Key = old.HasKey, old.Key // the operation keeps only the key of a named exchange
		next.Rules.DeadLetterRoute = *route
	}
	if u.op.SetRules.DeadLetterRoute.Key == hiddenName {
		return nil, Misfit{fmt.Errorf("%s: give a new one, because you may not see the present key", c.name(Key.Flag))}
	}
	f := Forecast{Was: was, Next: &next, browse: func(queue string) browsed { return conn.Browse(ctx, queue, client.Filter{}) }}
	if was.DeadLetter != "" {
		letters, err := conn.Queue(ctx, was.DeadLetter)
		if err != nil {
			return nil, err
		}
		f.Letters = messagesIn(&letters)
	}
	for _, e := range f.Effects() {
		text := c.name(e.Flag) + ": " + e.Text
		u.Deletes += e.Deletes
		made.Add(&next, e)
		if e.Loses {
			u.Losses = append(u.Losses, text)
		} else {
			u.Notes = append(u.Notes, text)
		}
	}
	if c.has(Overflow.Flag) || !limitsReady(was) {
		u.Notes = append(u.Notes, c.overflowNotes(&next)...)
	}
	return u, nil
}

// ReadyOverflow returns what a queue does at its limits of ready messages, and whether it has such a limit
// at which it does not follow its overflow policy.
func ReadyOverflow(q *client.QueueInfo) (o client.Overflow, differs bool) {
	if !q.Rules.RefuseWhenFull {
		o = client.OverflowDropOldest
	}
	return o, limitsReady(q) && o != q.Settings.Overflow
}

// overflowNotes returns a note if the limits of q behave differently, and the user has not asked for that.
func (c Change) overflowNotes(q *client.QueueInfo) []string {
	switch o, differs := ReadyOverflow(q); {
	case !differs || c.has("refuse-when-full"):
		return nil
	case o == client.OverflowReject:
		return []string{c.name(Overflow.Flag) + ": at a limit of ready messages the queue refuses new messages, and drops none"}
	}
	return []string{c.name(Overflow.Flag) + ": at a limit of ready messages the queue drops the oldest, until an update sets this to reject"}
}

// Apply makes the change, all of it or nothing.
func (u *Update) Apply(ctx context.Context, conn *client.Conn) error {
	if op := &u.op; op.Named == 0 && op.RemoveRules == 0 && op.DeadLetterTarget == nil && op.SetRules == (client.QueueRules{}) {
		return nil // it names only the durability that the queue has
	}
	return conn.ChangeQueue(ctx, u.queue, u.op)
}
