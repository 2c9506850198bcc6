// Package history has the records of a run: the operations of every client with
// their outcomes, the faults, the committed log, and the final counts of the
// replicas.
//
// It owns the types that workloads write and checkers read, the recorder, and their
// JSON form. It does not import the broker, and does not check anything: see
// packages check and logcheck.
//
// Start reading at Run, the input of a checker.
package history

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/logs/logjson"
)

// Kind of an operation.
type Kind string

const (
	Publish Kind = "publish"
	Deliver Kind = "deliver" // a handler got a message: an event, Call == Return
	Ack     Kind = "ack"
	Nack    Kind = "nack"
	Reject  Kind = "reject"
	Extend  Kind = "extend"

	Create Kind = "create"
	Update Kind = "update"
	Delete Kind = "delete"
	Purge  Kind = "purge"
	Pause  Kind = "pause"
	Resume Kind = "resume"
	Read   Kind = "read" // of a queue's counts

	Lost Kind = "lost" // a consumer was notified that its lease is over: an event
	Gone Kind = "gone" // a client ended its connection, or lost its session: an event
)

// Outcome of an operation for its client.
type Outcome uint8

const (
	Pending Outcome = 0 // no answer yet; no run may end with one
	OK      Outcome = 1
	Fail    Outcome = 2 // it certainly had no effect
	Unknown Outcome = 3 // it may or may not have taken effect
)

var outcomes = [...]string{"pending", "ok", "fail", "unknown"}

func (o Outcome) String() string {
	if int(o) < len(outcomes) {
		return outcomes[o]
	}
	return fmt.Sprintf("outcome(%d)", uint8(o))
}

// LogPosition is the position in the log at which an operation took effect. Log
// indexes begin at 1, so the zero value is no position.
type LogPosition struct {
	Group    uint32 `json:"g,omitempty"`
	Index    uint64 `json:"i,omitempty"`
	Position uint32 `json:"p,omitempty"`
}

// Before reports whether w is before x in the log of their group.
func (w LogPosition) Before(x LogPosition) bool {
	return w.Index < x.Index || (w.Index == x.Index && w.Position < x.Position)
}

// String returns "group-index-position", the text form of a message id.
func (w LogPosition) String() string { return fmt.Sprintf("%d-%d-%d", w.Group, w.Index, w.Position) }

// Op is one operation of one client. Times are nanoseconds since the run began, of
// one monotonic clock for all clients. Fields that an operation does not have are
// zero.
type Op struct {
	Client   uint32  `json:"c"`
	Workload string  `json:"w"`
	Queue    string  `json:"q"`
	Kind     Kind    `json:"k"`
	Key      Key     `json:"key,omitzero"`
	Call     int64   `json:"t"`
	Return   int64   `json:"r"` // 0: never answered
	Outcome  Outcome `json:"o"`
	Code     string  `json:"code,omitempty"` // of a refusal: "lease_lost", "busy", …
	Cause    string  `json:"cause,omitempty"`

	// At is the log position of an operation that succeeded or that the state
	// machine refused. Of a successful publish it is the message's id.
	At LogPosition `json:"at,omitzero"`

	// ID is the message's id in a delivery or settle.
	ID          LogPosition `json:"id,omitzero"`
	Consumer    uint32      `json:"consumer,omitempty"` // unique in the run; of deliveries and settles
	Token       uint64      `json:"token,omitempty"`    // 0: a consumer without acks
	Attempt     int         `json:"attempt,omitempty"`
	Failures    int         `json:"failures,omitempty"`
	Redelivered bool        `json:"again,omitempty"`
	Dead        string      `json:"dead,omitempty"` // of a dead letter's delivery: its reason

	Number uint64 `json:"n,omitempty"`     // the operation number
	Sends  int    `json:"sends,omitempty"` // above 1: it was sent again with the same number
	Value  uint64 `json:"v,omitempty"`     // purge: messages; an extension or a lease: its milliseconds
	Counts *Queue `json:"counts,omitempty"`
	Error  string `json:"error,omitempty"`
	Node   string `json:"node,omitempty"` // that an AMQP client connects to

	MessageID string `json:"message_id,omitempty"` // that an SQS or SNS client got
	Envelope  string `json:"envelope,omitempty"`   // the MessageId in the envelope of a delivery from SNS

	Subscription *Subscription `json:"subscription,omitempty"` // of SNS, as a client has read it
	Range        *Range        `json:"range,omitempty"`        // of a replay

	Job      string      `json:"job,omitempty"`     // the deduplication ID of a unique job
	Replaced LogPosition `json:"replaced,omitzero"` // by a publish: the id of the job that was waiting
	Tick     *Tick       `json:"tick,omitempty"`    // of a message that a schedule has published; Key is the schedule's
	Stored   int64       `json:"stored,omitempty"`  // of some deliveries: when the message was stored, on the cluster's clock
}

// Subscription has the numbers in the attributes of a subscription of SNS. 0 stands for a missing attribute.
type Subscription struct {
	Filter uint64 `json:"filter,omitempty"`
	Policy uint64 `json:"policy,omitempty"`
}

// Range has the times of a replay on the cluster's clock, in ns since the run began. Until is not included.
type Range struct {
	Since int64 `json:"since"`
	Until int64 `json:"until"`
}

// Tick has the headers that a schedule gives to a message.
type Tick struct {
	Due    int64  `json:"due"` // on the cluster's clock, in ns since the run began
	Missed uint64 `json:"missed,omitempty"`
	Manual bool   `json:"manual,omitempty"`
}

// String describes the operation.
func (o Op) String() string {
	s := fmt.Sprintf("%.3fs client %d %s %s", float64(o.Call)/1e9, o.Client, o.Kind, o.Queue)
	if o.Key != (Key{}) {
		s += " " + o.Key.String()
	}
	if o.Job != "" {
		s += " " + o.Job
	}
	if o.Tick != nil {
		s += fmt.Sprintf(" due %.3fs missed %d", float64(o.Tick.Due)/1e9, o.Tick.Missed)
	}
	if o.Token != 0 {
		s += fmt.Sprintf(" token %d attempt %d", o.Token, o.Attempt)
	}
	if o.Kind != Deliver {
		s += " " + o.Outcome.String()
	}
	if o.Code != "" {
		s += " " + o.Code
	}
	if o.At != (LogPosition{}) {
		s += " at " + o.At.String()
	}
	return s
}

// Queue has the counts of a queue on a replica.
type Queue struct {
	Name        string `json:"name"`
	Incarnation uint64 `json:"incarnation"`
	Ready       uint64 `json:"ready"`
	Leased      uint64 `json:"leased"`
	Scheduled   uint64 `json:"scheduled,omitempty"` // not due yet
	Retrying    uint64 `json:"retrying,omitempty"`  // waiting for their next attempt
	Parked      uint64 `json:"parked"`
	Published   uint64 `json:"published"`
	Acked       uint64 `json:"acked"`
	Dead        uint64 `json:"dead"`
	Purged      uint64 `json:"purged"`
	Expired     uint64 `json:"expired,omitempty"`
	Overflowed  uint64 `json:"overflowed,omitempty"` // dropped, old or new, because the queue was full
	Missed      uint64 `json:"missed,omitempty"`     // of a subscription: published while it could not accept them
	Duplicates  uint64 `json:"duplicates,omitempty"` // refused by the deduplication window, or for a unique job
	Replaced    uint64 `json:"replaced,omitempty"`   // unique jobs
}

// Left returns the number of messages in the queue.
func (q Queue) Left() uint64 { return q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked }

// Key identifies a message: it is unique in a run, and in the body, so that a
// message is recognized without the broker's ids. The zero Key is invalid.
type Key struct {
	Producer uint32 `json:"p,omitempty"`
	Seq      uint64 `json:"s,omitempty"`
}

// String returns the beginning of the message's body.
func (k Key) String() string { return fmt.Sprintf("p%d-%d", k.Producer, k.Seq) }

// keyMax is more than the longest text of a key.
const keyMax = 64

// ParseKey parses the key at the beginning of a body.
func ParseKey(body []byte) (Key, error) {
	text, _, _ := strings.Cut(string(body[:min(len(body), keyMax)]), " ")
	producer, seq, found := strings.Cut(strings.TrimPrefix(text, "p"), "-")
	if !found || !strings.HasPrefix(text, "p") {
		return Key{}, fmt.Errorf("%q is no key", text)
	}
	p, err := strconv.ParseUint(producer, 10, 32)
	if err != nil {
		return Key{}, fmt.Errorf("key %q: %w", text, err)
	}
	s, err := strconv.ParseUint(seq, 10, 64)
	if err != nil {
		return Key{}, fmt.Errorf("key %q: %w", text, err)
	}
	return Key{Producer: uint32(p), Seq: s}, nil
}

// Body returns a message body of at least size bytes that begins with the key.
func (k Key) Body(size int) []byte {
	b := append([]byte(k.String()), ' ')
	for len(b) < size {
		b = append(b, '.')
	}
	return b
}

// Run is the input of the checkers.
type Run struct {
	Seed    uint64    `json:"seed"`
	Nemesis string    `json:"nemesis"`
	Began   time.Time `json:"began"`
	Nodes   []string  `json:"nodes"`
	Edition int       `json:"edition,omitempty"` // of the workloads

	// Nanoseconds since Began.
	Healed  int64 `json:"healed"`  // the last fault was over
	Stopped int64 `json:"stopped"` // workloads were stopped
	Drained int64 `json:"drained"` // every queue was empty
	Ended   int64 `json:"ended"`

	Ops      []Op            `json:"-"`
	Faults   []Fault         `json:"faults"`
	Probes   []Probe         `json:"-"`
	Log      []logjson.Entry `json:"-"` // committed, by group and index; entries may be missing
	Replicas []Replica       `json:"replicas"`

	Storage *Storage `json:"storage,omitempty"` // only of the sets storage and shards
	Shards  []Shard  `json:"shards,omitempty"`  // none: the cluster has only main
}

// Fault is one fault, from its start to its end.
type Fault struct {
	Name   string   `json:"name"`
	Nodes  []string `json:"nodes,omitempty"` // affected
	From   int64    `json:"from"`            // ns since the run began
	To     int64    `json:"to"`
	Frozen bool     `json:"frozen,omitempty"` // a majority was never affected, and must have served
	Spared []string `json:"spared,omitempty"` // the shards for which it is Frozen
	Leader bool     `json:"leader,omitempty"` // it affected the leader
	Bites  []Bite   `json:"bites"`
}

// Bite is an observed effect of a fault: packets dropped, a call that failed with
// EIO, a process that was gone.
type Bite struct {
	What  string `json:"what"`
	Count int64  `json:"count"`
}

// Bitten reports whether the fault had an observed effect.
func (f Fault) Bitten() bool {
	for _, b := range f.Bites {
		if b.Count > 0 {
			return true
		}
	}
	return false
}

// Probe is a node's status at one time.
type Probe struct {
	At      int64  `json:"t"`
	Node    string `json:"node"`
	Group   uint32 `json:"group,omitempty"`
	Leader  string `json:"leader"` // "" if it knows none
	Term    uint64 `json:"term"`
	Applied uint64 `json:"applied"`
	Commit  uint64 `json:"commit"`
	Digest  string `json:"digest"` // the running digest at Applied
	Error   string `json:"error,omitempty"`
}

// Replica is a node's status at the end, when the cluster was whole and drained.
// All replicas are at one index if they agree.
type Replica struct {
	Node    string  `json:"node"`
	Group   uint32  `json:"group,omitempty"`
	Applied uint64  `json:"applied"`
	Digest  string  `json:"digest"`
	Queues  []Queue `json:"queues"` // in its own state, not the leader's
}

// EachKindBit reports whether at least one fault of each name had an observed effect.
func EachKindBit(faults []Fault) bool {
	kinds := map[string]bool{}
	for _, f := range faults {
		kinds[f.Name] = kinds[f.Name] || f.Bitten()
	}
	for _, bit := range kinds {
		if !bit {
			return false
		}
	}
	return true
}
