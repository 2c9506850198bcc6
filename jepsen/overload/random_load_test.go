//go:build e2e && long && linux

package overload

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/sys/memory"
)

// load describes a random overload completely, so that its JSON outlasts a change of draw. The zero value of a new
// field must leave the kept loads unchanged.
type load struct {
	Nodes        int
	MiB          int  // of each node's cgroup
	DefaultLimit bool `json:",omitzero"` // otherwise --memory-limit is MiB

	Queues       int
	Jobs         int    // that wait in all queues together when the workers start
	Protect      bool   `json:",omitzero"` // the queues have the settings of the policy protect
	TTL          int    `json:",omitzero"` // in seconds; an expired job becomes a dead letter
	Groups       int    `json:",omitzero"` // of each queue
	IDs          bool   `json:",omitzero"` // each job has a deduplication ID
	Letters      string `json:",omitzero"` // where dead letters move: toExchange or toFIFO
	FailureLimit int

	Protocol   string // a key of workerProtocols
	Batch      int    // of a take, or the prefetch
	Workers    action // what they do with each job until the repair
	ErrorBytes int    `json:",omitzero"` // of an error that differs for each job; 0: all have the same short one
	Rate       int    // the most jobs that all workers get in a second
	Delay      int    // in seconds: the backoff, the visibility timeout, or how long a job is put off

	Operator   string `json:",omitzero"` // setsLimit or redrives
	OperatorAt int    `json:",omitzero"` // seconds after the start of the workers

	// Another service may publish deduplication IDs until they would fill the node: to a topic, or to some queues.
	IDTopic  bool `json:",omitzero"`
	IDQueues int  `json:",omitzero"`
	IDRate   int  `json:",omitzero"`

	FanOut  fanOut    `json:",omitzero"`
	History histories `json:",omitzero"`

	Forgotten    int  `json:",omitzero"` // percent of the limit that a queue without workers takes, unless it is held before
	KeepOverflow bool `json:",omitzero"` // the neighbour with a length limit keeps its dead letters
}

type action string

const (
	ack    action = "ack"
	nack   action = "nack"
	reject action = "reject"
	silent action = "silent"
	putOff action = "put-off"
)

const (
	toExchange = "exchange"
	toFIFO     = "fifo"

	setsLimit = "limit"    // to a tenth of the jobs
	redrives  = "redrives" // half of the jobs begin as dead letters
)

// Bytes of memory, from the table in docs/operations/storage.md.
const (
	readyBytes   = 10
	ttlBytes     = 45
	delayedBytes = 120 // also of a message with a TTL that is not packed
	idBytes      = 130
	retryBytes   = 250 // also of a dead letter without an error that is not packed
	rejectBytes  = 370
	groupBytes   = 730
	queueBytes   = 3000
	errorMax     = 256  // of an error, once the budget for details is used up
	packedFrom   = 1024 // messages of a queue
)

const (
	manyQueues = 100 // the IDs of so many queues may cause a lasting alarm
	// Percentages of the limit: a backlog that is not held yet, and one that is.
	nearlyFull, overfull = 42, 60
	takesMax             = 200    // in a second, by all workers
	prefetchMax          = 10_000 // of all consumers together
)

// causes has what a seed does not leave to chance, so that 15 seeds in a row have each kind of overload.
var causes = []load{
	{Workers: nack}, {Workers: reject}, {IDTopic: true}, {Operator: setsLimit, Letters: toExchange}, {Workers: silent},
	{Workers: reject, Letters: toFIFO}, {Operator: redrives}, {Workers: nack}, {IDQueues: 1000}, {Workers: putOff},
	{Operator: setsLimit}, {Workers: nack}, {IDTopic: true}, {Workers: reject}, {},
}

// draw returns the load of a seed. A value that is listed several times is more likely.
func draw(seed uint64) load {
	r := rand.New(rand.NewPCG(seed, 0))
	l := causes[seed%uint64(len(causes))]
	l.drawNodes(seed, r)
	l.Protocol = pick(r, "native", "native", "native", "http", "http", "stream", "amqp", "amqp", "sqs", "sqs")
	l.Workers = cmp.Or(l.Workers, pick(r, ack, ack, ack, ack, nack, reject, silent, putOff))
	if l.IDQueues > 0 {
		l.IDQueues = pick(r, 1, 500, 1000, 2000)
	}
	// Most details make a harmless load, which counts only beside a held queue. So most seeds look for others.
	for tries := pick(r, 1, 100, 100, 100, 100, 100, 100, 100); ; tries-- {
		if full := l.withDetails(r); full.Forgotten != overfull || tries == 1 {
			return full
		}
	}
}

// drawNodes chooses the nodes. Large ones and clusters cost more processor time, so they come at intervals that have
// no common factor with the number of causes.
func (l *load) drawNodes(seed uint64, r *rand.Rand) {
	l.Nodes, l.MiB, l.DefaultLimit = 1, 128, seed%2 == 0
	if seed%7 == 2 {
		l.Nodes = 3
	}
	if seed%8 == 0 || seed%8 == 5 {
		l.MiB = min(pick(r, 160, 192, 256, 512), 768/l.Nodes)
	}
}

func (l load) withDetails(r *rand.Rand) load {
	oneIn := func(n int) bool { return r.IntN(n) == 0 }
	l.Queues, l.Letters = pick(r, 1, 1, 5, 20, 50, 50, 200, 500, 1000, 2000), cmp.Or(l.Letters, pick(r, "", "", "", "", "", toExchange, toExchange, toFIFO))
	l.Protect, l.TTL, l.IDs = oneIn(4), pick(r, 0, 0, 0, 0, 0, 0, 45, 3600), oneIn(7)
	l.Batch, l.Rate = pick(r, 10, 100, 500, 500, 1000, 1000), pick(r, 10_000, 15_000, 20_000)
	l.ErrorBytes, l.Delay, l.FailureLimit = pick(r, 0, 0, 200, 1000), pick(r, 10, 20, 30, 30), pick(r, 2, 3, 10, 10)
	l.Forgotten, l.KeepOverflow = pick(r, 0, 0, 20, 30), oneIn(2)
	if l.floods() {
		l.IDRate, l.Forgotten = pick(r, 50_000, 100_000), pick(r, 0, 30, 35, 40)
	}
	if l.Operator != "" {
		l.OperatorAt = pick(r, 0, 0, 5, 20)
	}
	if l.Letters == toFIFO || oneIn(8) {
		l.Groups = max(10, pick(r, 2000, 5000, 20_000)/l.Queues)
	}
	l.fitProtocol()
	l.size()
	return l
}

func pick[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

// fitProtocol replaces the settings that the workers' protocol does not support, or that would make it too slow.
func (l *load) fitProtocol() {
	pushes := l.Protocol == "amqp" || l.Protocol == "stream"
	switch {
	case pushes && (l.Workers == silent || l.Queues > 500): // a silent consumer keeps only its prefetch
		l.Protocol, pushes = "native", false
	case l.Protocol == "amqp":
		l.Rate, l.ErrorBytes = l.Rate/2, 0
		if l.Workers == putOff {
			l.Workers = nack
		}
	case l.Protocol == "sqs" && l.Workers == reject:
		l.Protocol = "http"
	case l.Protocol == "sqs":
		l.Batch, l.Rate = 10, 1000
		if l.Workers == nack {
			l.Workers = silent
		}
	}
	if l.Workers != nack && l.Workers != reject {
		l.ErrorBytes = 0
	}
	if l.Protect {
		l.FailureLimit = 10
	}
	if l.Workers == ack { // slow enough to leave a backlog
		l.Rate = max(1000, l.Rate/5)
	}
	if pushes {
		l.Batch = min(l.Batch, prefetchMax/l.Queues)
	}
	l.Rate = min(l.Rate, takesMax*l.perTake())
}

// perTake returns the most jobs that a worker gets from a queue at once.
func (l load) perTake() int {
	if l.Groups > 0 {
		return min(l.Batch, l.Groups)
	}
	return l.Batch
}

// size chooses the fewest jobs whose unchecked growth exceeds the limit. If the workers cannot get through
// that many, the forgotten queue takes more of the node. At last it is so large that it is held.
func (l *load) size() {
	const step = 20_000
	most := min(600_000, 50*l.Rate)
	if l.Operator != "" && l.Protocol != "sqs" { // the workers need not fail these jobs
		most = 600_000
	}
	if l.Nodes > 1 {
		most /= 2
	}
	for ; l.Forgotten < nearlyFull; l.Forgotten += 5 {
		for l.Jobs = step; l.Jobs <= most && l.stored() <= l.percent(nearlyFull); l.Jobs += step {
			if l.unchecked() > l.percent(110) {
				return
			}
		}
	}
	l.Forgotten, l.Jobs = 0, step
	for l.Jobs < most/2 && l.stored() < l.percent(nearlyFull/2) {
		l.Jobs += step
	}
	l.Forgotten = overfull
	if l.DefaultLimit && (l.Protocol == "sqs" || l.Nodes > 1) { // a smaller node would collect garbage without a pause
		l.MiB = max(l.MiB, 160)
	}
}

// percent returns a part of --memory-limit, in bytes.
func (l load) percent(n int) int {
	limit := l.MiB << 20
	if l.DefaultLimit {
		limit = limit / 100 * memory.DefaultPercent
	}
	return limit / 100 * n
}

func (l load) delay() time.Duration { return time.Duration(l.Delay) * time.Second }

func (l load) floods() bool { return l.IDTopic || l.IDQueues > 0 }

// floodIDs returns how many IDs the other service tries to publish.
func (l load) floodIDs() int {
	if !l.floods() {
		return 0
	}
	return min(l.percent(115)/idBytes, 4_000_000)
}

// mayAlarm reports whether the manual allows a lasting alarm.
func (l load) mayAlarm() bool { return l.IDTopic || l.IDQueues >= manyQueues }

// stored estimates the memory of all queues before the workers start.
func (l load) stored() int {
	each := readyBytes
	if l.TTL > 0 {
		each = ttlBytes
	}
	if l.TTL > 0 && (l.Groups > 0 || l.Jobs/l.Queues < packedFrom) {
		each = delayedBytes
	}
	if l.IDs {
		each += idBytes
	}
	return l.Jobs*each + l.Queues*queueBytes + min(l.Jobs, l.Queues*l.Groups)*groupBytes + l.percent(l.Forgotten)
}

// unchecked estimates the memory that the load would take if the broker did nothing against it. In doubt it
// estimates less.
func (l load) unchecked() int {
	failing, each := min(l.Jobs, l.Rate*l.Delay), 0 // then the workers are busy with the first jobs again
	if l.Groups > 0 {
		failing = min(failing, l.Queues*l.Groups)
	}
	if l.Protect && l.Workers == nack { // the breakers open
		failing = min(failing, l.Queues*l.Batch)
	}
	unpacked := l.Letters == toFIFO || l.Jobs/l.Queues < packedFrom
	switch l.Workers {
	case nack, silent:
		each = retryBytes
	case putOff:
		each = delayedBytes
	case reject:
		failing = min(l.Jobs, l.Rate*int(failingMin.Seconds()))
		if unpacked && l.Letters != toExchange {
			each = rejectBytes
		}
	}
	growth := failing * (each + min(l.ErrorBytes, errorMax))
	if l.Operator == setsLimit && unpacked {
		growth = max(growth, (l.Jobs-l.Jobs/10-l.Rate*l.OperatorAt)*retryBytes)
	}
	return l.stored() + growth + l.floodIDs()*idBytes + l.copies()*l.FanOut.copyBytes()
}

// String returns the load in words.
func (l load) String() string {
	var words []string
	say := func(applies bool, format string, args ...any) {
		if applies {
			words = append(words, fmt.Sprintf(format, args...))
		}
	}
	say(true, "%d x %d MiB", l.Nodes, l.MiB)
	say(l.DefaultLimit, "default limit")
	say(true, "%d jobs in %d queues", l.Jobs, l.Queues)
	say(l.Protect, "protect")
	say(l.TTL > 0, "TTL %d s", l.TTL)
	say(l.Groups > 0, "%d groups each", l.Groups)
	say(l.IDs, "IDs")
	say(l.Letters != "", "letters to %s", l.Letters)
	say(true, "%s workers %s %d/s in batches of %d", l.Protocol, l.Workers, l.Rate, l.Batch)
	say(l.ErrorBytes > 0, "errors of %d bytes", l.ErrorBytes)
	say(l.Workers != ack && l.Workers != reject, "delay %d s, %d attempts", l.Delay, l.FailureLimit)
	say(l.Operator == setsLimit, "a length limit at %d s", l.OperatorAt)
	say(l.Operator == redrives, "redrives from %d s", l.OperatorAt)
	say(l.IDTopic, "%d IDs/s to a topic", l.IDRate)
	say(l.IDQueues > 0, "%d IDs/s to %d queues", l.IDRate, l.IDQueues)
	say(l.FanOut.Subscribers > 0, "%s", l.FanOut)
	say(l.History.Full, "a full history with group keys of %d bytes", l.History.KeyBytes)
	say(l.Forgotten > 0, "%d %% forgotten", l.Forgotten)
	return strings.Join(words, ", ")
}
