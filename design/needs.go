package design

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Needs describe the load of a queue and what the queue must cope with. Start with Defaults,
// and set at least Rate and Handler.
type Needs struct {
	Rate       float64       // messages published a second
	Peak       Peak          // a higher rate for a limited time
	Size       uint64        // bytes of a message, headers included
	Handler    time.Duration // mean time for which a handler works on a message
	HandlerP99 time.Duration // 99 % of the messages take at most this time; 0: five times Handler
	Failures   float64       // share of the attempts that fail
	Rejected   float64       // share of the messages that can never succeed

	ConsumersAway  time.Duration // longest outage of all consumers
	DownstreamAway time.Duration // longest outage of a service that the handlers call
	DedupWindow    time.Duration // how long a producer may take to publish a message again
	WaitP99        time.Duration // 99 % of the messages must be delivered within this time
	Drain          time.Duration // time until the backlog of an outage must be gone
	TTL            time.Duration // time after which a message is worthless; 0: never
	History        time.Duration // for which messages can be replayed, also after their ack; 0: not at all

	Groups  int     // message groups; 0: none
	Hottest float64 // share of the messages that belong to the largest group; 0: all groups are equal

	Durability client.Durability

	Nodes      int     // that have a replica of the queue's shard
	Memory     uint64  // bytes that each node has
	Throughput float64 // messages of 1 KiB that one shard can publish, deliver and ack in a second

	Answers
}

// Peak is a higher rate for a limited time. The zero Peak is none.
type Peak struct {
	Rate float64 // messages published a second
	For  time.Duration
}

// Defaults returns needs without a load: the outages and waiting times of a usual service.
func Defaults() Needs {
	return Needs{
		Size: 1024, Failures: 0.01, Rejected: 0.001,
		ConsumersAway: time.Hour, DownstreamAway: 30 * time.Minute, WaitP99: time.Second, Drain: 2 * time.Hour,
		Nodes: 3, Memory: 16 << 30, Throughput: AssumedThroughput, Answers: DefaultAnswers(),
	}
}

// Bounds of needs.
const (
	rateMin     = 0.001
	rateMax     = 1_000_000
	peakMax     = 7 * 24 * time.Hour
	awayMax     = 30 * 24 * time.Hour
	handlerMin  = 10 * time.Microsecond
	waitMin     = 10 * time.Millisecond // less than this is the cluster's own latency
	failuresMax = 0.9
	nodesMax    = 7
	p99Factor   = 5  // of HandlerP99, if it is not given
	p99Max      = 10 // times Handler; with rarer and longer work the mean says nothing
	handlersMax = api.MaxConsumersPerQueue * api.MaxConcurrency
)

// Validate returns every mistake. Each begins with the name of its field.
func (n *Needs) Validate() error {
	all := []error{
		within("rate", n.Rate, rateMin, rateMax, Number),
		within("size", n.Size, 1, api.MaxBodyBytesV4, sizeText),
		within("handler", n.Handler, handlerMin, client.MaxLease, durationText),
		within("failures", n.Failures, 0, failuresMax, shareText),
		within("rejected", n.Rejected, 0, 1, shareText),
		within("consumers-away", n.ConsumersAway, 0, awayMax, durationText),
		within("downstream-away", n.DownstreamAway, 0, awayMax, durationText),
		within("wait-p99", n.WaitP99, waitMin, awayMax, durationText),
		within("drain", n.Drain, time.Minute, awayMax, durationText),
		within("groups", n.Groups, 0, api.MaxGroups, func(v int) string { return Number(float64(v)) }),
		within("hottest", n.Hottest, 0, 1, shareText),
		within("durability", n.Durability, client.DurabilityDisk, client.DurabilityMemory, client.Durability.String),
		within("nodes", n.Nodes, 1, nodesMax, strconv.Itoa),
		within("memory", n.Memory, nodeMemory, 1<<50, sizeText),
		within("throughput", n.Throughput, 1, math.MaxInt32, Number),
		n.Answers.Validate(),
	}
	if n.HandlerP99 != 0 && n.Handler > 0 {
		all = append(all, n.p99Mistake())
	}
	if n.Peak != (Peak{}) {
		all = append(all, within("peak", n.Peak.Rate, n.Rate, rateMax, Number), within("peak", n.Peak.For, time.Second, peakMax, durationText))
	}
	if n.DedupWindow != 0 {
		all = append(all, within("dedup-window", n.DedupWindow, client.MinDedup, client.MaxDedup, durationText))
	}
	if n.Size > api.MaxMessageBytes && n.Durability == client.DurabilityMemory {
		all = append(all, mistake("size", "a memory queue takes messages of at most %s: use --durability disk", sizeText(api.MaxMessageBytes)))
	}
	if n.TTL != 0 {
		all = append(all, within("ttl", n.TTL, time.Second, client.MaxTTL, durationText))
	}
	if n.History != 0 {
		all = append(all, within("history", n.History, time.Second, client.MaxTTL, durationText))
	}
	if n.History != 0 && n.Durability == client.DurabilityMemory {
		all = append(all, mistake("history", "a memory queue cannot have one: use --durability disk"))
	}
	all = append(all, n.groupMistake())
	if err := errors.Join(all...); err != nil {
		return err
	}
	if n.Rate*n.Handler.Seconds()/(1-n.Failures)/busyMax > handlersMax {
		return mistake("rate", "%s messages a second of %s each need more than the %s handlers that a queue can have",
			Number(n.Rate), durationText(n.Handler), Number(handlersMax))
	}
	return nil
}

func (n *Needs) p99Mistake() error {
	switch {
	case n.HandlerP99 < n.Handler:
		return mistake("handler-p99", "%s is less than the mean time of a handler, %s", durationText(n.HandlerP99), durationText(n.Handler))
	case n.HandlerP99 > p99Max*n.Handler:
		return mistake("handler-p99", "%s is more than %d times the mean time of a handler, %s: give the slow messages a queue, and design both",
			durationText(n.HandlerP99), p99Max, durationText(n.Handler))
	}
	return nil
}

func (n *Needs) groupMistake() error {
	switch {
	case n.Order == OrderGroup && n.Groups == 0:
		return mistake("groups", "it is needed with --order group: the number of customers, for example, whose messages must stay in order")
	case n.Order != OrderGroup && n.Order != OrderAny && n.Groups > 0:
		return mistake("groups", "it cannot be used with --order %s", n.Order)
	case n.Hottest > 0 && n.Groups == 0:
		return mistake("hottest", "it needs --groups")
	case n.Groups > 0 && n.Hottest > 0 && n.Hottest*float64(n.Groups) < 1:
		return mistake("hottest", "%s is less than the mean of %s groups", shareText(n.Hottest), Number(float64(n.Groups)))
	}
	return nil
}

// complete fills in the values that follow from others.
func (n Needs) complete() Needs {
	if n.HandlerP99 == 0 {
		n.HandlerP99 = min(p99Factor*n.Handler, client.MaxLease)
	}
	if !n.Acks() {
		n.Failures, n.DownstreamAway = 0, 0 // nothing is tried again
	}
	switch {
	case n.Order == OrderAll:
		n.Groups = 1
	case n.Groups > 0:
		n.Order = OrderGroup
	}
	if n.Groups > 0 {
		n.Hottest = max(n.Hottest, 1/float64(n.Groups))
	}
	if n.Twice == No && n.Loss == LossNone && n.DedupWindow == 0 {
		n.DedupWindow = dedupUsual
	}
	return n
}

// dedupUsual is the deduplication window if no message may be delivered twice.
const dedupUsual = 10 * time.Minute

func mistake(field, format string, args ...any) error {
	return fmt.Errorf("--%s: %s", field, fmt.Sprintf(format, args...))
}

func within[T cmp.Ordered](field string, v, least, most T, text func(T) string) error {
	if v >= least && v <= most { // false for NaN
		return nil
	}
	return mistake(field, "%s is not within %s and %s", text(v), text(least), text(most))
}

// Field is one value of Needs as text: a flag of `ferry design`, or a field of a form.
type Field struct {
	Name  string
	Usage string
	Value Value
}

// Value reads and writes a value of Needs. It can be the value of a flag.
type Value interface {
	String() string
	Set(text string) error
	Type() string
}

// Fields returns the values of the needs as text, for flags and forms.
func (n *Needs) Fields() []Field {
	all := []Field{
		{"rate", "messages published a second", number(&n.Rate)},
		{"peak", "a higher rate for a limited time, like 1000/10m", peak(&n.Peak)},
		{"size", "size of a message, headers included", size(&n.Size)},
		{"handler", "mean time for which a handler works on a message", period(&n.Handler)},
		{"handler-p99", "99 % of the messages take at most this time (default: five times --handler)", period(&n.HandlerP99)},
		{"failures", "share of the attempts that fail", share(&n.Failures)},
		{"rejected", "share of the messages that can never succeed", share(&n.Rejected)},
		{"consumers-away", "longest outage of all consumers", period(&n.ConsumersAway)},
		{"downstream-away", "longest outage of a service that the handlers call", period(&n.DownstreamAway)},
		{"dedup-window", "how long a producer may take to publish a message again", period(&n.DedupWindow)},
		{"wait-p99", "99 % of the messages must be delivered within this time", period(&n.WaitP99)},
		{"drain", "time until the backlog of an outage must be gone", period(&n.Drain)},
		{"ttl", "time after which a message is worthless", period(&n.TTL)},
		{"history", "how long messages are kept for a replay, also after their ack, like 7d", period(&n.History)},
		{"groups", "number of message groups, such as customers whose messages must stay in order", count(&n.Groups)},
		{"hottest", "share of the messages that belong to the largest group (default: all groups are equal)", share(&n.Hottest)},
		{"durability", "disk, or memory, which confirms faster and loses the last seconds if a majority of the nodes crashes", durability(&n.Durability)},
		{"nodes", "nodes of the cluster, or of the queue's shard", count(&n.Nodes)},
		{"memory", "memory of each node", size(&n.Memory)},
		{"throughput", "messages of 1 KiB that the cluster can publish, deliver and ack in a second, as measured by ferry bench --workload e2e; the default is the figure for AMQP in three zones", number(&n.Throughput)},
	}
	return append(all, n.Answers.Fields()...)
}

// value is a Value that is parsed and printed by functions.
type value[T any] struct {
	at    *T
	kind  string
	parse func(string) (T, error)
	print func(T) string
}

func (v value[T]) Type() string { return v.kind }

// String returns "" for the zero value, which is the value of a field that is not given.
func (v value[T]) String() string {
	if v.at == nil { // the flag package makes a zero value
		return ""
	}
	return v.print(*v.at)
}

func (v value[T]) Set(text string) error {
	parsed, err := v.parse(strings.TrimSpace(text))
	if err == nil {
		*v.at = parsed
	}
	return err
}

func number(at *float64) Value {
	return value[float64]{at, "number", func(text string) (float64, error) {
		v, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return 0, errors.New("want a number")
		}
		return v, nil
	}, func(v float64) string { return strconv.FormatFloat(v, 'f', -1, 64) }}
}

func count(at *int) Value {
	return value[int]{at, "number", func(text string) (int, error) {
		v, err := strconv.Atoi(text)
		if err != nil {
			return 0, errors.New("want a whole number")
		}
		return v, nil
	}, strconv.Itoa}
}

func period(at *time.Duration) Value {
	return value[time.Duration]{at, "duration", duration.Parse, durationText}
}

func durability(at *client.Durability) Value {
	return value[client.Durability]{at, "disk|memory", func(text string) (d client.Durability, err error) {
		if d.UnmarshalText([]byte(text)) != nil {
			return d, errors.New("want disk or memory")
		}
		return d, nil
	}, client.Durability.String}
}

func size(at *uint64) Value { return value[uint64]{at, "size", parseSize, sizeText} }

func share(at *float64) Value {
	return value[float64]{at, "share", func(text string) (float64, error) {
		digits, percent := strings.CutSuffix(text, "%")
		v, err := strconv.ParseFloat(strings.TrimSpace(digits), 64)
		if err != nil {
			return 0, errors.New("want a share like 2% or 0.02")
		}
		if percent {
			v /= 100
		}
		return v, nil
	}, shareText}
}

func peak(at *Peak) Value {
	return value[Peak]{at, "rate/duration", func(text string) (p Peak, err error) {
		if text == "" || text == "0" {
			return p, nil
		}
		rate, long, _ := strings.Cut(text, "/")
		if p.Rate, err = strconv.ParseFloat(strings.TrimSpace(rate), 64); err == nil {
			p.For, err = duration.Parse(strings.TrimSpace(long))
		}
		if err != nil {
			return Peak{}, errors.New("want a rate and a duration, like 1000/10m")
		}
		return p, nil
	}, func(p Peak) string {
		if p == (Peak{}) {
			return "0"
		}
		return strconv.FormatFloat(p.Rate, 'f', -1, 64) + "/" + durationText(p.For)
	}}
}

// word is one of several words. The first is the default.
func word(at *string, all []string) Value {
	return value[string]{at, strings.Join(all, "|"), func(text string) (string, error) {
		if !slices.Contains(all, text) {
			return "", errors.New("want " + strings.Join(all, " or "))
		}
		return text, nil
	}, func(v string) string { return v }}
}
