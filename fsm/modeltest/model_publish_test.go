package modeltest

import (
	"bytes"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// target is the queue or the topic of a publish.
type target struct {
	queue  *queue
	topic  *topic
	routed bool // neither: each message has an address

	behindTopic bool // the queue gets a copy of a notification whose ID a topic of SNS has judged
}

// target returns the target with a name, or the code for a name that has none.
func (m *Model) target(name string) (target, api.Code) {
	to := target{queue: m.awake(name), topic: m.topics[name]}
	switch {
	case to.queue != nil && to.queue.dlq == nil:
		return to, api.CodeInvalid
	case to.queue == nil && to.topic == nil:
		return to, api.CodeNotFound
	}
	return to, api.CodeOK
}

// publish stores messages one by one. An ordered publish stores all or none.
func (m *Model) publish(x *command.Publish, c Command, got fsm.Result) (o Outcome) {
	to, code := m.target(x.Queue)
	switch n := int(x.Count); {
	case !m.continuesChain(x):
		return answer(api.CodeOutOfOrder)
	case code != api.CodeOK:
		return answer(code)
	case n == 0:
		return answer(api.CodeInvalid)
	case n > api.MaxItems:
		return answer(api.CodeTooLarge)
	case c.Broken:
		return answer(api.CodeInvalid)
	case m.total(to, c.Drafts) > api.MaxOperationBytes:
		return answer(api.CodeTooLarge)
	}
	if !x.Ordered {
		return m.storeEach(to, c.Drafts, got.Position, x.Stop)
	}
	if !affords(&m.work.fanOut, m.fanOutSize(to, c.Drafts), m.bounds.FanOut) {
		return busy(api.CauseEntry)
	}
	m.expireJobs(to, c.Drafts)
	m.attempt(func() bool {
		to, _ = m.target(x.Queue)
		if o = m.faults(to, c.Drafts); o.accepted() {
			o = m.storeAll(to, c.Drafts, got.Position)
			o = m.refuseWhole(o, []part{{to, c.Drafts[max(0, len(o.Items)-1):]}})
		}
		return o.accepted()
	})
	return o
}

// continuesChain reports whether a publish has no predecessor in a chain, or one whose result the
// session has and that did not stop.
func (m *Model) continuesChain(x *command.Publish) bool {
	if x.Stop == api.StopNever || x.Predecessor == 0 {
		return true
	}
	k, ok := m.sessions[x.Session].results[x.Predecessor]
	return ok && !stops(x.Stop, api.Verdict{Code: k.first.Code, Cause: k.first.Cause}) && !stops(x.Stop, k.first.Items...)
}

// stops reports whether one of the verdicts stops a chain.
func stops(stop api.Stop, verdicts ...api.Verdict) bool {
	return stop != api.StopNever && slices.ContainsFunc(verdicts, func(v api.Verdict) bool {
		brief := v.Cause == api.CauseEntry || v.Cause == api.CauseRoom
		return v.Code == api.CodeOutOfOrder || (v.Code == api.CodeBusy && (brief || stop == api.StopBusy))
	})
}

// faults returns the code of the first invalid message. An operation that is all or nothing
// is refused for it.
func (m *Model) faults(to target, drafts []Draft) Outcome {
	for _, d := range drafts {
		if code := m.fault(to, d); code != api.CodeOK {
			return answer(code)
		}
		if v := m.addressFault(d); v.Code != api.CodeOK {
			return Outcome{Code: v.Code, Cause: v.Cause}
		}
	}
	return answer(api.CodeOK)
}

// refuseWhole returns the outcome of an operation that is all or nothing. If a message was
// refused, it is that of the first one, which is the first of rest. If several messages
// exceed limits of a queue, the machine may name either limit.
func (m *Model) refuseWhole(o Outcome, rest []part) Outcome {
	for _, v := range o.Items {
		if accepted(v.Code) {
			continue
		}
		if v.Cause == api.CauseMessages || v.Cause == api.CauseBytes {
			v.Cause = causeLimit
			if m.refusedFull != nil && !m.everHolds(m.refusedFull, rest) {
				return answer(api.CodeTooLarge)
			}
		}
		return Outcome{Code: v.Code, Cause: v.Cause}
	}
	return o
}

// everHolds reports whether the empty queue could hold the messages that the operation
// stored, and the rest of them.
func (m *Model) everHolds(q *queue, rest []part) bool {
	sum, limited, jobs := q.stored, q.storedLimited, map[string]bool{}
	for _, p := range rest {
		for _, d := range p.drafts {
			subscribed := p.to.topic != nil && q.subscription != nil && q.subscription.topic == p.to.topic && matches(q.subscription.options.Filter, d.Subject)
			to := p.to
			if to.routed && slices.Contains(m.allDestinations(d), q) {
				to = target{queue: q}
			}
			if (to.queue != q && !subscribed) || m.checkID(to, d).Code != api.CodeOK {
				continue
			}
			m.window(to).add(d, api.MessageID{}, m.clock.LeaseMillis, to.windowMillis())
			if q.job(d) != nil || jobs[d.DedupID] {
				continue
			}
			jobs[d.DedupID] = q.options.rules.Unique && d.DedupID != ""
			next := amount{sum.messages + 1, sum.bytes + d.Size}
			if q.settings.Overflow != api.OverflowDropNew || q.holds(next) || m.neverReady(q, amount{next.messages, limited + q.limitedBytes(d)}) {
				sum, limited = next, limited+q.limitedBytes(d)
			}
		}
	}
	drops := q.settings.Overflow != api.OverflowReject
	return (drops || q.holds(sum)) && !m.neverReady(q, amount{sum.messages, limited})
}

// neverReady reports whether messages are too large for the limits of ready messages at which a queue refuses.
func (m *Model) neverReady(q *queue, use amount) bool {
	return m.version >= 4 && q.options.rules.RefuseWhenFull && q.readyLimitAt(use) != api.CauseNone
}

// refusedBy notes a queue that refuses a message and does not evict others for it.
func (m *Model) refusedBy(q *queue) {
	if m.attempting && q.settings.Overflow == api.OverflowReject {
		m.refusedFull = q
	}
}

// storeEach stores messages one by one, until the entry may not add more messages to
// subscriptions. The rest is refused as busy. Behind a refusal that stops the chain, no message is
// stored.
func (m *Model) storeEach(to target, drafts []Draft, position uint32, stop api.Stop) (o Outcome) {
	most, n := m.bounds.FanOut-m.work.fanOut, 0
	if m.work.fanOut == 0 {
		most = api.MaxFanOut
	}
	fit := 0
	for ; fit < len(drafts); fit++ {
		more := m.fanOutSize(to, drafts[fit:fit+1])
		if more > 0 && n+more > most {
			break
		}
		n += more
	}
	m.work.fanOut += n
	m.expireJobs(to, drafts[:fit])
	for i, d := range drafts[:fit] {
		if m.fault(to, d) == api.CodeOK && m.addressFault(d).Code == api.CodeOK && stops(stop, o.Items...) {
			o.Items = append(o.Items, api.Verdict{Code: api.CodeOutOfOrder})
			continue
		}
		one := m.storeAll(to, drafts[i:i+1], position+uint32(i))
		o.Items, o.Value = append(o.Items, one.Items...), o.Value+one.Value
	}
	for _, d := range drafts[fit:] {
		v := api.Verdict{Code: m.fault(to, d)}
		if v.Code == api.CodeOK {
			v = api.Verdict{Code: api.CodeBusy, Cause: api.CauseEntry}
		}
		o.Items = append(o.Items, v)
	}
	return o
}

// storeAll stores messages. An operation that is all or nothing ends with the first that is
// refused.
func (m *Model) storeAll(to target, drafts []Draft, position uint32) (o Outcome) {
	for i, d := range drafts {
		id := api.MessageID{Group: m.group, Index: m.index, Position: position + uint32(i)}
		v, queues := m.storeMessage(to, d, id)
		o.Items = append(o.Items, v)
		o.Value += queues
		if m.attempting && !accepted(v.Code) {
			break
		}
	}
	return o
}

// storeMessage stores one message, and returns how many subscriptions of a topic got it.
func (m *Model) storeMessage(to target, d Draft, id api.MessageID) (v api.Verdict, queues uint64) {
	if code := m.fault(to, d); code != api.CodeOK {
		return api.Verdict{Code: code}, 0
	}
	if to.routed {
		return m.storeRouted(d, id)
	}
	w := m.window(to)
	if v := m.checkID(to, d); v.Code != api.CodeOK {
		if v.Code == api.CodeDuplicate {
			to.duplicate()
			m.count(to.queue, api.DropDuplicate)
		}
		return v, 0
	}
	if m.toTopic = to.topic != nil; !m.toTopic {
		v = m.storeInQueue(to.queue, d, id)
	} else {
		v, queues = m.fanOut(to.topic, d, id)
	}
	if v.Code == api.CodeOK && !to.leavesIDs() {
		w.add(d, id, m.clock.LeaseMillis, to.windowMillis())
	}
	return v, queues
}

// storeInQueue stores a message in a queue if there is space, or evictions make space.
func (m *Model) storeInQueue(q *queue, d Draft, id api.MessageID) api.Verdict {
	if v, repeats := m.checkRepeat(q, d); repeats {
		m.storeRepeat(q, d, id, v)
		if v.Code == api.CodeDropped {
			q.overflowed++
			m.count(q, api.DropFull)
		}
		return v
	}
	if !m.attempting && !m.requesting && m.refusesPublish(q, q.limitedBytes(d)) != api.CauseNone && q.settings.Overflow != api.OverflowDropOldest {
		m.deliverInCommand(q)
	}
	if q.neverHolds(d.Size) || m.neverReady(q, amount{1, q.limitedBytes(d)}) {
		return api.Verdict{Code: api.CodeTooLarge}
	}
	if cause := m.subqueueCause(q, d); cause != api.CauseNone {
		return api.Verdict{Code: api.CodeBusy, Cause: cause}
	}
	if cause := m.refusesPublish(q, q.limitedBytes(d)); cause != api.CauseNone {
		if m.version >= 6 && m.attempting {
			m.refusedFull = q
		} else if m.version >= 4 {
			m.refusedBy(q)
		}
		return api.Verdict{Code: api.CodeBusy, Cause: cause}
	}
	if cause := m.makeRoom(q, d.Size); cause != api.CauseNone {
		if q.settings.Overflow == api.OverflowDropNew {
			q.overflowed++
			m.count(q, api.DropFull)
			return api.Verdict{Code: api.CodeDropped}
		}
		m.refusedBy(q)
		return api.Verdict{Code: api.CodeBusy, Cause: cause}
	}
	m.store(q, d, id)
	return api.Verdict{}
}

// store appends a message to a queue.
func (m *Model) store(q *queue, d Draft, id api.MessageID) *message {
	msg := m.newMessage(q, d, id)
	if q.job(d) != nil {
		m.hold(msg)
	}
	q.add(msg)
	m.countArrival(q, id)
	m.keepFor(q.name, d, id)
	q.stored = amount{q.stored.messages + 1, q.stored.bytes + d.Size}
	q.storedLimited += q.limitedBytes(d)
	return msg
}

// newMessage returns a message that arrives in a queue.
func (m *Model) newMessage(q *queue, d Draft, id api.MessageID) *message {
	msg := &message{id: id, draft: m.remembered(d), enqueued: m.clock.WallMillis, countsReady: true}
	wait, forWall := d.wait(m.clock.WallMillis)
	if least, onWall := m.groupDelay(q, d); least > wait {
		wait, forWall = least, onWall
	}
	m.setTimes(msg, wait, forWall, ttlOf(q.settings, d), 0)
	m.arrived++
	q.arrived++
	return msg
}

// Draft is a message with the decoded attributes of its record, as the model does not
// decode records.
type Draft struct {
	Record []byte
	Size   uint64   // length of headers and body
	Fault  api.Code // CodeOK, or the code for an invalid record

	headers uint64 // their part of Size

	Address routed.Address // of a routed message

	// Attributes.
	Content   []byte // the body
	Trace     string // value of the only header, traceparent; "": none
	DedupID   string
	Priority  *uint8
	High      uint8 // the priority in its envelope
	Group     string
	Tenant    string
	Subject   string
	TTL       uint64
	Delay     uint64
	DeliverAt uint64
	Deadline  uint64

	DeliveryTime int64 // in the header x-opt-delivery-time of its envelope; 0: it has no envelope
}

// fault returns why a message is invalid for a target, whatever the state of the target.
func (m *Model) fault(to target, d Draft) api.Code {
	switch {
	case d.Fault != api.CodeOK:
		return d.Fault
	case !timesGood(d, m.clock.WallMillis), to.topic != nil && !goodSubject(d.Subject):
		return api.CodeInvalid
	}
	return api.CodeOK
}

// total returns the size of the valid messages.
func (m *Model) total(to target, drafts []Draft) (n uint64) {
	for _, d := range drafts {
		if m.fault(to, d) == api.CodeOK {
			n += d.Size
		}
	}
	return n
}

const wordLetters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-"

func goodWord(word string) bool { return word != "" && strings.Trim(word, wordLetters) == "" }

// goodSubject reports whether a subject is valid: words with dots between them, or empty.
func goodSubject(subject string) bool {
	if subject == "" {
		return true
	}
	words := strings.Split(subject, ".")
	for _, w := range words {
		if !goodWord(w) {
			return false
		}
	}
	return len(subject) <= api.MaxKeyBytes && len(words) <= wordsMax
}

const wordsMax = 32

// goodFilter reports whether a filter is valid: a subject that may have * for any word, and
// > for the rest.
func goodFilter(filter string) bool {
	words := strings.Split(filter, ".")
	for i, w := range words {
		if !goodWord(w) && w != "*" && (w != ">" || i < len(words)-1) {
			return false
		}
	}
	return len(filter) <= api.MaxFilterBytes && len(words) <= wordsMax
}

// matches reports whether a filter matches a subject.
func matches(filter, subject string) bool {
	want, words := strings.Split(filter, "."), strings.Split(subject, ".")
	if subject == "" {
		words = nil
	}
	for i, w := range want {
		switch {
		case w == ">":
			return len(words) > i || (subject == "" && i == 0)
		case i >= len(words) || (w != "*" && w != words[i]):
			return false
		}
	}
	return len(want) == len(words)
}

// dedupWindow is a deduplication window, the oldest entry first.
type dedupWindow struct {
	entries  []dedupEntry
	capacity uint32 // 0: none
	untraced bool   // the version ignores trace headers
}

type dedupEntry struct {
	dedupID string
	content []byte
	trace   string // of a message from before version 3
	first   api.MessageID
	until   int64 // lease clock
}

func (m *Model) window(to target) *dedupWindow {
	if to.queue != nil {
		to.queue.window.capacity, to.queue.window.untraced = to.queue.settings.DedupCapacity, m.version >= 3
		return &to.queue.window
	}
	to.topic.window.capacity, to.topic.window.untraced = to.topic.settings.DedupCapacity, m.version >= 3
	return &to.topic.window
}

func (to target) windowMillis() int64 {
	if to.queue != nil {
		return int64(to.queue.settings.DedupMs)
	}
	return int64(to.topic.settings.DedupMs)
}

func (to target) duplicate() {
	if to.queue != nil {
		to.queue.duplicate++
	} else {
		to.topic.duplicate++
	}
}

// check returns whether the ID of a message is new, a duplicate or a conflict.
func (w *dedupWindow) check(d Draft, now int64) api.Verdict {
	if w.capacity == 0 || d.DedupID == "" {
		return api.Verdict{}
	}
	for _, e := range w.entries {
		if e.dedupID == d.DedupID {
			if bytes.Equal(e.content, d.Content) && (e.trace == d.Trace || (w.untraced && e.trace == "")) {
				return api.Verdict{Code: api.CodeDuplicate, FirstIndex: e.first.Index, FirstPosition: e.first.Position}
			}
			if w.untraced { // version 3
				return api.Verdict{Code: api.CodeConflict, FirstIndex: e.first.Index, FirstPosition: e.first.Position}
			}
			return api.Verdict{Code: api.CodeConflict}
		}
	}
	if len(w.entries) >= int(w.capacity) {
		return api.Verdict{Code: api.CodeBusy, Cause: api.CauseDedup}
	}
	return api.Verdict{}
}

func (w *dedupWindow) add(d Draft, id api.MessageID, now, length int64) {
	if w.capacity != 0 && d.DedupID != "" {
		if w.untraced {
			d.Trace = ""
		}
		w.entries = slices.DeleteFunc(w.entries, func(e dedupEntry) bool { return e.dedupID == d.DedupID }) // of a replaced job
		w.entries = append(w.entries, dedupEntry{d.DedupID, d.Content, d.Trace, id, now + length})
	}
}

// expire removes the expired IDs.
func (w *dedupWindow) expire(now int64) {
	w.entries = slices.DeleteFunc(w.entries, func(e dedupEntry) bool { return e.until <= now })
}

func (m *Model) expireIDs() {
	for _, q := range m.queues {
		q.window.expire(m.clock.LeaseMillis)
	}
	for _, t := range m.topics {
		t.window.expire(m.clock.LeaseMillis)
	}
	for name, ids := range m.topicIDs {
		m.topicIDs[name] = slices.DeleteFunc(ids, func(e dedupEntry) bool { return e.until <= m.clock.LeaseMillis })
	}
}
