package api

import (
	"fmt"
	"strconv"
)

// Overflow is the policy of a queue that is full when a message arrives.
type Overflow uint8

const (
	OverflowReject     Overflow = 0 // refuse the new message with CodeBusy
	OverflowDropOldest Overflow = 1 // move the oldest messages without a lease to the dead-letter queue
	OverflowDropNew    Overflow = 2 // discard the new message and return CodeDropped
)

func (o Overflow) String() string { return NameOf(o, "reject", "drop-oldest", "drop-new") }

// Retry determines the delays between the attempts of a message.
type Retry uint8

const (
	RetryExponential Retry = 0 // base, base*factor, base*factor^2, ...
	RetryFixed       Retry = 1 // base each time
	RetryLinear      Retry = 2 // base, 2*base, 3*base, ...
	RetryImmediate   Retry = 3 // no delay
)

func (r Retry) String() string { return NameOf(r, "exponential", "fixed", "linear", "immediate") }

// GroupFailure determines what happens to a message group when its first message fails.
type GroupFailure uint8

const (
	GroupBlock GroupFailure = 0 // the others wait while it is retried, and continue after it was dead-lettered
	GroupPark  GroupFailure = 1 // like GroupBlock, but after it was dead-lettered, the group is parked until GroupResume or QueuePurge
	GroupDead  GroupFailure = 2 // like GroupBlock, but when it is dead-lettered, so are the others
	GroupSkip  GroupFailure = 3 // the others continue while it waits for its retry
)

func (g GroupFailure) String() string { return NameOf(g, "block", "park", "dead", "skip") }

// The JSON of settings has the names of policies.

func (o Overflow) MarshalText() ([]byte, error)     { return []byte(o.String()), nil }
func (r Retry) MarshalText() ([]byte, error)        { return []byte(r.String()), nil }
func (g GroupFailure) MarshalText() ([]byte, error) { return []byte(g.String()), nil }

func (o *Overflow) UnmarshalText(b []byte) error     { return parseName(o, b) }
func (r *Retry) UnmarshalText(b []byte) error        { return parseName(r, b) }
func (g *GroupFailure) UnmarshalText(b []byte) error { return parseName(g, b) }

// NameOf returns the name of a policy, or its number if this build has no name for it.
func NameOf[T ~uint8](n T, names ...string) string {
	if int(n) < len(names) {
		return names[n]
	}
	return strconv.Itoa(int(n))
}

// parseName finds the policy with a name.
func parseName[T interface {
	~uint8
	String() string
}](to *T, name []byte) error {
	for n := range 1 << 8 {
		if T(n).String() == string(name) {
			*to = T(n)
			return nil
		}
	}
	return fmt.Errorf("unknown policy %q", name)
}

const (
	FailureLimitUnlimited = int32(-1) // as FailureLimit: failures never dead-letter a message
	StarvationGuardOff    = int32(-1) // as StarvationGuard: messages of a lower priority may wait forever
)

// QueueSettings are the settings of a queue. Zero values mean the defaults.
type QueueSettings struct {
	MaxMessages  uint64   `json:"max_messages,omitempty"` // 0: unlimited
	MaxBytes     uint64   `json:"max_bytes,omitempty"`    // 0: unlimited; bytes of headers and bodies
	Overflow     Overflow `json:"overflow,omitempty"`
	FailureLimit int32    `json:"failure_limit,omitempty"`             // 0: 10; -1: unlimited
	LeaseMs      uint32   `json:"lease,omitempty"`                     // 0: 60,000; 1,000 to 86,400,000
	DLQMessages  uint64   `json:"dlq_messages,omitempty"`              // 0: unlimited; limit of the dead-letter queue
	DLQBytes     uint64   `body:"required" json:"dlq_bytes,omitempty"` // 0: unlimited

	// Added later:

	TTLMs       uint64 `json:"ttl,omitempty"`          // 0: messages do not expire; at most ten years
	ExpiredDead bool   `json:"expired_dead,omitempty"` // move expired messages to the dead-letter queue; otherwise they are deleted

	Retry       Retry  `json:"retry,omitempty"`
	RetryBaseMs uint32 `json:"retry_base,omitempty"`   // 0: 1,000; at most 86,400,000
	RetryMaxMs  uint32 `json:"retry_max,omitempty"`    // 0: 300,000; at most 86,400,000
	RetryFactor uint32 `json:"retry_factor,omitempty"` // for RetryExponential; 0: 2

	StarvationGuard int32        `json:"starvation_guard,omitempty"` // after this many deliveries, one message of a lower priority is delivered; 0: 20; -1: never
	GroupFailure    GroupFailure `json:"group_failure,omitempty"`
	GroupBatch      uint32       `json:"group_batch,omitempty"` // messages of a group that may be leased at the same time; 0: 1; at most 1,000
	Exclusive       bool         `json:"exclusive,omitempty"`   // only one consumer gets messages at a time
	Fair            bool         `json:"fair,omitempty"`        // deliver the messages of the tenants in turn

	DedupMs       uint32 `json:"dedup,omitempty"`          // duration of the deduplication window; 0: none; 1,000 to 604,800,000
	DedupCapacity uint32 `json:"dedup_capacity,omitempty"` // IDs in the window; set both fields or none

	Breaker       bool   `json:"breaker,omitempty"`
	DispatchRate  uint32 `json:"dispatch_rate,omitempty"`  // deliveries per second; 0: unlimited
	DispatchBurst uint32 `json:"dispatch_burst,omitempty"` // 0: a tenth of the rate, at least 1
}

// WithQuota returns the settings of a queue with a QueueRules.DispatchQuota, which may be none.
func (s QueueSettings) WithQuota(quota Rate) QueueSettings {
	s.DispatchRate = quota.Or(s.DispatchRate).RoundedUp()
	return s
}

// RetrySpread is the random part of retry delays: up to one part in RetrySpread is
// subtracted, so that messages that failed together are not tried together again.
const RetrySpread = 4

// RetryDelay returns the longest delay in milliseconds before the next attempt of a message
// that has failed this number of times. The settings must have their defaults filled in.
func (s *QueueSettings) RetryDelay(failures uint32) int64 {
	n, base, most := int64(max(failures, 1)), int64(s.RetryBaseMs), int64(s.RetryMaxMs)
	delay := base
	switch s.Retry {
	case RetryImmediate:
		return 0
	case RetryLinear:
		delay = base * n // a product of 27 and 32 bits
	case RetryExponential:
		for i := int64(1); i < n && delay < most && s.RetryFactor > 1; i++ {
			delay *= int64(s.RetryFactor) // delay is below most, so this has 27 and 32 bits too
		}
	}
	return min(delay, most)
}

// NextProbePause returns the pause of an open circuit breaker that follows another one, in milliseconds. It grows
// faster and further after a reject, because each probe then costs a message.
func NextProbePause(millis uint32, rejected bool) uint32 {
	if rejected {
		return min(millis+millis/2, RejectPauseMillis)
	}
	return min(millis+millis/16+1, BreakerOpenMillis)
}

// TopicSettings are the settings of a topic. Zero values mean the defaults.
type TopicSettings struct {
	DedupMs       uint32 `json:"dedup,omitempty"` // as for a queue; checked once, before the subscriptions
	DedupCapacity uint32 `body:"required" json:"dedup_capacity,omitempty"`
}
