package workload

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// SQS uses a standard queue and a FIFO queue through the API of Amazon SQS. Each has a redrive policy.
type SQS struct {
	*crew
	nodes  *sqsNodes
	queues []check.SQSQueue
}

const (
	sqsStandard     = "sqs-jobs"
	sqsStandardDead = "sqs-dead"
	sqsFIFO         = "sqs-jobs.fifo"
	sqsFIFODead     = "sqs-dead.fifo"

	sqsMaxReceives = 3
	sqsVisibility  = 2 * time.Second // of the queues
	sqsLongPoll    = time.Second

	// A queue has this many senders, and as many receivers. The first sqsSettled of them keep their node,
	// so that traffic goes on while the others wait for a node that is cut off.
	sqsClients = 5
	sqsSettled = 3
	sqsGroups  = 4 // of each sender
	// sqsShare is the part of Env.Rate that each queue gets. HTTP costs more than the other protocols.
	sqsShare = 0.2
)

var sqsQueues = []check.SQSQueue{
	{Name: sqsStandard, Dead: sqsStandardDead},
	{Name: sqsFIFO, Dead: sqsFIFODead, FIFO: true},
}

// UsesSQS reports whether a workload needs Env.DialSQS.
func UsesSQS(w Workload) bool {
	switch w.(type) {
	case *SQS, *SNS:
		return true
	}
	return false
}

func isFIFO(name string) bool      { return strings.HasSuffix(name, ".fifo") }
func queueURL(queue string) string { return sqsEndpoint + sqsAccount + "/" + queue }
func queueARN(queue string) string { return "arn:aws:sqs:us-east-1:" + sqsAccount + ":" + queue }

func (w *SQS) Name() string { return "sqs" }

func (w *SQS) Setup(ctx context.Context, e *Env) error {
	return w.setupQueues(ctx, e, w.Name(), sqsQueues)
}

func (w *SQS) setupQueues(ctx context.Context, e *Env, name string, queues []check.SQSQueue) error {
	w.crew, w.nodes, w.queues = newCrew(e, name), newSQSNodes(e), queues
	for _, q := range queues {
		attributes := map[string]string{"VisibilityTimeout": fmt.Sprint(sqsVisibility.Seconds())}
		if err := w.create(ctx, q.Dead, attributes); err != nil {
			return err
		}
		attributes["RedrivePolicy"] = fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":%d}`, queueARN(q.Dead), sqsMaxReceives)
		if err := w.create(ctx, q.Name, attributes); err != nil {
			return err
		}
	}
	return nil
}

func (w *SQS) create(ctx context.Context, queue string, attributes map[string]string) error {
	if isFIFO(queue) {
		attributes["FifoQueue"] = "true"
	}
	return w.nodes.call(ctx, 0, "CreateQueue", sqsInput{"QueueName": queue, "Attributes": attributes}, &struct{}{})
}

func (w *SQS) Run(ctx context.Context, _ *Env) error {
	for _, q := range sqsQueues {
		w.startSenders(ctx, q.Name, sqsShare)
		w.startReceivers(q, 0, 1, 2, 3, 4)
	}
	w.producing.Wait()
	return w.err()
}

// startSenders starts the senders of a queue or topic, which get a share of Env.Rate.
func (w *SQS) startSenders(ctx context.Context, to string, share float64) {
	for i := range sqsClients {
		c := w.client(to, i)
		if !c.roams { // one of them is at the leader when that is cut off
			c.patience = sqsLongPatience
		}
		w.producing.Go(func() { w.sendAll(ctx, c, w.Rate*share/sqsClients) })
	}
}

// startReceivers starts a receiver of the queue at each place, and one of its dead letters.
func (w *SQS) startReceivers(q check.SQSQueue, places ...int) {
	all := []*sqsClient{w.client(q.Dead, sqsSettled)}
	for _, i := range places {
		all = append(all, w.client(q.Name, i))
	}
	for _, c := range all {
		c.source = q
		w.consuming.Go(func() { w.receiveAll(c) })
	}
}

func (w *SQS) client(queue string, i int) *sqsClient {
	base := history.Op{Client: w.Recorder.Client(), Workload: w.name, Queue: queue}
	return &sqsClient{w: w, base: base, rand: w.fork(), patience: sqsPatience, place: i, roams: i >= sqsSettled}
}

// sendAll sends until ctx ends. It repeats a send to a FIFO queue or topic until that is confirmed, and
// sometimes after that too.
func (w *SQS) sendAll(ctx context.Context, c *sqsClient, rate float64) {
	var groups [sqsGroups]history.Key
	for i := range groups {
		groups[i].Producer = w.Recorder.Producer()
	}
	for ctx.Err() == nil {
		keys := make([]history.Key, 1+c.rand.IntN(min(sqsBatch, 2+int(rate/3))))
		for i := range keys {
			last := &groups[c.rand.IntN(sqsGroups)]
			last.Seq++
			keys[i] = *last
		}
		confirmed := c.send(history.Publish, keys)
		for isFIFO(c.base.Queue) && (!confirmed || c.rand.IntN(8) == 0) && sleep(ctx, rejoin) {
			confirmed = c.send(check.Republish, keys)
		}
		sleep(ctx, time.Duration(float64(len(keys))/rate*(0.5+c.rand.Float64())*float64(time.Second)))
	}
}

// receiveAll receives until the workload is drained, mostly with long polls and the queue's visibility timeout.
// Like an SDK, it repeats a failed receive with the same ReceiveRequestAttemptId, which only FIFO queues use.
func (w *SQS) receiveAll(c *sqsClient) {
	for w.over.Err() == nil {
		most, wait, visibility := sqsBatch, sqsLongPoll, sqsVisibility
		switch c.rand.IntN(8) {
		case 0:
			most = 1
		case 1:
			wait = 0
		case 2:
			visibility += time.Second
		}
		attempt := fmt.Sprint(c.rand.Uint64())
		messages, ok := c.receive(w.over, attempt, most, wait, visibility)
		for !ok && sleep(w.over, rejoin) {
			messages, ok = c.receive(w.over, attempt, most, wait, visibility)
		}
		w.handle(c, messages)
		if len(messages) == 0 {
			sleep(w.over, rejoin)
		}
	}
}

// handle deletes most messages. Some always fail, and so become dead letters. Others come again after their
// visibility timeout, which it may change. In the FIFO queue, the rest of such a message's group is returned.
func (w *SQS) handle(c *sqsClient, messages []sqsMessage) {
	var changes, deletions []sqsEntry
	stopped := map[uint32]bool{}
	for _, m := range messages {
		key, deleted := m.delivery.Key, len(deletions)
		switch luck := c.rand.IntN(100); {
		case c.base.Queue == c.source.Dead:
			deletions = append(deletions, m.deletion())
		case stopped[key.Producer] || (key.Seq+uint64(key.Producer))%25 == 0:
			changes = append(changes, m.change(0))
		case luck > 7 || w.draining.Load():
			deletions = append(deletions, m.deletion())
		case luck > 4:
			changes, deletions = append(changes, m.change(2*sqsVisibility)), append(deletions, m.deletion())
		case luck > 0:
			changes = append(changes, m.change([]time.Duration{0, time.Second, 3 * time.Second, 3 * time.Second}[luck-1]))
		}
		stopped[key.Producer] = c.source.FIFO && len(deletions) == deleted
	}
	c.do("ChangeMessageVisibility", changes)
	c.do("DeleteMessage", deletions)
}

func (w *SQS) Drain(ctx context.Context, _ *Env) error {
	defer w.nodes.close()
	var names []string
	for _, q := range w.queues {
		names = append(names, q.Name, q.Name+".dlq", q.Dead)
	}
	return w.drain(ctx, names...)
}

func (w *SQS) Checkers(scale float64) []check.Checker {
	return []check.Checker{check.SQS{Workload: w.Name(), Queues: sqsQueues, MaxReceives: sqsMaxReceives, Floors: check.SQSFloors{
		Confirmed: floor(400, scale), Healed: floor(20, scale), Changes: floor(40, scale), DeadLetters: floor(10, scale),
	}}}
}
