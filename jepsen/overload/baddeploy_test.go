//go:build e2e && long && linux

package overload

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	pacedFor   = time.Minute
	visibility = 2 * time.Minute // long enough to receive more jobs than a node can hold
	pollers    = 100
)

// badDeploys returns the cells in which workers fail each job that they get.
func badDeploys() []cell {
	native, amqp, sqs := protocols[0], protocols[1], protocols[2]
	row := func(name string, workers, outage func(*deploy)) overload {
		return overload{name: name, patience: jobsPatience, load: func(s *scene) { badDeploy(s, workers, outage) }}
	}
	mixed := row("deploy-mixed", (*deploy).failInGo, (*deploy).stayPacedUnderBothBuilds)
	mixed.mixed = true
	return []cell{
		// AMQP's rejects have no errors of their own, so they all fit, without pacing.
		{"follower", row("deploy", (*deploy).rejectThroughAMQP, (*deploy).failAll), amqp},
		{"follower", row("deploy", (*deploy).failInGo, (*deploy).stayPaced), native},
		{"follower", mixed, native},
		{"follower", row("deploy", (*deploy).neverDeleteInSQS, (*deploy).outlastVisibility), sqs},
	}
}

// deploy has the workers of jobsQueue.
type deploy struct {
	*scene
	began         time.Time
	letters       string // the queue that has their dead letters
	repaired      atomic.Bool
	tried, done   [jobs]atomic.Bool
	nTried, nDone atomic.Int64
	nFailed       atomic.Int64 // attempts
}

// work reports whether a job succeeds.
func (d *deploy) work(body []byte) bool {
	job, ok := jobOf(body), d.repaired.Load()
	if !d.tried[job].Swap(true) {
		d.nTried.Add(1)
	}
	if !ok {
		d.nFailed.Add(1)
	} else if !d.done[job].Swap(true) {
		d.nDone.Add(1)
	}
	return ok
}

func (d *deploy) log(step string) {
	d.t.Logf("%v: %s; %d jobs tried, %d done", time.Since(d.began).Round(time.Second), step, d.nTried.Load(), d.nDone.Load())
}

func (d *deploy) rejectThroughAMQP() {
	d.cluster.Ferry(d.t, "", "policy", "set", "protect", ".*", policy.Protection.String(), "--operator")
	l, err := d.connect(dial)
	require.NoError(d.t, err)
	channel := l.(*amqpLink).channel
	_, err = channel.QueueDeclare(jobsQueue, true, false, false, false, nil)
	require.NoError(d.t, err)
	d.publishJobs(jobs)
	deliveries, err := channel.Consume(jobsQueue, "", false, false, false, false, nil)
	require.NoError(d.t, err)
	d.background(func() (err error) {
		for m := range deliveries {
			if d.work(m.Body) {
				err = m.Ack(false)
			} else {
				err = m.Reject(false)
			}
		}
		return fmt.Errorf("the worker has ended: %v", err)
	})
}

func (d *deploy) failInGo() {
	require.NoError(d.t, d.admin.CreateQueue(d.ctx, jobsQueue, client.QueueSettings{}))
	d.publishJobs(jobs)
	l, err := d.connect(dial)
	require.NoError(d.t, err)
	trace := strings.Repeat("x", 1000)
	_, err = l.(nativeLink).conn.Consume(d.ctx, jobsQueue, func(_ context.Context, m *client.Delivery) error {
		if d.work(m.Body) {
			return nil
		}
		return fmt.Errorf("job %s, attempt %d: %s", m.Body, m.Attempt, trace)
	}, client.WithPrefetch(jobsBatch), client.WithErrorFunc(func(error) {}))
	require.NoError(d.t, err)
}

// neverDeleteInSQS fails in the usual way of SQS, which the leader sees only after the visibility timeout.
func (d *deploy) neverDeleteInSQS() {
	d.letters = failedQueue
	l, err := d.connect(dial)
	require.NoError(d.t, err)
	redrive := encode(fields{"deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:" + d.letters, "maxReceiveCount": 3})
	attributes := fields{"VisibilityTimeout": fmt.Sprint(visibility.Seconds()), "RedrivePolicy": string(redrive)}
	for _, queue := range []fields{{"QueueName": d.letters}, {"QueueName": jobsQueue, "Attributes": attributes}} {
		_, err = l.(sqsLink).ask(d.ctx, "CreateQueue", encode(queue))
		require.NoError(d.t, err)
	}
	d.publishJobs(jobs)
	d.each(pollers, func(int) error {
		l, err := d.connect(dial)
		if err == nil {
			d.background(func() (err error) {
				for err == nil {
					_, err = l.(sqsLink).poll(d.ctx, jobsQueue, d.work)
				}
				return err
			})
		}
		return err
	})
}

// paced reports whether the status names the queue as paced. It must have no alarm for memory.
func (d *deploy) paced() bool {
	return slices.ContainsFunc(d.statusWithoutAlarm().Held, func(h api.HeldQueue) bool { return h.Name == jobsQueue && strings.Contains(h.Detail, "is paced") })
}

func (d *deploy) awaitPacing() {
	for ; !d.paced(); time.Sleep(time.Second) {
		require.Less(d.t, d.nTried.Load(), int64(jobs), "all jobs have failed")
	}
	d.log("paced")
}

// moveLeader hands the leadership to the node before the leader.
func (d *deploy) moveLeader() {
	all := d.cluster.Nodes()
	d.lead(all[(slices.Index(all, d.cluster.SettledLeader(d.t, d.admin))+2)%len(all)])
}

// failAll waits until each job is a dead letter, under two leaders.
func (d *deploy) failAll() {
	d.await(&d.nTried, jobs/2)
	d.moveLeader()
	d.awaitLength(d.letters, jobs)
}

// stayPaced waits until the pacing has lasted for pacedFor, under two leaders.
func (d *deploy) stayPaced() {
	d.awaitPacing()
	for lasted := time.Duration(0); lasted < pacedFor; time.Sleep(time.Second) {
		require.Less(d.t, d.nTried.Load(), int64(jobs), "all jobs have failed")
		if !d.paced() {
			lasted = 0
		} else if lasted += time.Second; lasted == pacedFor/2 {
			d.moveLeader()
			d.awaitPacing()
		}
	}
}

// stayPacedUnderBothBuilds lets this build begin the pacing. The last release takes it over, and hands it back.
func (d *deploy) stayPacedUnderBothBuilds() {
	all := d.cluster.Nodes()
	for _, n := range []*nodes.Node{all[1], all[0], all[2]} {
		d.lead(n)
		d.awaitPacing()
		for range int(pacedFor.Seconds()) / 2 {
			require.Equal(d.t, nodestest.LastReleasedVersion(d.t), d.statusWithoutAlarm().MachineVersion)
			time.Sleep(time.Second)
		}
		d.awaitPacing()
	}
}

// outlastVisibility kills the leader, and waits until the jobs that it had handed out have failed.
func (d *deploy) outlastVisibility() {
	d.awaitPacing()
	received := d.nTried.Load()
	d.killLeader()
	d.log("the killed leader is back")
	for ; d.nFailed.Load()-d.nTried.Load() < received; time.Sleep(time.Second) {
		d.statusWithoutAlarm()
	}
}

func badDeploy(s *scene, startWorkers, outage func(*deploy)) {
	d := &deploy{scene: s, began: time.Now(), letters: jobsQueue + api.DeadLetterSuffix}
	defer d.log("ended")
	startWorkers(d)
	d.log("published")
	outage(d)
	d.log("repaired")
	d.repaired.Store(true)
	s.await(&d.nTried, jobs)
	s.awaitLength(jobsQueue, 0)
	d.log("drained")
	_, err := s.admin.Redrive(s.ctx, client.RedriveOptions{From: d.letters})
	require.NoError(s.t, err)
	s.await(&d.nDone, jobs)
	s.awaitLength(jobsQueue, 0)
	s.awaitLength(d.letters, 0)
	s.requireNoAlarmInLogs()
}
