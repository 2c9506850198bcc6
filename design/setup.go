package design

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Setup is a queue with its consumers. Plan returns one. Its fields may be changed before
// Forecast is called, to see what other settings would lead to.
type Setup struct {
	Queue       string
	Needs       Needs
	Settings    client.QueueSettings
	Processes   int // that consume the queue
	Concurrency int // handlers of each process
	Prefetch    int // messages that each process may hold
	Reasons     []Reason

	AMQPName string // of the queue in its vhost; it is needed only if Queue ends with a hash

	DispatchQuota api.Rate // a dispatch rate per minute or hour, in place of that in Settings
}

// Reason says why a value was chosen. Name is the flag of the value.
type Reason struct{ Name, Text string }

// ReasonFor returns why a setting, named by its flag, or "handlers" has its value, or "".
func (s *Setup) ReasonFor(name string) string {
	for _, r := range s.Reasons {
		if r.Name == name {
			if name == "handlers" && s.hasDispatchRate() {
				return "without the dispatch rate, " + r.Text
			}
			return r.Text
		}
	}
	return ""
}

const (
	busyMax = 0.8 // share of the time in which handlers work; above it, waiting times grow fast

	// usualLatency is the time that a cluster needs for a publish or an ack.
	usualLatency = 2 * time.Millisecond
	// busyLatency is that of a busy cluster. Each process holds messages for this time, beside
	// those that its handlers process. More would wait there while other processes are idle.
	busyLatency = 10 * time.Millisecond

	processHandlers = 8 // of a process, unless there would be more than this number of processes
	processesUsual  = 8

	limitMin     = 1000               // messages
	bytesMin     = 16 << 20           // room for several messages of 1 MiB
	deadFor      = 3 * 24 * time.Hour // until an operator handles dead letters: a long weekend
	leaseFactor  = 5                  // of the lease, beyond the time of the slowest handlers
	breakerShare = 0.6                // of failures; with more, a breaker cannot tell them from an outage
)

// Plan returns the settings and the number of handlers that a queue needs. Its limits are so high that the peak
// raises none of the warnings that come before a limit. Where no setting achieves that, the forecast has
// WarnNearLimit. The settings can change from one release to the next, so create the queue with CreateQueueIfMissing.
func Plan(queue string, n Needs) (*Setup, error) {
	s := &Setup{Queue: queue, Needs: n}
	if err := errors.Join(s.nameMistake(), n.Validate()); err != nil {
		return nil, err
	}
	n = n.complete()
	s.Needs.Answers = n.Answers
	s.chooseRetries(&n)
	s.chooseHandlers(&n)
	if n.TTL > 0 {
		s.Settings.TTL = n.TTL
		s.because("ttl", "a message is worthless after this time")
	}
	s.Settings.Durability = n.Durability
	if n.Durability == client.DurabilityMemory {
		s.because("durability", "a confirm does not wait for the disks, but the crash of a majority undoes the last seconds")
	}
	if n.Order == OrderTenants {
		s.Settings.Fair = true
		s.because("fair", "customers take turns")
	}
	s.chooseLimits(&n)
	return s, nil
}

// nameMistake returns an error if users cannot create a queue, or its topic, with this name.
func (s *Setup) nameMistake() error {
	if strings.HasSuffix(s.Queue, api.DeadLetterSuffix) || strings.HasPrefix(s.Queue, "$") || len(cmp.Or(s.Topic(), s.Queue)) > api.MaxNameBytes {
		return fmt.Errorf("%s: a name has at most %d characters, and neither begins with $ nor ends with %s", s.Queue, api.MaxNameBytes, api.DeadLetterSuffix)
	}
	if s.Needs.History != 0 && len(cmp.Or(s.Topic(), s.Queue)) > api.MaxHistorySourceBytes {
		return mistake("history", "its queue or topic has a name of at most %d characters", api.MaxHistorySourceBytes)
	}
	return client.CheckName(s.Queue)
}

func (s *Setup) because(name, format string, args ...any) {
	s.Reasons = append(s.Reasons, Reason{name, fmt.Sprintf(format, args...)})
}

func (s *Setup) chooseRetries(n *Needs) {
	set := &s.Settings
	if !n.Acks() {
		return
	}
	if n.DownstreamAway > 0 {
		if limit := surviving(set.Retry, n.DownstreamAway); limit != api.DefaultFailureLimit {
			set.FailureLimit = limit
			s.because("failure-limit", "this many failures take at least %s, and a service may be away for %s",
				About(survives(*set)), durationText(n.DownstreamAway))
		}
		if n.Failures <= breakerShare {
			set.Breaker = true
			s.because("breaker", "it stops deliveries while the service is away")
		}
	}
	if lease := leaseFactor * n.HandlerP99; lease > api.DefaultLeaseMillis*time.Millisecond {
		set.Lease = min(roundTime(lease), client.MaxLease)
		s.because("lease", "%d times the time of the slowest handlers, %s", leaseFactor, durationText(n.HandlerP99))
	}
}

// roundTime rounds a duration up to whole minutes.
func roundTime(d time.Duration) time.Duration { return (d + time.Minute - 1).Truncate(time.Minute) }

func (s *Setup) chooseHandlers(n *Needs) {
	s.arrange(1, 1)
	t := s.station(n)
	outage := s.outage()
	drained := max(outage, n.Peak.For) + n.Drain
	left := n.published(outage) - n.expired(outage) + n.published(drained) - n.published(outage)
	perHandler := 1 / (t.service * attempts(n.Failures, failureLimit(s.Settings)))
	after := left / (drained - outage).Seconds() / perHandler
	reason := "they work at most 80% of the time"
	least := t.load / busyMax
	if after > least {
		least, reason = after, fmt.Sprintf("the backlog of an outage is gone after %s", durationText(n.Drain))
	}
	handlers, _ := t.handlers(int(min(handlersMax, math.Ceil(least))), handlersMax, n.WaitP99.Seconds())
	if float64(handlers) >= least+1 {
		reason = fmt.Sprintf("99%% of the messages are delivered within %s", durationText(n.WaitP99))
	}
	if most := n.Groups * max(1, s.Settings.GroupBatch); n.Groups > 0 && handlers > most {
		handlers = most
		reason = "more handlers would find no free message group"
	}
	processes := min(max(2, ceil(handlers, processHandlers)), processesUsual)
	s.arrange(handlers, max(processes, ceil(handlers, client.MaxConcurrency)))
	for float64(s.Prefetch)*float64(n.Size)*headroom > unackedBytes && 2*s.Processes <= api.MaxConsumersPerQueue {
		s.Resize(2*s.Processes, 0, 0)
	}
	s.because("handlers", "%s", reason)
}

// prefetchMost is the largest prefetch that is chosen for fast handlers.
const prefetchMost = 1024

// arrange distributes the handlers over processes.
func (s *Setup) arrange(handlers, processes int) {
	s.Processes, s.Concurrency = processes, ceil(handlers, processes)
	s.Prefetch = s.Concurrency
	if ahead := int(time.Duration(s.Concurrency) * busyLatency / s.Needs.Handler); ahead > 0 {
		s.Prefetch = min(s.Concurrency+ahead, max(s.Concurrency, prefetchMost))
	}
}

// Resize sets the number of processes, the handlers of each and their prefetch. What is 0
// follows from the others.
func (s *Setup) Resize(processes, concurrency, prefetch int) {
	handlers := s.Processes * s.Concurrency
	switch {
	case processes > 0 && concurrency > 0:
		handlers = processes * concurrency
	case concurrency > 0:
		processes = ceil(handlers, concurrency)
		handlers = processes * concurrency
	case processes == 0:
		processes = s.Processes
	}
	s.arrange(handlers, processes)
	if prefetch > 0 {
		s.Prefetch = prefetch
	}
}

func ceil(n, by int) int { return (n + by - 1) / by }

func (s *Setup) chooseLimits(n *Needs) {
	set, backlog, busy := &s.Settings, s.backlog(n, 0), s.inProgress(n)
	set.MaxMessages = uint64(max(limitMin, roundUp((float64(backlog.Most)+busy)*headroom, 2)))
	set.MaxBytes = roundBytes(float64(set.MaxMessages) * float64(n.Size))
	s.because("max-messages", "the backlog reaches %s messages in an outage of %s%s, beside %s in progress; half as many again are a reserve",
		Number(float64(backlog.Most)), durationText(backlog.Outage), n.peakText(), Number(math.Ceil(busy)))
	s.because("max-bytes", "%s messages of %s", Number(float64(set.MaxMessages)), sizeText(n.Size))

	dead := n.deadLetters()
	set.DLQMessages = deadLetterLimit(dead * headroom)
	s.because("dlq-max-messages", "%s dead letters in %d days, if %s of the messages can never succeed", Number(dead), deadFor/(24*time.Hour), shareText(n.Rejected))

	if n.DedupWindow > 0 {
		set.Dedup = n.DedupWindow
		ids := n.published(n.DedupWindow)
		set.DedupCapacity = dedupCapacity(ids * headroom)
		s.because("dedup-window", "a producer may publish a message again for so long")
		s.because("dedup-capacity", "%s messages are published in that time at most", Number(ids))
	}
}

// deadLetters returns how many dead letters gather until an operator handles them.
func (n *Needs) deadLetters() float64 { return n.Rate * n.Rejected * deadFor.Seconds() }

// deadLetterLimit rounds a number of dead letters up to a power of ten.
func deadLetterLimit(letters float64) uint64 {
	return uint64(max(limitMin, math.Pow10(int(math.Ceil(math.Log10(max(1, letters)))))))
}

// dedupCapacity rounds a number of IDs up to one digit, as far as a queue allows.
func dedupCapacity(ids float64) int {
	return int(min(max(limitMin, roundUp(ids, 1)), client.MaxDedupCapacity))
}

func (n *Needs) peakText() string {
	if n.Peak == (Peak{}) {
		return ""
	}
	return " that begins with the peak"
}

// roundBytes rounds a size up to two digits of MiB or GiB.
func roundBytes(v float64) uint64 {
	unit := 1.0 * (1 << 20)
	if v > 1<<30 {
		unit = 1 << 30
	}
	if v > 100*(1<<30) {
		return uint64(roundUp(v/unit, 2) * unit)
	}
	return max(bytesMin, uint64(math.Ceil(v/unit-1e-9)*unit))
}

// handlers returns the number of handlers that can work at the same time.
func (s *Setup) handlers() int {
	return s.consumers() * s.Concurrency
}

// station describes the handlers of the queue at the normal rate.
func (s *Setup) station(n *Needs) station {
	work := distribution(n.Handler, n.HandlerP99)
	t := station{service: work.mean, variation: work.variation()}
	t.service += s.pause().Seconds()
	t.load = n.Rate * attempts(n.Failures, failureLimit(s.Settings)) * t.service
	return t
}

// pause returns the time for which a handler waits for the next message although there is one.
func (s *Setup) pause() time.Duration {
	if s.Prefetch > s.Concurrency {
		return 0 // the process already holds the next message
	}
	return usualLatency
}
