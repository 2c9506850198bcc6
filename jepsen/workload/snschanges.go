package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/snstopic/subscription"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// SNSChanges subscribes queues to one topic, changes, reads and removes their subscriptions, and publishes probes
// for their filters. It does so in rounds: several clients use one subscription at the same moment, each through a
// random node. The queues keep the probes until the end. See check.SNSChanges.
//
// It is a part of the workload SNS, and begins when the cluster has conditional changes.
type SNSChanges struct {
	*SQS
	queues  [snsChangedQueues]changedQueue
	values  atomic.Uint64 // the last number in an attribute or a probe
	started bool
}

const (
	snsChangedTopic  = "sns-changes"
	snsChangedQueues = 16
	// snsUnknownMax is the number of unknown outcomes after which a subscription is left alone. The checker's search
	// grows with them.
	snsUnknownMax = 8
	snsRoundPause = 100 * time.Millisecond
	snsRoundWait  = time.Second // for the requests of a round, before the next one begins

	snsFilter = `{"probe":["%d"]}`
	snsPolicy = `{"number":%d}`
	snsProbe  = "probe %d"
)

type changedQueue struct {
	name    string
	filter  atomic.Uint64 // the last one that was confirmed
	unknown atomic.Int64
}

// NewSNSChanges returns this part of the workload SNS for use by itself.
func NewSNSChanges(e *Env) *SNSChanges {
	return &SNSChanges{SQS: &SQS{crew: newCrew(e, new(SNS).Name()), nodes: newSQSNodes(e)}}
}

// Prepare creates the queues.
func (w *SNSChanges) Prepare(ctx context.Context) error {
	for i := range w.queues {
		w.queues[i].name = fmt.Sprint("sns-changed-", i)
		if err := w.create(ctx, w.queues[i].name, map[string]string{}); err != nil {
			return err
		}
	}
	return nil
}

// start creates the topic, unless the cluster is too old.
func (w *SNSChanges) start(ctx context.Context) error {
	conn, err := w.Dial(ctx, 0)
	if err != nil {
		return err
	}
	if err = errors.Join(conn.Internal().RequireMachineVersion(ctx, subscription.Version), conn.Close()); err == nil {
		err = w.nodes.call(ctx, 0, "CreateTopic", url.Values{"Name": {snsChangedTopic}}, &struct{}{})
	}
	return err
}

// Rounds runs at most n rounds, with a pause between them, until ctx ends.
func (w *SNSChanges) Rounds(ctx context.Context, r *rand.Rand, n int, pause time.Duration) {
	for w.start(ctx) != nil {
		if !sleep(ctx, rejoin) {
			return
		}
	}
	w.started = true
	var all sync.WaitGroup
	defer all.Wait()
	for i := 0; i < n && sleep(ctx, pause); i++ {
		q := &w.queues[r.IntN(len(w.queues))]
		if q.unknown.Load() >= snsUnknownMax {
			continue
		}
		done := make(chan struct{})
		seed := r.Uint64()
		all.Go(func() {
			defer close(done)
			w.round(q, rand.New(rand.NewPCG(seed, 0)))
		})
		select {
		case <-done:
		case <-time.After(snsRoundWait):
		}
	}
}

var snsChangeKinds = []history.Kind{check.SNSSubscribe, check.SNSSubscribe, check.SNSSetFilter, check.SNSSetFilter,
	check.SNSSetPolicy, check.SNSSetPolicy, check.SNSUnsubscribe, check.SNSProbe}

// round sends three operations at once, and then looks at their effect.
func (w *SNSChanges) round(q *changedQueue, r *rand.Rand) {
	var together sync.WaitGroup
	for range 3 {
		kind, place, plain := snsChangeKinds[r.IntN(len(snsChangeKinds))], r.IntN(sqsPlaces), r.IntN(3) == 0
		together.Go(func() { w.do(q, kind, place, plain) })
	}
	together.Wait()
	w.do(q, check.SNSGet, r.IntN(sqsPlaces), false)
	w.do(q, check.SNSProbe, r.IntN(sqsPlaces), false)
}

// do sends and records one operation. A plain Subscribe has no filter.
func (w *SNSChanges) do(q *changedQueue, kind history.Kind, place int, plain bool) {
	c := &sqsClient{w: w.SQS}
	o := history.Op{Client: w.Recorder.Client(), Workload: w.name, Queue: q.name, Kind: kind, Value: w.values.Add(1)}
	switch {
	case kind == check.SNSProbe:
		o.Key, o.Value = history.Key{Seq: o.Value}, q.filter.Load()
	case kind == check.SNSSubscribe && plain:
		o.Value = 0
	}
	ctx, cancel := context.WithTimeout(context.Background(), sqsPatience)
	defer cancel()
	var out struct {
		Entries []struct {
			Name  string `xml:"key"`
			Value string `xml:"value"`
		} `xml:"Attributes>entry"`
	}
	at := w.Recorder.Invoke(o)
	action, form := snsChangeRequest(&o)
	err := w.nodes.call(ctx, place, action, form, &out)
	if err == nil && kind == check.SNSGet {
		var s history.Subscription
		for _, e := range out.Entries { // an attribute of another form stays 0, which the checker finds
			if e.Name == snstopic.FilterPolicy {
				_, _ = fmt.Sscanf(e.Value, snsFilter, &s.Filter)
			} else if e.Name == "DeliveryPolicy" {
				_, _ = fmt.Sscanf(e.Value, snsPolicy, &s.Policy)
			}
		}
		w.Recorder.Amend(at, func(o *history.Op) { o.Subscription = &s })
	}
	switch outcome := c.complete(at, sqsResult{}, err); {
	case outcome == history.Unknown && kind != check.SNSGet && kind != check.SNSProbe:
		q.unknown.Add(1)
	case outcome == history.OK && (kind == check.SNSSubscribe || kind == check.SNSSetFilter):
		q.filter.Store(o.Value)
	}
}

func snsChangeRequest(o *history.Op) (action string, _ url.Values) {
	topic := topicARN(snsChangedTopic)
	form := url.Values{"SubscriptionArn": {topic + ":" + snstopic.Key(snsChangedTopic, o.Queue)}}
	switch o.Kind {
	case check.SNSSubscribe:
		form = url.Values{"TopicArn": {topic}, "Protocol": {"sqs"}, "Endpoint": {queueARN(o.Queue)},
			"Attributes.entry.1.key": {snstopic.Raw}, "Attributes.entry.1.value": {"true"}}
		if o.Value != 0 {
			form.Set("Attributes.entry.2.key", snstopic.FilterPolicy)
			form.Set("Attributes.entry.2.value", fmt.Sprintf(snsFilter, o.Value))
		}
		return "Subscribe", form
	case check.SNSSetFilter:
		form["AttributeName"], form["AttributeValue"] = []string{snstopic.FilterPolicy}, []string{fmt.Sprintf(snsFilter, o.Value)}
		return "SetSubscriptionAttributes", form
	case check.SNSSetPolicy:
		form["AttributeName"], form["AttributeValue"] = []string{"DeliveryPolicy"}, []string{fmt.Sprintf(snsPolicy, o.Value)}
		return "SetSubscriptionAttributes", form
	case check.SNSUnsubscribe:
		return "Unsubscribe", form
	case check.SNSGet:
		return "GetSubscriptionAttributes", form
	}
	const attribute = "MessageAttributes.entry.1."
	return "Publish", url.Values{"TopicArn": {topic}, "Message": {fmt.Sprintf(snsProbe, o.Key.Seq)},
		attribute + "Name": {"probe"}, attribute + "Value.DataType": {"String"}, attribute + "Value.StringValue": {fmt.Sprint(o.Value)}}
}

// Collect records the probes in the queues, and deletes them.
func (w *SNSChanges) Collect(ctx context.Context) error {
	defer w.nodes.close()
	conn, err := w.Dial(ctx, 0)
	if err != nil {
		return err
	}
	event := history.Op{Client: w.Recorder.Client(), Workload: w.name, Kind: check.SNSUnconditional}
	if !w.started && errors.Is(conn.Internal().RequireMachineVersion(ctx, subscription.Version), client.ErrUnsupported) {
		w.Recorder.Event(event)
	}
	event.Kind = check.SNSArrived
	for i := 0; i < len(w.queues) && err == nil; i++ {
		event.Queue = w.queues[i].name
		err = w.collect(ctx, conn, event)
	}
	return errors.Join(err, conn.Close())
}

func (w *SNSChanges) collect(ctx context.Context, conn *client.Conn, event history.Op) error {
	for m, err := range conn.BrowseMessages(ctx, event.Queue, client.Filter{}) {
		if err == nil {
			_, err = fmt.Sscanf(string(m.Message.Body), snsProbe, &event.Key.Seq)
		}
		if err != nil {
			return fmt.Errorf("read the probes in %s: %w", event.Queue, err)
		}
		w.Recorder.Event(event)
	}
	_, err := conn.PurgeQueue(ctx, event.Queue)
	return err
}
