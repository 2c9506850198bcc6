package design

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Forecast is how a setup copes with its needs.
type Forecast struct {
	Busy     float64 // share of the time in which the handlers work; 1 and more: they cannot keep up
	Capacity float64 // messages a second that they can process
	Wait     Wait
	Backlog  Backlog
	Memory   uint64 // bytes for each node
	Disk     uint64 // bytes for each node
	Network  uint64 // bytes a second that the leader sends, at the highest rate
	Warnings []Warning

	Traffic    Traffic // between the nodes
	DiskWrites uint64  // bytes a second for each node, at the highest rate while a backlog grows

	RateLimited bool // Busy and Capacity are those of the dispatch rate, which allows less than the handlers
}

// Warning is something that the setup does not cope with.
type Warning struct {
	Kind string // one of the Warn constants
	Text string
}

// Values of Warning.Kind. Later versions can add more.
const (
	WarnBusy       = "busy"       // the handlers work more than 80 % of the time
	WarnGrows      = "grows"      // the handlers cannot keep up
	WarnGroup      = "group"      // the largest message group is too large
	WarnWait       = "wait"       // the waiting time is longer than wanted
	WarnDrain      = "drain"      // the backlog takes longer than wanted
	WarnDead       = "dead"       // an outage dead-letters messages
	WarnStorm      = "storm"      // the handlers call a service without a pause while it is away
	WarnBreaker    = "breaker"    // the circuit breaker holds up messages without an outage
	WarnTTL        = "ttl"        // messages expire in an outage
	WarnLease      = "lease"      // handlers take longer than the lease
	WarnLimit      = "limit"      // the queue is full before an outage ends
	WarnMemory     = "memory"     // the backlog needs much memory
	WarnDedup      = "dedup"      // the deduplication window has too few IDs
	WarnThroughput = "throughput" // more than half of the measured throughput
	WarnShards     = "shards"     // one shard is not enough
	WarnDurability = "durability" // a memory queue does not keep what the answers ask for
	WarnSize       = "size"       // messages above 1 MiB delay their shard
	WarnNearLimit  = "near_limit" // the peak is so near a limit that the cluster warns; only for a setup of Plan
)

// Sizes in a node, as in docs/operations/storage.md.
const (
	nodeMemory    = 512 << 20
	memoryLog     = 128 << 20 // the most that the log of a memory shard holds
	nodeDisk      = 1 << 30
	memoryFactor  = 2.5      // publishes are refused when messages need half of the memory limit, which is 80 % of the memory
	diskFactor    = 1.5      // of segments with acked messages
	sizeFactor    = 80       // the default of --message-max is a sixty-fourth of the memory limit
	waitingBytes  = 12       // in memory, of a waiting message
	timedBytes    = 60       // of one that expires
	unpackedBytes = 120      // of one that expires, among message groups, tenants or priorities
	retryBytes    = 510      // of one that waits for a retry, with a short history
	deadBytes     = 340      // of a dead letter with a short history and its own error
	detailBytes   = 10_400   // in addition, for ten attempts with stack traces
	detailsMax    = 24 << 20 // of these in a shard
	groupBytes    = 730      // of a message group with messages
	dedupBytes    = 130      // of a deduplication ID
	diskBytes     = 30       // on disk, beside the message
	simulated     = 200_000  // messages
	simulatedSeed = 1
)

// Forecast predicts how the setup copes with its needs.
func (s *Setup) Forecast() Forecast {
	n := s.Needs.complete()
	f := Forecast{Capacity: s.capacity(&n), Backlog: s.backlog(&n, s.limit())}
	f.Busy = n.Rate / f.Capacity
	f.RateLimited = f.Capacity < s.unlimited().capacity(&n)
	f.Wait = s.wait(&n)
	messages := float64(s.limit())
	if messages == 0 {
		messages = float64(f.Backlog.Most)
	}
	dead := min(float64(s.Settings.DLQMessages), n.deadLetters()*headroom)
	each, failed := float64(waitingBytes), dead
	if n.DownstreamAway > 0 && !s.Settings.Breaker {
		each, failed = retryBytes, dead+messages
	} else if s.Settings.TTL > 0 && (n.Groups > 0 || s.Settings.Fair || n.Order == OrderUrgent) {
		each = unpackedBytes
	} else if s.Settings.TTL > 0 {
		each = timedBytes
	}
	details := min(failed*detailBytes, detailsMax)
	groups := min(float64(n.Groups), messages)
	memory := messages*each + dead*deadBytes + details + groups*groupBytes + float64(s.Settings.DedupCapacity)*dedupBytes
	disk := diskFactor * (messages + dead) * float64(n.Size+diskBytes)
	if h := s.History(); h != nil {
		memory, disk = withHistory(memory, h.Settings.MaxMemory), withHistory(disk, h.Settings.MaxBytes)
	}
	f.Memory = nodeMemory + whole(memoryFactor*memory)
	if s.Settings.Durability == client.DurabilityMemory {
		f.Memory += memoryLog
	}
	f.Memory = max(f.Memory, sizeFactor*n.Size)
	f.Disk = nodeDisk + whole(disk)
	f.Network = whole(n.highest() * float64(n.Size) * float64(n.Nodes))
	f.Traffic, f.DiskWrites = s.traffic(&n), s.diskWrites(&n)
	f.Warnings = s.warnings(&n, &f)
	return f
}

func (n *Needs) highest() float64 { return max(n.Rate, n.Peak.Rate) }

// limit returns how many messages fit into the queue; 0: any number.
func (s *Setup) limit() uint64 {
	limit := s.Settings.MaxMessages
	if bytes := s.Settings.MaxBytes; bytes > 0 {
		fit := max(1, bytes/s.Needs.Size)
		if limit == 0 || fit < limit {
			limit = fit
		}
	}
	return limit
}

func (s *Setup) wait(n *Needs) Wait {
	switch {
	case n.Rate >= s.capacity(n) || s.groupBusy(n) >= 1:
		return Wait{Grows: true}
	case n.Groups > 0:
		return s.simulated()
	}
	w := s.station(n).waitWith(s.handlers()).rounded()
	if s.hasDispatchRate() {
		// A limit shortens no wait, but the simulation can end before many slow handlers are all busy.
		limited := s.simulated()
		w = Wait{Mean: max(w.Mean, limited.Mean), P50: max(w.P50, limited.P50), P99: max(w.P99, limited.P99)}
	}
	return w
}

// simulated returns the waiting time with message groups or a dispatch rate, for which there is no
// formula. The first tenth of the messages comes to an empty queue, and does not count.
func (s *Setup) simulated() Wait {
	messages := s.Load(awayMax, simulated, simulatedSeed)
	waits := s.Simulate(messages, Steady(usualLatency))
	waits = waits[len(waits)/10:]
	for i := range waits {
		waits[i] -= usualLatency
	}
	return Summary(waits)
}

// groupBusy returns the share of the time in which the largest message group is occupied.
func (s *Setup) groupBusy(n *Needs) float64 {
	if n.Groups == 0 {
		return 0
	}
	return n.Rate * n.Hottest * s.groupTime(n)
}

// groupTime returns for how many seconds a message occupies its group on average. With one
// handler for each message of a batch, that is a part of the time of its attempts. A retry
// makes the group wait.
func (s *Setup) groupTime(n *Needs) float64 {
	occupied := s.station(n).load / n.Rate / float64(max(1, s.Settings.GroupBatch))
	if s.Settings.GroupFailure == client.GroupSkip {
		return occupied
	}
	return occupied + s.retryTime(n)
}

// retryTime returns for how many seconds a message waits for its retries on average.
func (s *Setup) retryTime(n *Needs) (waits float64) {
	share := n.Failures
	for failures := 1; failures < failureLimit(s.Settings) && share > 1e-6; failures++ {
		waits += share * (retryDelay(s.Settings.Retry, failures) + shortestDelay(s.Settings.Retry, failures)).Seconds() / 2
		share *= n.Failures
	}
	return waits
}

func (s *Setup) warnings(n *Needs, f *Forecast) (all []Warning) {
	warn := func(is bool, kind, format string, args ...any) {
		if is {
			all = append(all, Warning{kind, fmt.Sprintf(format, args...)})
		}
	}
	set := &s.Settings
	group := s.groupBusy(n)
	limit, busy := "the handlers process", "the handlers work "+percent(f.Busy)+" of the time"
	if f.RateLimited {
		limit, busy = "the dispatch rate allows", "the load takes "+percent(f.Busy)+" of the dispatch rate"
	}
	warn(f.Busy >= 1, WarnGrows, "%s %s messages a second, and %s are published: the backlog grows for ever",
		limit, Number(f.Capacity), Number(n.Rate))
	warn(f.Busy > busyMax && f.Busy < 1, WarnBusy, "%s. Above 80%%, waiting times grow fast", busy)
	s.warnGroup(warn, n, group)
	slow, cause := f.Wait.P99 > n.WaitP99, ""
	if slow && s.hasDispatchRate() && s.unlimited().wait(n).P99 < f.Wait.P99/2 {
		cause = ", because of the dispatch rate. A higher --dispatch-rate or --dispatch-burst shortens that"
	}
	warn(slow, WarnWait, "1%% of the messages wait for more than %s%s", About(f.Wait.P99), cause)
	warn(!f.Backlog.Grows && f.Backlog.Gone > n.Drain+n.Drain/10+max(0, n.Peak.For-f.Backlog.Outage), WarnDrain,
		"the backlog is gone %s after an outage, not %s", About(f.Backlog.Gone), durationText(n.Drain))
	s.warnOutage(warn, n)
	warn(set.TTL > 0 && set.TTL < f.Backlog.Outage, WarnTTL, "in an outage of %s, messages expire after %s: about %s",
		durationText(f.Backlog.Outage), durationText(set.TTL), Number(float64(f.Backlog.Expired)))
	lease := set.Lease
	if lease == 0 {
		lease = api.DefaultLeaseMillis * time.Millisecond
	}
	warn(n.Acks() && n.HandlerP99 > lease, WarnLease, "some handlers take longer than the lease of %s. The Go client extends it; with other clients, another consumer gets the message too",
		durationText(lease))
	warn(f.Backlog.Refused > 0, WarnLimit, "%s messages do not fit into the queue in an outage of %s: %s",
		Number(float64(f.Backlog.Refused)), durationText(f.Backlog.Outage), overflowText(set.Overflow))
	full := "a full queue"
	if n.History > 0 {
		full += " and its history"
	}
	warn(f.Memory > n.Memory, WarnMemory, "each node needs about %s of memory for %s, and has %s", bytesize.Bytes(f.Memory).Rounded(), full, bytesize.Bytes(n.Memory).Rounded())
	ids := n.published(set.Dedup)
	warn(set.Dedup > 0 && ids > float64(set.DedupCapacity), WarnDedup, "%s messages are published within the deduplication window of %s, and it has %s IDs (at most %s): more are refused. A window of %s would do",
		Number(ids), durationText(set.Dedup), Number(float64(set.DedupCapacity)), Number(client.MaxDedupCapacity), About(s.dedupWindowThatFits(n)))
	s.warnNearLimits(warn, n, f)
	possible, source := n.Throughput, n.throughputSource()
	if n.Size > 1024 {
		possible, source = possible*(1024/float64(n.Size)), ", estimated from "+Number(possible)+" of 1 KiB"+source
	}
	warn(n.highest() > possible/2, WarnThroughput, "%s messages a second are more than half of what one shard can do, about %s%s. Measure yours with `ferry bench --workload e2e --size %d`",
		Number(n.highest()), Number(possible), source, n.Size)
	s.warnShards(warn, n, possible)
	warn(n.Size > api.MaxMessageBytes, WarnSize, "a message of %s delays all queues of its shard while it is replicated, and --message-max must allow it. Give the queue a shard of its own", sizeText(n.Size))
	memory := set.Durability == client.DurabilityMemory
	warn(memory && n.Loss == LossNone, WarnDurability, "a memory queue loses the publishes of the last seconds if a majority of its nodes crashes. "+
		"Accept that with --loss some (the default is none), or use --durability disk")
	warn(memory && n.Twice == No, WarnDurability, "no message may be processed twice, but a memory queue delivers those of the last seconds again if a majority of its nodes crashes. Use --durability disk")
	return all
}

type warnFunc func(is bool, kind, format string, args ...any)

// warnShards suggests shards if one cannot carry the load. Each then works at half of what is possible.
func (s *Setup) warnShards(warn warnFunc, n *Needs, possible float64) {
	if n.highest() <= possible {
		return
	}
	const first = "one shard is not enough, and a queue cannot span shards. "
	shards := int(math.Ceil(min(2*n.highest()/possible, api.MaxShards)))
	prefix, _, _ := strings.Cut(s.Queue, ".")
	prefix = cmp.Or(prefix, "jobs")
	switch {
	case n.Order == OrderAll:
		warn(true, WarnShards, first+"One order for all messages needs one queue: keep an order only for each customer, or publish less")
	case shards >= api.MaxShards:
		warn(true, WarnShards, first+"The load needs more than the %d shards of a cluster: use smaller messages, or several clusters", api.MaxShards)
	default:
		warn(true, WarnShards, first+"Split it into many queues, such as %s.eu and %[1]s.us, and spread them by `%v` over about %d nodes",
			prefix, remedy.Ferry("shard create", prefix).Flag("--count", strconv.Itoa(shards)), 3*shards)
	}
}

func (s *Setup) warnGroup(warn warnFunc, n *Needs, busy float64) {
	if busy <= busyMax {
		return
	}
	what := "they wait for long"
	if busy >= 1 {
		what = "their backlog grows for ever"
	}
	fits := busyMax / s.groupTime(n) / n.Rate
	warn(n.Groups > 1, WarnGroup, "the largest message group has %s of the messages, which are processed one after the other: %s. It may have %s at most: use smaller groups, such as an order instead of a customer",
		percent(n.Hottest), what, percent(fits))
	warn(n.Groups == 1, WarnGroup, "all messages are processed one after the other: %s. That is possible for %s messages a second", what, Number(fits*n.Rate))
}

// warnOutage warns of what happens while a service that the handlers call is away.
func (s *Setup) warnOutage(warn warnFunc, n *Needs) {
	set := &s.Settings
	away := n.DownstreamAway
	if away == 0 {
		return
	}
	limit := failureLimit(*set)
	dies := survives(*set) < away
	enough := "unlimited"
	if n := surviving(set.Retry, away); n != client.FailureLimitUnlimited {
		enough = fmt.Sprint(n)
	}
	warn(dies && !set.Breaker, WarnDead, "%d failures can take only %s: when a service is away for %s, about %s messages are dead-lettered. Use --failure-limit %s",
		limit, About(survives(*set)), durationText(away), Number(n.published(away-survives(*set))), enough)
	warn(dies && set.Breaker && breakerFailures(*set, n) >= limit, WarnDead, "%d failures can take only %s: when a service is away for %s, the messages that the circuit breaker lets through can be dead-lettered. Use --failure-limit %s",
		limit, About(survives(*set)), durationText(away), enough)
	remedy := "--breaker stops that"
	if n.Failures > breakerShare {
		remedy = "A circuit breaker would also hold up messages without an outage, because " + percent(n.Failures) + " of the attempts fail"
	}
	warn(!set.Breaker, WarnStorm, "while a service is away, the handlers go on calling it, up to %s times a second. %s",
		Number(min(float64(s.handlers())/n.Handler.Seconds(), s.dispatchRate())), remedy)
	warn(set.Breaker && n.Failures > breakerShare, WarnBreaker, "%s of the attempts fail, so the circuit breaker also holds up messages without an outage", percent(n.Failures))
}

func overflowText(o client.Overflow) string {
	switch o {
	case client.OverflowDropOldest:
		return "the oldest go to the dead-letter queue"
	case client.OverflowDropNew:
		return "new ones are dropped"
	}
	return "new ones are refused, and producers must wait"
}

func percent(v float64) string { return fmt.Sprintf("%.3g%%", 100*v) }
