package modeltest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Model is the model of a Raft group's state.
type Model struct {
	group      uint32
	index      uint64
	clock      command.Clock
	version    command.Version
	token      uint64 // last token of a lease
	lastID     uint64 // last ID of a queue or topic
	serial     uint64 // last serial of a session or consumer
	queues     map[string]*queue
	topics     map[string]*topic
	sessions   map[api.SessionID]*session
	queuesByID map[uint64]*queue // every queue that ever existed, by ID
	discarded  []*discarded      // oldest first
	bounds     fsm.Bounds
	exchanges  map[string]api.Exchange // without the standard ones
	traffic    map[string][2]uint64    // messages in and out, by exchange
	bindings   []binding
	outlived   []binding // subscriptions of SNS whose queue was deleted
	schedules  []*schedule
	lastStored api.MessageID // the last message that a queue got
	drops      dropCounts    // since the beginning, or since version 4
	brake      brake

	topicIDs     map[string][]dedupEntry // of the topics of SNS, by name
	notification notification

	kept     map[string]*kept // the histories of messages, by source
	revision uint64           // of the users; 0: there are none
	revoked  bool             // the user keeper has no rights

	// Of the current entry.
	effects        []fsm.Effect          // effects of the commands, in order
	timedEffects   []fsm.Effect          // effects of timers, in any order
	answers        []fsm.Effect          // answers to requests, in any order
	position       uint32                // first position of the current commit
	endedSessions  []*session            // sessions that the entry ended
	deadByTime     map[*queue][]*message // messages that timers moved to dead-letter queues
	traced         []fsm.TraceEvent      // trace events of the machine
	machineEffects []fsm.Effect          // all effects of the machine
	takeFault      error                 // first difference in the deliveries during a take
	commandsDone   bool                  // the timers are running

	work    work
	arrived int // messages stored in the entry
	keeps   int // messages that histories got in it

	evictions, evictionsLossy int         // see overflow.go
	shortfalls                []shortfall // in the order in which they were found
	toTopic                   bool        // the current message is published to a topic
	attempting                bool        // the current operation is all or nothing
	requesting                bool        // a request is being stored: like an attempt, it is refused without a delivery before
	refusedShortfall          *shortfall  // shortfall that refuses this operation
	refusedFull               *queue      // full queue that refuses it, and evicts nothing
}

// New returns the model of an empty group.
func New(group uint32, bounds fsm.Bounds) *Model {
	return &Model{
		group: group, version: command.VersionFirst, queues: map[string]*queue{}, topics: map[string]*topic{},
		sessions: map[api.SessionID]*session{}, queuesByID: map[uint64]*queue{}, bounds: bounds,
		topicIDs: map[string][]dedupEntry{}, kept: map[string]*kept{},
	}
}

type status uint8

const (
	nowhere   = status(0)
	ready     = status(api.MessageReady)
	leased    = status(api.MessageLeased)
	parked    = status(api.MessageParked)
	scheduled = status(api.MessageScheduled)
	retrying  = status(api.MessageRetrying)
)

// message is a message in a queue.
type message struct {
	id       api.MessageID
	seq      uint64 // sequence number
	draft    Draft
	subqueue *subqueue
	enqueued int64      // wall clock
	released int64      // wall clock at which it last stopped being scheduled; 0: never
	moved    int64      // wall clock of its last move, from version 4 on
	origin   *api.Death // of a letter in the target of its queue
	status   status
	at       int64 // scheduled: wall clock, or steady clock if delayed; retrying: lease clock
	delayed  bool  // scheduled by the steady clock
	expires  int64 // 0: never; wall clock, or steady clock if steady
	steady   bool  // expires is a time of the steady clock, or a TTL while the message waits for the wall clock
	attempts uint32
	failures uint32

	history   []api.Attempt
	forgotten uint32
	death     *api.Death
	entered   int64 // the dead-letter queue, on the steady clock; 0: before version 3
	refused   bool  // a dead letter, by its target

	suspect     bool      // suspected of crashing a consumer
	crashed     bool      // a consumer was lost while it processed the message; from version 3 on
	aside       bool      // the message is ready, and waits for any idle consumer; from version 3 on
	reservedFor *consumer // the message is ready, and waits for this consumer
	request     bool      // it was published as a request
	noRetry     bool      // a request that is delivered only once
	successor   bool      // scheduled: a unique job that also waits for the leased message with its ID
	countsReady bool      // for the limits of ready messages, in an operation that is all or nothing

	// Only while it is leased.
	holder      *consumer
	token       uint64
	deadline    int64
	leaseMillis int64
	extended    bool
	probe       uint64 // round of the breaker if the lease is a probe

	lastToken  uint64 // of the last lease that ended
	lastEnd    api.Cause
	takeRanOut bool // that lease was taken and ran out
}

func (msg *message) size() uint64 { return msg.draft.Size }

// queue is a queue. A queue that is deleted and created again is a new one. Its messages
// are in order of their sequence numbers.
type queue struct {
	taking *subqueue // of the last message of the running take, from version 4 on

	name          string
	id            uint64
	settings      api.QueueSettings // defaults filled in
	options       options
	lifetime      lifetime
	expiringSince command.Clock // when its dead letters began to expire
	paused        bool
	gone          bool   // deleted
	dlq           *queue // dead-letter queue; nil if this is one
	source        *queue // queue whose dead-letter queue this is
	messages      []*message
	subqueues     []*subqueue
	lastSeq       uint64 // last sequence number
	consumers     []*consumer
	takes         []*consumer // see model_take_test.go
	available     []*consumer // consumers that can take a message, the next one first

	limitsIsolation  bool             // the machine version is 3 or later
	version          *command.Version // of the model
	reservation      reservation
	active           *consumer // of an exclusive queue
	tenantsMax       int
	passedOver       map[string]int32 // by tenant: deliveries since one of a lower priority
	ring             []*turn          // tenants of a fair queue, in turn
	weights          map[string]uint32
	breaker          *breaker
	requeuedTokens   []uint64 // tokens of leases that an operator ended
	bucket           bucket
	pace             pace
	ackedAt          int64 // lease clock; 0: not since version 10
	arrived          int   // messages stored in this entry, less those that were trimmed for them
	window           dedupWindow
	subscription     *subscription // nil for a plain queue
	hasShortfall     bool          // an eviction shortfall was found in this entry
	stored           amount        // messages stored in the current operation
	freed            amount        // messages acked in it
	readied          amount        // unique jobs that count as ready since then, besides the stored ones
	creditUntil      int64         // end of the wait for a growing consumer; 0: none
	creditLapsed     bool
	storedLimited    uint64      // the bytes of stored that count against MaxReadyBytes
	readyBefore      amount      // ready messages before it
	couldEvict       bool        // a message could be evicted before it
	attemptSubqueues []*subqueue // nil if the operation is not all or nothing; see countedSubqueues
	newTenants       []string    // tenants of the messages that are stored in it

	delivered, redelivered, taken, copies  uint64
	failed                                 uint64 // attempts
	published, acked, dead, purged         uint64
	expired, overflowed, missed, duplicate uint64
	replaced                               uint64 // a part of dropped
	moved, dropped                         uint64 // see conserved
	drops                                  dropCounts
}

// session is a session of a client.
type session struct {
	id         api.SessionID
	serial     uint64
	secret     command.SecretHash
	principal  string
	idle       int64
	epoch      uint64
	connection uint32 // connection that has the session; 0: not known
	node       string // "" if detached
	graceEnd   int64  // end of its leases while detached; 0: they have ended
	idleEnd    int64
	process    command.Process
	tiedTakes  []*consumer

	lastNumber  uint64
	answered    uint64
	lastOrdered uint64 // last accepted operation that named its predecessor
	results     map[uint64]storedResult
	resultItems int

	consumers map[uint32]*consumer
	requests  map[uint64]*request
}

// consumer is a consumer. It has its unsettled messages in the order of their delivery.
type consumer struct {
	awaitedUntil  int64 // after the loss of its leader or node; 0: it is not awaited
	awaitedCredit amount

	session   *session
	number    uint32
	serial    uint64
	queue     *queue
	options   command.Consume // with defaults
	leased    []*message
	timerAt   int64 // when its leases are checked next; 0: no timer
	assigned  uint64
	taken     uint64
	untaken   []uint64 // without acks: sizes of the messages that were assigned and not taken
	closing   bool
	taker     api.Taker // only of a take
	attemptID string    // of a take that is unchanged
	takenAt   int64
	repeated  bool
	breaker   *breaker // from version 6 on, while it has failed since its last ack
}

func (q *queue) count(s status) (n uint64) {
	for _, m := range q.messages {
		if m.status == s {
			n++
		}
	}
	return n
}

func (q *queue) bytes() (n uint64) {
	for _, m := range q.messages {
		n += m.size()
	}
	return n
}

// remove removes a message that has ended.
func (q *queue) remove(m *message) {
	q.messages = slices.DeleteFunc(q.messages, func(x *message) bool { return x == m })
	q.prune()
	q.updateTurns()
}

func (q *queue) find(seq uint64) *message {
	for _, m := range q.messages {
		if m.seq == seq {
			return m
		}
	}
	return nil
}

// countCopy counts a message of a queue if another queue got it first.
func (m *Model) countCopy(q *queue, copied bool) {
	q.copies += onlyIf(copied && m.version >= 5, uint64(1))
}

// countArrival counts each further copy of a new message.
func (m *Model) countArrival(q *queue, id api.MessageID) {
	m.countCopy(q, id == m.lastStored)
	m.lastStored = id
}

// add appends a message to the queue.
func (q *queue) add(m *message) {
	q.lastSeq++
	m.seq = q.lastSeq
	m.subqueue = q.subqueueOf(m.draft)
	q.messages = append(q.messages, m)
	q.published++
	q.updateTurns()
}

// fits returns which limit one more message would exceed.
func (q *queue) fits(size uint64) api.Cause {
	switch s := q.settings; {
	case s.MaxMessages > 0 && uint64(len(q.messages))+1 > s.MaxMessages:
		return api.CauseMessages
	case s.MaxBytes > 0 && q.bytes()+size > s.MaxBytes:
		return api.CauseBytes
	}
	return api.CauseNone
}

func (c *consumer) leasedBytes() (n uint64) {
	for _, m := range c.leased {
		n += m.size()
	}
	for _, size := range c.untaken {
		n += size
	}
	return n
}

// started reports whether the consumer can have begun to process a message: the message is
// among the oldest of its unsettled ones, or its lease was extended.
func (c *consumer) started(m *message) bool {
	return m.extended || slices.Index(c.leased, m) < int(c.options.Concurrency)
}

func (c *consumer) drop(m *message) {
	c.leased = slices.DeleteFunc(c.leased, func(x *message) bool { return x == m })
}

func (s *session) attached() bool { return s.node != "" }

// isFenced reports whether another connection has the session.
func (s *session) isFenced(connection uint32) bool {
	return s.connection != 0 && s.connection != connection
}

// fences reports whether a command may not use a session. With users, only the connection of its last attach may.
func (m *Model) fences(s *session, epoch uint64, connection uint32) bool {
	unproved := m.revision > 0 && (s.epoch == 0 || s.connection != connection)
	return epoch != s.epoch || s.isFenced(connection) || unproved
}

// sessionList returns the sessions in the order in which they were created. The model must
// not depend on the order of a map.
func (m *Model) sessionList() []*session {
	var all []*session
	for _, s := range m.sessions {
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b *session) int { return int(a.serial) - int(b.serial) })
	return all
}

// queueList returns the queues in the order in which they were created.
func (m *Model) queueList() []*queue {
	var all []*queue
	for _, q := range m.queues {
		all = append(all, q)
	}
	slices.SortFunc(all, func(a, b *queue) int { return int(a.id) - int(b.id) })
	return all
}

func (s *session) consumerList() []*consumer {
	var all []*consumer
	for _, c := range s.consumers {
		all = append(all, c)
	}
	slices.SortFunc(all, func(a, b *consumer) int { return int(a.number) - int(b.number) })
	return all
}

func (m *Model) nextSerial() uint64 {
	m.serial++
	return m.serial
}

func (q *queue) info(now command.Clock) api.QueueInfo {
	i := api.QueueInfo{
		Name: q.name, Incarnation: q.id, Settings: q.settings, Paused: q.paused,
		Ready: q.count(ready), Leased: q.count(leased), Parked: q.count(parked), Bytes: q.bytes(),
		Consumers: uint32(len(q.consumers)), Published: q.published, Acked: q.acked, Dead: q.dead, Purged: q.purged,
		Scheduled: q.count(scheduled), Retrying: q.count(retrying), Expired: q.expired, Overflowed: q.overflowed,
		Missed: q.missed, Duplicates: q.duplicate, DedupIDs: uint64(len(q.window.entries)), Breaker: q.breaker.info(*q.version, now),
		Delivered: q.delivered, OldestReadyMs: q.oldestReady(), DeadLetterTarget: q.options.target,
		Rules: onlyIf(q.options.rules != api.QueueRules{}, new(q.options.rules)), OwnerDetached: q.lifetime.owner != nil && !q.lifetime.owner.attached(),
		ConsumersCancelled: uint32(len(q.consumers)) - uint32(q.running()), Dormant: q.lifetime.dormant,
	}
	i.Redelivered, i.Taken, i.Copies, i.Failed = q.redelivered, q.taken, q.copies, q.failed
	i.Groups, i.GroupsParked = q.groups()
	if r := q.options.rules; r.MaxReady.Set || r.MaxReadyBytes.Set || (*q.version >= 5 && q.options.labels[vhost.DeclarationLabel] != "") {
		i.UnreadyBytes = q.bytes() - q.readyBytes()
	}
	i.UniqueIDs, _ = q.countJobs()
	i.Replaced, i.AMQPDeclaration = q.replaced, q.options.labels[vhost.DeclarationLabel]
	if r := q.options.rules; r.MaxReady.Set || r.MaxReadyBytes.Set {
		refused := onlyIf(q.refusesForLetters(), q.withRefused(amount{}))
		i.RefusedLetters, i.RefusedBytes, i.UncountedBytes = refused.messages, refused.bytes, q.readyBytes()-q.readyUse().bytes
	}
	for _, msg := range q.messages {
		i.ForwardedLetters += onlyIf(msg.origin != nil, uint64(1))
	}
	for _, c := range q.consumers {
		if !c.session.attached() {
			i.ConsumersDetached++
		}
	}
	if q.dlq != nil {
		i.DeadLetter = q.dlq.name
	}
	if u := q.subscription; u != nil {
		i.Topic, i.Filter, i.Required, i.Session = u.topic.name, u.options.Filter, u.required, u.options.Session
	}
	return i
}

// oldestReady returns the earliest time since which one of the first ready messages has waited:
// of at most 64, up to the first that had no delay.
func (q *queue) oldestReady() (since int64) {
	var times []int64
	for _, msg := range q.messages {
		if msg.status != ready {
			continue
		}
		times = append(times, cmp.Or(msg.released, msg.enqueued))
		since = slices.Min(times)
		if msg.released == 0 || len(times) == 64 {
			break
		}
	}
	return since
}

func (msg *message) info(q *queue, now command.Clock) fsm.MessageInfo {
	onWall := func(steady int64) int64 { return max(1, now.WallMillis+steady-now.SteadyMillis) }
	i := fsm.MessageInfo{
		State: api.MessageState(msg.status), Place: msg.seq, ID: msg.id, Bytes: uint32(msg.size()),
		Attempts: msg.attempts, Failures: msg.failures, EnqueuedMillis: msg.enqueued, ReadyMillis: msg.at,
		ExpiresMillis: msg.expires, Priority: msg.subqueue.priority, Group: msg.subqueue.group, Tenant: msg.subqueue.tenant,
		Suspect: msg.suspect, Successor: msg.successor, Death: msg.death, Origin: msg.origin,
	}
	switch {
	case msg.delayed:
		i.ReadyMillis, i.ExpiresMillis = onWall(msg.at), 0
		fallthrough
	case msg.steady && msg.status != scheduled:
		if msg.expires != 0 {
			i.ExpiresMillis = onWall(msg.expires)
		}
	case msg.steady:
		i.ExpiresMillis += msg.at
	}
	if msg.successor && !msg.request && msg.expires != 0 {
		i.ExpiresMillis += max(0, now.WallMillis-i.ReadyMillis)
	}
	i.ExpiresMillis = max(i.ExpiresMillis, q.oldEnoughAt(msg, now))
	if at := q.letterExpires(msg); at != 0 {
		i.ExpiresMillis = onWall(at)
	}
	if msg.status == leased {
		i.Token, i.Session, i.Consumer = msg.token, msg.holder.session.id, msg.holder.number
		i.Taker = msg.holder.taker
		i.DeadlineMillis, i.Extended = msg.deadline, msg.extended
	}
	return i
}

func (x *session) info() fsm.SessionInfo {
	i := fsm.SessionInfo{
		Session: x.id, Epoch: x.epoch, Node: x.node, LastNumber: x.lastNumber, AnsweredThrough: x.answered,
		LastOrdered: x.lastOrdered, StoredResults: len(x.results), StoredItems: x.resultItems,
	}
	for _, c := range x.consumerList() {
		i.Consumers = append(i.Consumers, fsm.ConsumerInfo{
			Consumer: c.number, Incarnation: c.queue.id, CreditMessages: c.options.CreditMessages,
			CreditBytes: c.options.CreditBytes, Concurrency: c.options.Concurrency, NoAck: c.options.NoAck,
			LeaseMillis: c.options.LeaseMillis, Held: len(c.leased) + len(c.untaken), HeldBytes: c.leasedBytes(),
			Assigned: c.assigned, Taken: c.taken, Closing: c.closing,
		})
	}
	return i
}

func (t *topic) info(m *Model) api.TopicInfo {
	return api.TopicInfo{
		Name: t.name, Incarnation: t.id, Settings: t.settings, Subscriptions: uint32(len(m.subscriptions(t))),
		Published: t.published, Duplicates: t.duplicate, DedupIDs: uint64(len(t.window.entries)),
	}
}

// String describes the queue and its messages for reports of differences.
func (q *queue) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "        %s: %+v\n", q.name, q.settings)
	for _, t := range q.ring {
		fmt.Fprintf(&b, "        tenant %q used %d of %d\n", t.tenant, t.used, q.weight(t.tenant))
	}
	fmt.Fprintf(&b, "        starvation guard %v, bucket %+v, breaker %+v\n", q.passedOver, q.bucket, q.breaker)
	for _, c := range q.available {
		fmt.Fprintf(&b, "        consumer %s holds %d, %+v\n", c, len(c.leased), c.options)
	}
	for _, msg := range q.messages {
		fmt.Fprintf(&b, "        message %d state %d subqueue %+v size %d at %d expires %d attempts %d holder %s suspect %v reserved for %s\n", msg.seq, msg.status,
			*msg.subqueue, msg.size(), msg.at, msg.expires, msg.attempts, msg.holder, msg.suspect, msg.reservedFor)
	}
	return b.String()
}

func (c *consumer) String() string {
	if c == nil {
		return "-"
	}
	return fmt.Sprintf("%d of %x", c.number, c.session.id[:2])
}

// withDefaults fills in the defaults, and returns CodeInvalid for invalid settings.
func withDefaults(s api.QueueSettings) (api.QueueSettings, api.Code) {
	if s.FailureLimit == 0 {
		s.FailureLimit = api.DefaultFailureLimit
	}
	if s.StarvationGuard == 0 {
		s.StarvationGuard = api.DefaultStarvationGuard
	}
	fill(&s.GroupBatch, 1)
	fill(&s.LeaseMs, api.DefaultLeaseMillis)
	fill(&s.RetryBaseMs, api.DefaultRetryBaseMillis)
	fill(&s.RetryMaxMs, api.DefaultRetryMaxMillis)
	fill(&s.RetryFactor, api.DefaultRetryFactor)
	if s.DispatchRate > 0 {
		fill(&s.DispatchBurst, max(1, s.DispatchRate/10))
	} else {
		s.DispatchBurst = 0
	}
	switch {
	case s.Overflow > api.OverflowDropNew, s.FailureLimit < api.FailureLimitUnlimited,
		s.LeaseMs < api.MinLeaseMillis || s.LeaseMs > api.MaxLeaseMillis,
		s.TTLMs > api.TenYearsMillis, s.Retry > api.RetryImmediate,
		s.RetryBaseMs > api.MaxRetryMillis, s.RetryMaxMs > api.MaxRetryMillis,
		s.StarvationGuard < -1, s.GroupFailure > api.GroupSkip, s.GroupBatch > api.MaxGroupBatch,
		!goodWindow(s.DedupMs, s.DedupCapacity):
		return s, api.CodeInvalid
	}
	return s, api.CodeOK
}

// deadLetterSettings returns the settings of a queue's dead-letter queue.
func deadLetterSettings(s api.QueueSettings) api.QueueSettings {
	return api.QueueSettings{
		MaxMessages: s.DLQMessages, MaxBytes: s.DLQBytes, LeaseMs: s.LeaseMs,
		FailureLimit: api.FailureLimitUnlimited, Retry: api.RetryImmediate,
	}
}
