package check

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// The operations on the subscription of a queue to a topic of SNS. No two changes have the same Value.
const (
	SNSSubscribe   history.Kind = "sns_subscribe"  // with the filter Value, or with 0 without attributes
	SNSSetFilter   history.Kind = "sns_set_filter" // to Value
	SNSSetPolicy   history.Kind = "sns_set_policy" // the DeliveryPolicy, to Value
	SNSUnsubscribe history.Kind = "sns_unsubscribe"
	SNSGet         history.Kind = "sns_get"     // the result is in Subscription
	SNSProbe       history.Kind = "sns_probe"   // a publish that passes the filter Value; its Key is unique
	SNSArrived     history.Kind = "sns_arrived" // the event that the queue has the probe with this Key

	// SNSUnconditional is the event that the cluster is too old for concurrent changes, which then have no floors.
	SNSUnconditional history.Kind = "sns_unconditional"
)

// KindSubscription is the problem that no order of its operations explains a subscription. A change was lost, the
// subscription has outlived its Unsubscribe, or a publish has met an old filter.
const KindSubscription = "subscription"

// The codes that tell the state of a subscription.
const (
	snsNotFound = "NotFound"
	snsExists   = "InvalidParameter" // with other attributes
)

const snsSearchTime = 10 * time.Second // for one subscription

// SNSChanges checks that each operation on a subscription of SNS takes effect at one moment between its call and its
// return. One with an unknown outcome may do so at any later time, or never.
type SNSChanges struct {
	Workload string
	// Floors of the changes that succeeded, of those among them that overlapped another, and of probes that arrived.
	Changes, Overlaps, Arrivals int64
}

func (SNSChanges) Name() string { return "sns-changes" }

// snsStep is an operation, with whether its probe has arrived.
type snsStep struct {
	*history.Op
	arrived bool
}

func (c SNSChanges) Check(run *history.Run) Verdict {
	v := NewVerdict(c.Name(), c.Workload)
	type copyOf struct {
		queue string
		key   history.Key
	}
	byQueue, copies := map[string][]*history.Op{}, map[copyOf]int{}
	for _, o := range pick(run, c.Workload, nil) {
		switch o.Kind {
		case SNSUnconditional:
			c.Changes, c.Overlaps, c.Arrivals, v.Notes["cluster too old"] = 0, 0, 0, 1
		case SNSArrived:
			copies[copyOf{o.Queue, o.Key}]++
		case SNSSubscribe, SNSSetFilter, SNSSetPolicy, SNSUnsubscribe, SNSGet, SNSProbe:
			byQueue[o.Queue] = append(byQueue[o.Queue], o)
		}
	}
	var changes, overlaps, arrivals int64
	for _, queue := range slices.Sorted(maps.Keys(byQueue)) {
		var steps []porcupine.Operation
		var busyUntil int64
		for _, o := range byQueue[queue] {
			n := copies[copyOf{queue, o.Key}]
			arrivals += int64(n)
			if step := (snsStep{o, n > 0}); step.tells(v, n, run.Drained != 0) {
				steps = append(steps, step.operation())
			}
			if o.Kind == SNSGet || o.Kind == SNSProbe || o.Outcome != history.OK {
				continue
			}
			changes++
			if o.Call < busyUntil {
				overlaps++
			}
			busyUntil = max(busyUntil, o.Return)
		}
		searchSubscription(v, queue, steps)
	}
	v.Saw("changes", changes, c.Changes)
	v.Saw("concurrent changes", overlaps, c.Overlaps)
	v.Saw("arrived probes", arrivals, c.Arrivals)
	return v.Done()
}

// tells checks the outcome of an operation by itself, and reports whether it may have read or changed the subscription.
// copies is the number of its probes in the queue, which is final if the run is drained.
func (s snsStep) tells(v *Verdict, copies int, drained bool) bool {
	if copies > 1 {
		v.Add(KindDoubled, s.Call, "%d copies of %s", copies, s.Op)
	}
	switch {
	case s.Outcome == history.Unknown:
		v.Notes["unknown outcomes"]++
		return s.Kind != SNSGet && (s.Kind != SNSProbe || s.arrived)
	case s.Outcome == history.OK:
		return s.Kind != SNSProbe || drained
	case s.arrived:
		v.Add(KindGhost, s.Call, "it has arrived: %s", s.Op)
	case s.Code == snsExists && s.Kind == SNSSubscribe && s.Value != 0,
		s.Code == snsNotFound && (s.Kind == SNSGet || s.Kind == SNSSetFilter || s.Kind == SNSSetPolicy):
		return true
	case !slices.Contains(sqsTransient, s.Code):
		v.Add(KindOutcome, s.Call, "an SDK would not repeat it: %s: %s", s.Op, s.Error)
	}
	return false
}

func (s snsStep) operation() porcupine.Operation {
	o := porcupine.Operation{ClientId: int(s.Client), Input: s, Call: s.Call, Return: s.Return}
	if s.Outcome == history.Unknown {
		o.Return = math.MaxInt64
	}
	return o
}

func searchSubscription(v *Verdict, queue string, steps []porcupine.Operation) {
	switch result, info := porcupine.CheckOperationsVerbose(snsModel, steps, snsSearchTime); result {
	case porcupine.Unknown:
		v.Undecided(fmt.Sprintf("the %d operations of %s were not searched in %s", len(steps), queue, snsSearchTime))
	case porcupine.Illegal:
		o := firstUnexplained(steps, info)
		v.Add(KindSubscription, o.Call, "no order of the operations before it explains %s, value %d, read %+v", o, o.Value, o.Subscription)
	}
}

// firstUnexplained returns the operation that ends first among those that the longest possible order lacks.
func firstUnexplained(steps []porcupine.Operation, info porcupine.LinearizationInfo) *history.Op {
	var longest []int
	for _, order := range info.PartialLinearizations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	rest := slices.Clone(steps)
	for _, i := range longest {
		rest[i].Return = math.MaxInt64
	}
	return slices.MinFunc(rest, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) }).Input.(snsStep).Op
}

// snsState is the state of one subscription.
type snsState struct {
	exists bool
	history.Subscription
}

var snsModel = porcupine.Model{
	Init: func() any { return snsState{} },
	Step: func(state, input, _ any) (bool, any) { return state.(snsState).after(input.(snsStep)) },
}

// after reports whether an operation can have its outcome in this state, and returns the next state.
func (s snsState) after(o snsStep) (bool, snsState) {
	succeeds := s.exists
	switch o.Kind {
	case SNSSubscribe:
		succeeds = !s.exists || o.Value == 0
		if !s.exists {
			s = snsState{true, history.Subscription{Filter: o.Value}}
		}
	case SNSUnsubscribe:
		succeeds, s = true, snsState{}
	case SNSSetFilter:
		s.Filter = o.Value
	case SNSSetPolicy:
		s.Policy = o.Value
	case SNSGet:
		if o.Outcome == history.OK && *o.Subscription != s.Subscription {
			return false, s
		}
	case SNSProbe:
		return o.arrived == (s.exists && (s.Filter == 0 || s.Filter == o.Value)), s
	}
	if !s.exists {
		s = snsState{}
	}
	return o.Outcome == history.Unknown || succeeds == (o.Outcome == history.OK), s
}
