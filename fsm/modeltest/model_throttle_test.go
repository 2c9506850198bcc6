package modeltest

import (
	"cmp"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// outcome is the end of a lease as a circuit breaker counts it.
type outcome uint8

const (
	noOutcome outcome = iota // does not count
	succeeded
	failed
	downstream
)

const (
	outcomesMax   = 20
	outcomesMin   = 10
	downstreamMax = 5
	openMillis    = 10_000
	openMillisMax = 300_000
	roundMax      = 4
)

// breaker is a circuit breaker. This file has its rules up to version 5, and model_breaker_test.go the later ones.
type breaker struct {
	state      api.BreakerState
	byHand     bool
	until      int64
	length     uint32 // how long it is open this time, or the next
	outcomes   []bool // last leases: true for a failure
	downstream uint32 // consecutive downstream failures
	round      uint64 // number of probes in this round
	number     uint64 // number of the round
	running    uint64 // probes without an outcome yet
	good       uint64 // probes that succeeded

	lastError       string // of the last failure that it considered
	lastErrorMillis int64

	breakerV6
}

func (m *Model) newBreaker() *breaker {
	if m.version >= 6 {
		return &breaker{state: api.BreakerClosed, length: firstPauseMillis, breakerV6: breakerV6{ackToken: m.token}}
	}
	return &breaker{state: api.BreakerClosed, length: openMillis}
}

// setBreaker adds or removes the breaker as the queue's settings say.
func (m *Model) setBreaker(q *queue) {
	switch {
	case !q.settings.Breaker:
		q.breaker = nil
		m.forgetConsumerBreakers(q)
	case q.breaker == nil:
		q.breaker = m.newBreaker()
	}
}

// recordOutcome counts the end of a lease, and reports whether a failure counts for the
// message.
func (m *Model) recordOutcome(q *queue, o outcome, probe uint64, text string) (counts bool) {
	b := q.breaker
	if b == nil {
		return true
	}
	considers := b.state == api.BreakerClosed || (b.state == api.BreakerHalfOpen && probe == b.number)
	if m.version >= 2 && considers && (o == failed || o == downstream) {
		b.lastError, b.lastErrorMillis = m.truncate(text), m.clock.WallMillis
	}
	switch b.state {
	case api.BreakerClosed:
		b.recordClosed(o, m.clock.LeaseMillis, m.version >= 2)
		return true
	case api.BreakerHalfOpen:
		if probe != b.number {
			return o == noOutcome
		}
		b.recordProbe(o, m.clock.LeaseMillis)
		return true
	}
	return false
}

// recordClosed counts an outcome of a closed breaker. From version 2 on, an open one keeps
// those that opened it.
func (b *breaker) recordClosed(o outcome, now int64, keeps bool) {
	if o == noOutcome {
		return
	}
	b.downstream++
	if o != downstream {
		b.downstream = 0
	}
	b.outcomes = append(b.outcomes, o != succeeded)
	b.outcomes = b.outcomes[max(0, len(b.outcomes)-outcomesMax):]
	n, bad := len(b.outcomes), int(b.failures())
	if (n >= outcomesMin && bad*2 >= n) || b.downstream >= downstreamMax {
		b.open(now)
		if !keeps {
			b.outcomes, b.downstream = nil, 0
		}
	}
}

func (b *breaker) failures() (n uint32) {
	for _, bad := range b.outcomes {
		if bad {
			n++
		}
	}
	return n
}

func (b *breaker) open(now int64) {
	b.state, b.until = api.BreakerIsOpen, now+int64(b.length)
	b.round, b.running, b.good = 0, 0, 0
}

func (b *breaker) recordProbe(o outcome, now int64) {
	b.running--
	switch o {
	case succeeded:
		if b.good++; b.good < b.round {
			return
		}
		if b.round == roundMax {
			*b = breaker{state: api.BreakerClosed, length: openMillis, number: b.number}
			return
		}
		b.begin(b.round * 2)
	case failed, downstream:
		b.length = min(b.length*2, openMillisMax)
		b.open(now)
	}
}

// begin starts a round of probes.
func (b *breaker) begin(round uint64) {
	b.number++
	b.state, b.until, b.round, b.running, b.good = api.BreakerHalfOpen, 0, round, 0, 0
}

// allows reports whether the breaker allows one more delivery.
func (b *breaker) allows() bool {
	return b == nil || b.state == api.BreakerClosed || (b.state == api.BreakerHalfOpen && b.running+b.good < b.round)
}

// probing reports whether the breaker is half open.
func (b *breaker) probing() bool { return b != nil && b.state == api.BreakerHalfOpen }

// switchBreaker opens or closes a breaker for an operator.
func (m *Model) switchBreaker(x *command.Breaker) Outcome {
	q := m.queues[x.Queue]
	switch {
	case q == nil:
		return answer(api.CodeNotFound)
	case q.breaker == nil, x.Action < api.BreakerOpen || x.Action > api.BreakerClose:
		return answer(api.CodeInvalid)
	}
	number := q.breaker.number
	*q.breaker = *m.newBreaker()
	m.forgetConsumerBreakers(q)
	q.breaker.number = number
	if x.Action == api.BreakerOpen {
		q.breaker.state, q.breaker.byHand = api.BreakerIsOpen, true
	}
	return answer(api.CodeOK)
}

func (b *breaker) info(v command.Version, now command.Clock) api.BreakerInfo {
	if b == nil {
		return api.BreakerInfo{}
	}
	until := int64(0)
	if b.until != 0 {
		until = now.WallMillis + b.until - now.LeaseMillis
	}
	if n := max(uint32(len(b.outcomes)), b.downstream); v >= 6 {
		return api.BreakerInfo{State: b.state, ByHand: b.byHand, UntilMs: until, OpenMs: b.length, Outcomes: n, Failures: n,
			Downstream: b.downstream, Probes: uint32(b.running), LastError: b.lastError, LastErrorMs: b.lastErrorMillis}
	}
	return api.BreakerInfo{
		State: b.state, ByHand: b.byHand, UntilMs: until, OpenMs: b.length,
		Outcomes: uint32(len(b.outcomes)), Failures: b.failures(), Downstream: b.downstream, Probes: uint32(b.running), LastError: b.lastError, LastErrorMs: b.lastErrorMillis,
	}
}

// bucket is a token bucket. Each delivery takes a token, which has a part for each millisecond of the rate's unit.
type bucket struct {
	tokens int64
	at     int64 // lease clock when tokens were last added
}

func (q *queue) tokenWhole() int64 {
	return 1000 * int64(max(1, q.options.rules.DispatchQuota.Seconds))
}

func (q *queue) partsPerMilli() int64 {
	return int64(cmp.Or(q.options.rules.DispatchQuota.Count, q.settings.DispatchRate))
}

// roundedRate returns the settings with the rate that a quota gives them.
func roundedRate(s api.QueueSettings, quota api.Rate) api.QueueSettings {
	if quota.Count > 0 {
		s.DispatchRate = (quota.Count + quota.Seconds - 1) / quota.Seconds
	}
	return s
}

// setQuota keeps the whole thousandths of tokens, up to the burst.
func (q *queue) setQuota(quota api.Rate) {
	thousandths := min(q.bucket.tokens*1000/q.tokenWhole(), 1000*int64(q.settings.DispatchBurst))
	q.options.rules.DispatchQuota = quota
	q.bucket.tokens = thousandths * q.tokenWhole() / 1000
}

// fillBucket adds the tokens since the last call: a rate of r is r parts a
// millisecond.
func (q *queue) fillBucket(now int64) {
	full := int64(q.settings.DispatchBurst) * q.tokenWhole()
	q.bucket.tokens = min(full, q.bucket.tokens+(now-q.bucket.at)*q.partsPerMilli())
	q.bucket.at = now
}

// fullBucket sets the tokens to their maximum.
func (q *queue) fullBucket(now int64) {
	q.bucket = bucket{tokens: int64(q.settings.DispatchBurst) * q.tokenWhole(), at: now}
}

func (q *queue) limited() bool { return q.settings.DispatchRate > 0 }

// hasToken reports whether the rate limit allows one more delivery.
func (q *queue) hasToken() bool { return !q.limited() || q.bucket.tokens >= q.tokenWhole() }

func (q *queue) takeToken() {
	if q.limited() {
		q.bucket.tokens -= q.tokenWhole()
	}
}
