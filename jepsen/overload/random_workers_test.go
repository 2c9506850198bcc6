//go:build e2e && long && linux

package overload

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// worker receives and settles jobs through one protocol.
type worker interface {
	// take returns up to n jobs. A push consumer returns those of any of its queues.
	take(ctx context.Context, queue string, n int, wait time.Duration) ([]job, error)
	settle(ctx context.Context, queue string, jobs []job, o outcome) error
}

type job struct {
	number int
	handle any // its type depends on the worker
}

// outcome is how a worker settles jobs.
type outcome struct {
	action     action // any but silent
	errorBytes int
	delay      time.Duration // of putOff
}

func (o outcome) errorOf(j job) string {
	if o.errorBytes == 0 {
		return "the database is down"
	}
	part := fmt.Sprintf("job %d failed at %x; ", j.number, time.Now().UnixNano())
	return strings.Repeat(part, o.errorBytes/len(part)+1)[:o.errorBytes]
}

// workerProtocols has the connection of each kind of worker.
var workerProtocols = map[string]protocol{
	"native": protocols[0], "stream": protocols[0], "amqp": protocols[1], "sqs": protocols[2], "http": protocols[3],
}

// newWorker connects a worker. Only push consumers need the queues and the prefetch.
func (s *scene) newWorker(kind string, queues []string, prefetch int) worker {
	l, err := s.connectThrough(workerProtocols[kind], dial)
	require.NoError(s.t, err)
	switch kind {
	case "stream":
		return s.newStreamWorker(l.(nativeLink).conn, queues, prefetch)
	case "amqp":
		return s.newAMQPWorker(l.(*amqpLink), queues, prefetch)
	}
	return l.(worker)
}

func (l nativeLink) take(ctx context.Context, queue string, n int, wait time.Duration) (jobs []job, err error) {
	taken, err := l.conn.Take(ctx, queue, client.TakeOptions{Max: n, Wait: wait})
	for i := range taken {
		jobs = append(jobs, job{jobOf(taken[i].Body), taken[i].Handle})
	}
	return jobs, err
}

func (l nativeLink) settle(ctx context.Context, _ string, jobs []job, o outcome) error {
	items := make([]client.Settlement, len(jobs))
	for i, j := range jobs {
		switch h := j.handle.(client.Handle); o.action {
		case ack:
			items[i] = h.Ack()
		case reject:
			items[i] = h.Reject(o.errorOf(j))
		default:
			items[i] = h.Nack(o.nackOptions(j)...)
		}
	}
	errs, err := l.conn.Settle(ctx, items...)
	for i := 0; i < len(errs) && err == nil; i++ {
		err = errs[i]
	}
	return err
}

func (o outcome) nackOptions(j job) []client.NackOption {
	if o.action == putOff {
		return []client.NackOption{client.WithReason(client.ReasonUnstarted), client.WithDelay(o.delay)}
	}
	return []client.NackOption{client.WithError(o.errorOf(j))}
}

func jobsIn(answer []byte, bodyField, handleField string) (jobs []job) {
	bodies := valuesOf(answer, bodyField)
	for i, handle := range valuesOf(answer, handleField) {
		jobs = append(jobs, job{jobOf(bodies[i]), string(handle)})
	}
	return jobs
}

func (l httpLink) take(ctx context.Context, queue string, n int, wait time.Duration) ([]job, error) {
	answer, err := l.post(ctx, fmt.Sprintf("queues/%s/take?max=%d&wait_ms=%d", queue, n, wait.Milliseconds()), nil)
	if err != nil { // a killed node leaves half an answer
		return nil, err
	}
	return jobsIn(answer, "body", "handle"), nil
}

func (l httpLink) settle(ctx context.Context, _ string, jobs []job, o outcome) error {
	type item struct {
		Handle any    `json:"handle"`
		Action action `json:"action"`
		Error  string `json:"error,omitempty"`
		Reason string `json:"reason,omitempty"`
		Delay  int64  `json:"delay_ms,omitempty"`
	}
	items := make([]item, len(jobs))
	for i, j := range jobs {
		switch o.action {
		case ack:
			items[i] = item{Handle: j.handle, Action: ack}
		case putOff:
			items[i] = item{Handle: j.handle, Action: nack, Reason: "unstarted", Delay: o.delay.Milliseconds()}
		default:
			items[i] = item{Handle: j.handle, Action: o.action, Error: o.errorOf(j)}
		}
	}
	answer, err := l.post(ctx, "settle", encode(fields{"items": items}))
	if strings.Contains(string(answer), `"error"`) {
		return fmt.Errorf("settle: %.300s", answer)
	}
	return err
}

func (l sqsLink) take(ctx context.Context, queue string, n int, wait time.Duration) ([]job, error) {
	answer, err := l.ask(ctx, "ReceiveMessage", encode(fields{"QueueUrl": "/1/" + queue, "MaxNumberOfMessages": n, "WaitTimeSeconds": int(wait.Seconds())}))
	if err != nil {
		return nil, err
	}
	return jobsIn(answer, "Body", "ReceiptHandle"), nil
}

func (l sqsLink) settle(ctx context.Context, queue string, jobs []job, o outcome) error {
	request, entries := "DeleteMessageBatch", make([]fields, len(jobs))
	for i, j := range jobs {
		entries[i] = fields{"Id": fmt.Sprint(i), "ReceiptHandle": j.handle}
		if o.action == putOff {
			request, entries[i]["VisibilityTimeout"] = "ChangeMessageVisibilityBatch", int(o.delay.Seconds())
		}
	}
	answer, err := l.ask(ctx, request, encode(fields{"QueueUrl": "/1/" + queue, "Entries": entries}))
	if strings.Contains(string(answer), `"SenderFault"`) {
		return fmt.Errorf("%s: %.300s", request, answer)
	}
	return err
}

// prefetched has the jobs that the node has pushed to a worker.
type prefetched chan job

func (p prefetched) take(ctx context.Context, _ string, n int, wait time.Duration) (jobs []job, err error) {
	timeout := time.After(max(wait, 50*time.Millisecond))
	for len(jobs) == 0 || (len(jobs) < n && len(p) > 0) {
		select {
		case j := <-p:
			jobs = append(jobs, j)
		case <-timeout:
			return jobs, ctx.Err()
		}
	}
	return jobs, nil
}

type streamWorker struct{ prefetched }

func (s *scene) newStreamWorker(conn *client.Conn, queues []string, prefetch int) worker {
	w := streamWorker{make(prefetched, 2*prefetch*len(queues))}
	deliver := func(all []*client.Delivery) {
		for _, d := range all {
			w.prefetched <- job{jobOf(d.Body), d}
		}
	}
	s.each(len(queues), func(i int) error {
		_, err := conn.Stream(s.ctx, queues[i], client.StreamOptions{Credit: prefetch}, deliver, s.cancel)
		return err
	})
	return w
}

func (streamWorker) settle(_ context.Context, _ string, jobs []job, o outcome) error {
	for _, j := range jobs {
		switch d := j.handle.(*client.Delivery); o.action {
		case ack:
			d.AckAsync(nil)
		case reject:
			d.RejectAsync(nil, o.errorOf(j))
		default:
			d.NackAsync(nil, o.nackOptions(j)...)
		}
	}
	return nil
}

type amqpWorker struct {
	prefetched
	channel *amqp.Channel
}

func (s *scene) newAMQPWorker(l *amqpLink, queues []string, prefetch int) worker {
	w := amqpWorker{make(prefetched, 2*prefetch*len(queues)), l.channel}
	require.NoError(s.t, l.channel.Qos(prefetch, 0, false))
	for _, queue := range queues {
		deliveries, err := l.channel.Consume(queue, "", false, false, false, false, nil)
		require.NoError(s.t, err)
		s.background(func() error {
			for d := range deliveries {
				w.prefetched <- job{jobOf(d.Body), d.DeliveryTag}
			}
			return errors.New("the AMQP consumer of " + queue + " has ended")
		})
	}
	return w
}

func (w amqpWorker) settle(_ context.Context, _ string, jobs []job, o outcome) (err error) {
	for i := 0; i < len(jobs) && err == nil; i++ {
		if tag := jobs[i].handle.(uint64); o.action == ack {
			err = w.channel.Ack(tag, false)
		} else {
			err = w.channel.Reject(tag, o.action == nack)
		}
	}
	return err
}
