package modeltest

import (
	"fmt"
	"reflect"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Command is a command with its decoded messages, as the model does not decode records.
type Command struct {
	command.Command
	Drafts []Draft
	Broken bool // the number of records is not the stated one
}

// Look returns the messages of a queue of the machine.
type Look func(queue string) []fsm.MessageInfo

// Apply applies an entry to the model, and returns the first difference to the results and
// effects of the machine. events has the machine's trace events of the entry.
func (m *Model) Apply(index uint64, clock command.Clock, commands []Command, got fsm.Applied, look Look, events []fsm.TraceEvent) error {
	if len(got.Results) != len(commands) {
		return fmt.Errorf("%d results of %d commands", len(got.Results), len(commands))
	}
	m.begin(index, clock)
	m.traced, m.machineEffects = events, got.Effects
	for i, c := range commands {
		want := m.command(c, got.Results[i])
		if m.takeFault != nil {
			return fmt.Errorf("command %d: %w", i, m.takeFault)
		}
		if text := want.difference(got.Results[i]); text != "" {
			return fmt.Errorf("command %d, %T %+v: %s", i, c.Command, shortened(c.Command), text)
		}
	}
	m.finishEntry(got.Effects, look)
	if err := m.collectDiscarded(events); err != nil {
		return err
	}
	rest, timed, answers, err := m.checkEffects(got.Effects)
	if err != nil {
		return err
	}
	if err := m.checkDeliveries(rest); err != nil {
		return err
	}
	if err := m.sameInAnyOrder(timed, m.timedEffects); err != nil {
		return fmt.Errorf("effects of timers: %w", err)
	}
	if err := m.sameInAnyOrder(answers, m.answers); err != nil {
		return fmt.Errorf("answers: %w", err)
	}
	return m.conserved()
}

func (m *Model) begin(index uint64, clock command.Clock) {
	m.index, m.position, m.arrived, m.keeps = index, 0, 0, 0
	m.effects, m.timedEffects, m.answers = nil, nil, nil
	m.endedSessions, m.deadByTime, m.commandsDone = nil, map[*queue][]*message{}, false
	m.evictions, m.evictionsLossy, m.shortfalls, m.work = 0, 0, nil, work{}
	for _, q := range m.queues {
		q.hasShortfall, q.arrived = false, 0
	}
	for _, k := range m.kept {
		k.grew = false
	}
	if m.version < 2 || clock.WallMillis == 0 || clock.WallMillis > m.clock.WallMillis-5000 {
		clock.WallMillis = max(m.clock.WallMillis, clock.WallMillis)
	}
	m.clock.WallMillis = clock.WallMillis
	m.clock.LeaseMillis = max(m.clock.LeaseMillis, clock.LeaseMillis)
	if m.version >= 2 {
		m.clock.SteadyMillis = max(m.clock.SteadyMillis, clock.SteadyMillis)
	}
}

// finishEntry does what follows the commands in every entry, except for the removal of
// discarded messages and the deliveries.
func (m *Model) finishEntry(effects []fsm.Effect, look Look) {
	m.commandsDone = true
	m.expireBrake()
	m.runLeaseTimers()
	m.runTimers(false)
	m.runTimers(true)
	m.expireIDs()
	m.moveDead(effects, look)
	m.expireLetters()
	m.trimShared(look)
	m.forgetDue()
	m.moveParked()
	m.deadLetterGroup()
	m.moveDead(effects, look)
	m.evictForShortfalls()
}

// shortened returns the command without what is too long to print.
func shortened(c command.Command) any {
	switch x := c.(type) {
	case *command.Publish:
		short := *x
		short.Records = nil
		return short
	case *command.Route:
		short := *x
		short.Records = nil
		return short
	case *command.Settle:
		short := *x
		short.Items = slices.Clone(x.Items[:min(len(x.Items), itemsShown)])
		for i := range short.Items {
			short.Items[i].Error = short.Items[i].Error[:min(len(short.Items[i].Error), errorShown)]
		}
		return short
	}
	return c
}

const (
	itemsShown = 10
	errorShown = 10
)

func (m *Model) command(c Command, got fsm.Result) Outcome {
	if o, numbered := m.numbered(c, got); numbered {
		return o
	}
	if x, ok := c.Command.(*command.ScheduleTick); ok {
		return m.tickSchedules(x, got)
	}
	o := m.unnumbered(c.Command)
	o.Index = m.index
	return o
}

func (m *Model) unnumbered(c command.Command) Outcome {
	switch x := c.(type) {
	case *command.Leader:
		return m.detachNode("", true)
	case *command.DetachNode:
		return m.detachNode(x.Node, false)
	case *command.ProcessEnded:
		return m.endProcess(x.Process)
	case *command.Pace:
		return m.setPace(x)
	case *command.Brake:
		return m.setBrake(x)
	case *command.Open:
		return m.open(x)
	case *command.Attach:
		return m.attach(x)
	case *command.Detach:
		return m.detach(x)
	case *command.End:
		return m.end(x)
	case *command.Credit:
		return m.credit(x)
	case *command.Await:
		return m.await(x)
	case *command.Unread:
		return m.unread(x)
	case *command.SetVersion:
		if m.version < 2 && x.Version >= 2 {
			m.clock.SteadyMillis = max(1, m.clock.LeaseMillis)
		}
		was := m.version
		if m.version = max(was, x.Version); was < 3 && m.version >= 3 {
			m.limitIsolation()
		}
		if was < 4 && m.version >= 4 {
			m.drops = dropCounts{}
		}
		if was < 6 && m.version >= 6 {
			m.convertBreakers()
		}
		if was < 11 && m.version >= 11 {
			m.liftPriorities()
		}
		return Outcome{Code: api.CodeOK, Value: uint64(m.version)}
	case *command.AccessSet:
		return m.setUsers(x)
	case *command.Checkpoint:
		return answer(api.CodeOK)
	}
	panic(fmt.Sprintf("no such command: %T", c))
}

func (m *Model) numbered(c Command, got fsm.Result) (o Outcome, numbered bool) {
	run := func(h *command.OpHeader, items int, do func() Outcome) (Outcome, bool) {
		return m.operation(h, contents(c.Command), min(items, api.MaxItems), got, do), true
	}
	switch x := c.Command.(type) {
	case *command.Publish:
		return run(&x.OpHeader, int(min(x.Count, api.MaxItems)), func() Outcome { return m.publish(x, c, got) })
	case *command.Settle:
		return run(&x.OpHeader, len(x.Items), func() Outcome { return m.settle(x) })
	case *command.Consume:
		return run(&x.OpHeader, 0, func() Outcome { return m.consume(x) })
	case *command.SetCredit:
		return run(&x.OpHeader, 0, func() Outcome { return m.setCredit(x) })
	case *command.Cancel:
		return run(&x.OpHeader, 0, func() Outcome { return m.cancel(x) })
	case *command.QueueCreate:
		return run(&x.OpHeader, 0, func() Outcome { return m.create(x) })
	case *command.QueueUpdate:
		return run(&x.OpHeader, 0, func() Outcome { return m.update(x) })
	case *command.QueueDelete:
		return run(&x.OpHeader, 0, func() Outcome { return m.delete(x) })
	case *command.QueueOptions:
		return run(&x.OpHeader, 0, func() Outcome { return m.changeOptions(x) })
	case *command.QueueChange:
		return run(&x.OpHeader, 0, func() Outcome { return m.change(x) })
	case *command.QueueTouch:
		return run(&x.OpHeader, 0, func() Outcome { return m.touch(x) })
	case *command.QueuePurge:
		return run(&x.OpHeader, 0, func() Outcome { return m.purge(x) })
	case *command.QueuePause:
		return run(&x.OpHeader, 0, func() Outcome { return m.pause(x) })
	}
	return m.numberedMore(c, got, run)
}

type runner func(h *command.OpHeader, items int, do func() Outcome) (Outcome, bool)

func (m *Model) numberedMore(c Command, got fsm.Result, run runner) (o Outcome, numbered bool) {
	switch x := c.Command.(type) {
	case *command.Take:
		return m.take(x, run), true
	case *command.Route:
		return run(&x.OpHeader, int(min(x.Count, api.MaxItems)), func() Outcome { return m.route(x, c, got) })
	case *command.Commit:
		return run(&x.OpHeader, commitItems(x), func() Outcome { return m.commit(x, c, got) })
	case *command.Amend:
		return run(&x.OpHeader, len(x.Items), func() Outcome {
			if x.Action == api.AmendEdit && m.version >= 2 {
				return m.edit(x, c.Drafts[0], got)
			}
			return m.amend(x)
		})
	case *command.Breaker:
		return run(&x.OpHeader, 0, func() Outcome { return m.switchBreaker(x) })
	case *command.GroupResume:
		return run(&x.OpHeader, 0, func() Outcome { return m.resume(x) })
	case *command.TenantWeight:
		return run(&x.OpHeader, 0, func() Outcome { return m.setWeight(x) })
	case *command.TopicCreate:
		return run(&x.OpHeader, 0, func() Outcome { return m.topicCreate(x) })
	case *command.TopicDelete:
		return run(&x.OpHeader, 0, func() Outcome { return m.topicDelete(x) })
	case *command.Schedule:
		return run(&x.OpHeader, 1, func() Outcome { return m.actOnSchedule(x, c.Drafts, got) })
	case *command.ExchangeCreate:
		return run(&x.OpHeader, 0, func() Outcome { return m.exchangeCreate(x) })
	case *command.ExchangeRelabel:
		return run(&x.OpHeader, 0, func() Outcome { return m.exchangeRelabel(x) })
	case *command.ExchangeDelete:
		return run(&x.OpHeader, 0, func() Outcome { return m.exchangeDelete(x) })
	case *command.Bind:
		return run(&x.OpHeader, 0, func() Outcome { return m.bind(x) })
	case *command.Unbind:
		return run(&x.OpHeader, 0, func() Outcome { return m.unbind(x) })
	case *command.Keep:
		return run(&x.OpHeader, 0, func() Outcome { return m.keep(x) })
	case *command.Subscribe:
		return run(&x.OpHeader, 0, func() Outcome { return m.subscribe(x) })
	case *command.Request:
		return run(&x.OpHeader, 1, func() Outcome { return m.publishRequest(x, c, got) })
	case *command.Reply:
		return run(&x.OpHeader, 1, func() Outcome { return m.replyTo(x, c, got) })
	}
	return Outcome{}, false
}

func (m *Model) conserved() error {
	for name, q := range m.queues {
		if !q.conserved() {
			return fmt.Errorf("the counters of the model do not match the messages of %s", name)
		}
	}
	return nil
}

// Outcome is the expected result of a command. Texts and retry delays of the machine are
// not compared.
type Outcome struct {
	Code  api.Code
	Cause api.Cause
	Index uint64
	Value uint64
	Items []api.Verdict // one for each item; nil if the command has none, or was refused as a whole

	First *fsm.Result // for a repeated operation the first result of the machine
}

func answer(code api.Code) Outcome { return Outcome{Code: code} }

func busy(cause api.Cause) Outcome { return Outcome{Code: api.CodeBusy, Cause: cause} }

// accepted reports whether a code means that the item was accepted.
func accepted(c api.Code) bool {
	return c == api.CodeOK || c == api.CodeDuplicate || c == api.CodeDropped || c == api.CodeUnroutable
}

// difference returns how a result differs from the outcome, or "".
func (o Outcome) difference(r fsm.Result) string {
	if o.First != nil && !reflect.DeepEqual(*o.First, r) {
		return fmt.Sprintf("the result of a repeated operation is %+v, was %+v", r, *o.First)
	}
	if o.Items == nil {
		return o.differenceWithoutItems(r)
	}
	if len(r.Items) != 0 && len(r.Items) != len(o.Items) {
		return fmt.Sprintf("%d verdicts on %d items", len(r.Items), len(o.Items))
	}
	if r.Index != o.Index || r.Value != o.Value {
		return fmt.Sprintf("index %d, value %d, want %d, %d", r.Index, r.Value, o.Index, o.Value)
	}
	for i, want := range o.Items {
		got := api.Verdict{Code: r.Code, Cause: r.Cause, RetryAfterMs: r.RetryAfterMs}
		if len(r.Items) > 0 {
			got = r.Items[i]
		}
		if got.Code != want.Code || !isCause(got.Cause, want.Cause) || got.FirstIndex != want.FirstIndex || got.FirstPosition != want.FirstPosition {
			return fmt.Sprintf("item %d: %+v (%s), want %+v", i, got, r.Detail, want)
		}
		if (got.RetryAfterMs > 0) != (got.Code == api.CodeBusy) {
			return fmt.Sprintf("item %d: code %d with retry_after %d", i, got.Code, got.RetryAfterMs)
		}
	}
	return ""
}

func (o Outcome) differenceWithoutItems(r fsm.Result) string {
	switch {
	case r.Code != o.Code || !isCause(r.Cause, o.Cause):
		return fmt.Sprintf("code %d cause %d (%s), want %d %d", r.Code, r.Cause, r.Detail, o.Code, o.Cause)
	case r.Value != o.Value:
		return fmt.Sprintf("value %d, want %d", r.Value, o.Value)
	case r.Index != o.Index:
		return fmt.Sprintf("index %d, want %d", r.Index, o.Index)
	case len(r.Items) != 0:
		return fmt.Sprintf("%d verdicts on a command without items", len(r.Items))
	case (r.RetryAfterMs > 0) != (r.Code == api.CodeBusy):
		return fmt.Sprintf("code %d with retry_after %d", r.Code, r.RetryAfterMs)
	}
	return ""
}

// causeLimit stands for either limit of a queue.
const causeLimit api.Cause = 254

func isCause(got, want api.Cause) bool {
	if want == causeLimit {
		return got == api.CauseMessages || got == api.CauseBytes
	}
	return got == want
}

// work counts what each entry may do only a limited amount of. An operation that fails does
// not give its part back, as the work was done.
type work struct{ subqueues, fanOut, leased, scheduled, trimmed int }

// affords adds n to done. It returns false, and adds nothing, if the entry would exceed its
// limit. The first operation is always allowed.
func affords(done *int, n, most int) bool {
	if n > 0 && *done > 0 && *done+n > most {
		return false
	}
	*done += n
	return true
}

// needsRelist reports whether new settings change which subqueues can be served.
func (q *queue) needsRelist(s api.QueueSettings) bool {
	was := q.settings
	return s.GroupBatch != was.GroupBatch || s.GroupFailure != was.GroupFailure || s.Exclusive != was.Exclusive
}

// fanOutSize returns how many messages a publish adds to subscriptions, or routed messages to queues.
func (m *Model) fanOutSize(to target, drafts []Draft) (n int) {
	for _, d := range drafts {
		if to.routed && m.fault(to, d) == api.CodeOK {
			n += max(len(m.allDestinations(d)), len(m.keptOn(d)))
		}
	}
	if to.topic == nil {
		return n
	}
	for _, d := range drafts {
		for _, q := range m.subscriptions(to.topic) {
			if m.fault(to, d) == api.CodeOK && matches(q.subscription.options.Filter, d.Subject) {
				n++
			}
		}
	}
	return n
}

// leaseCount returns the number of leased messages.
func (q *queue) leaseCount() (n int) {
	for _, msg := range q.messages {
		if msg.status == leased {
			n++
		}
	}
	return n
}

// attachWork returns the number of a session's consumers and their messages.
func (s *session) attachWork() (n int) {
	for _, c := range s.consumerList() {
		n += 1 + len(c.leased)
	}
	return n
}

func (q *queue) hasParkedGroups() bool {
	_, parked := q.groups()
	return parked > 0
}

// purgeWork returns how many subqueues and tenants a purge has to update.
func (q *queue) purgeWork() (n int) {
	tenants := map[string]bool{}
	for _, l := range q.subqueues {
		if !l.isDefault() && q.exists(l) {
			tenants[l.tenant] = true
		}
	}
	for name, weight := range q.weights {
		if weight > 1 {
			tenants[name] = true
		}
	}
	delete(tenants, "")
	if q.leaseCount() > 0 {
		n = q.subqueueCount()
	}
	return n + len(tenants)
}
