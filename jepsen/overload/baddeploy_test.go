//go:build e2e && long && linux

package overload

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	jobsQueue = "jobs"
	jobs      = 1_000_000
	jobsBatch = 1000 // of a publish, and the prefetch of the worker in Go
	pacedFor  = time.Minute
)

// badDeploys returns the cells in which workers fail each job that they get.
func badDeploys() []cell {
	native, amqp := protocols[0], protocols[1]
	row := func(workers func(*deploy)) overload {
		return overload{name: "deploy", patience: 30 * time.Minute, load: func(s *scene) { badDeploy(s, workers) }}
	}
	return []cell{{"follower", row((*deploy).rejectThroughAMQP), amqp}, {"follower", row((*deploy).failInGo), native}}
}

// deploy has the workers of jobsQueue.
type deploy struct {
	*scene
	repaired      atomic.Bool
	tried, done   [jobs]atomic.Bool
	nTried, nDone atomic.Int64
}

// work reports whether a job succeeds.
func (d *deploy) work(body []byte) bool {
	job, ok := binary.BigEndian.Uint32(body), d.repaired.Load()
	if !d.tried[job].Swap(true) {
		d.nTried.Add(1)
	}
	if ok && !d.done[job].Swap(true) {
		d.nDone.Add(1)
	}
	return ok
}

func (d *deploy) publish() {
	batch := make([]client.Message, jobsBatch)
	for first := 0; first < jobs; first += len(batch) {
		for i := range batch {
			batch[i].Body = binary.BigEndian.AppendUint32(nil, uint32(first+i))
		}
		results, err := d.admin.PublishBatch(d.ctx, jobsQueue, batch)
		require.NoError(d.t, err)
		for _, r := range results {
			require.NoError(d.t, r.Err)
		}
	}
}

func (d *deploy) rejectThroughAMQP() {
	d.cluster.Ferry(d.t, "", "policy", "set", "protect", ".*", policy.Protection.String(), "--operator")
	l, err := d.connect(dial)
	require.NoError(d.t, err)
	channel := l.(*amqpLink).channel
	_, err = channel.QueueDeclare(jobsQueue, true, false, false, false, nil)
	require.NoError(d.t, err)
	d.publish()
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
	d.publish()
	l, err := d.connect(dial)
	require.NoError(d.t, err)
	trace := strings.Repeat("x", 1000)
	_, err = l.(nativeLink).conn.Consume(d.ctx, jobsQueue, func(_ context.Context, m *client.Delivery) error {
		if d.work(m.Body) {
			return nil
		}
		return fmt.Errorf("job %x, attempt %d: %s", m.Body, m.Attempt, trace)
	}, client.WithPrefetch(jobsBatch), client.WithErrorFunc(func(error) {}))
	require.NoError(d.t, err)
}

// paced reports whether the status names the queue as paced. It must have no alarm for memory.
func (d *deploy) paced() bool {
	info, err := d.admin.Cluster(d.ctx)
	require.NoError(d.t, err, "after %d jobs", d.nTried.Load())
	g := info.Groups[0]
	require.NotContains(d.t, g.Alarms, api.ExplainMemory)
	require.NotContains(d.t, g.Alarms, api.ExplainBacklog)
	return slices.ContainsFunc(g.Held, func(h api.HeldQueue) bool { return h.Name == jobsQueue && strings.Contains(h.Detail, "is paced") })
}

// changeLeader waits until another leader has taken the pacing over.
func (d *deploy) changeLeader() {
	all := d.cluster.Nodes()
	next := all[(slices.Index(all, d.cluster.SettledLeader(d.t, d.admin))+2)%len(all)]
	if err := d.admin.TransferLeader(d.ctx, next.Name); err != nil {
		require.ErrorIs(d.t, err, client.ErrUnknownOutcome) // the connection follows the leader
	}
	for !d.paced() {
		time.Sleep(time.Second)
	}
}

func badDeploy(s *scene, startWorkers func(*deploy)) {
	s.awaitVersion(8)
	d, began := &deploy{scene: s}, time.Now()
	log := func(step string) {
		s.t.Logf("%v: %s; %d jobs tried, %d done", time.Since(began).Round(time.Second), step, d.nTried.Load(), d.nDone.Load())
	}
	startWorkers(d)
	log("published")
	for lasted := time.Duration(0); lasted < pacedFor; time.Sleep(time.Second) {
		require.Less(s.t, d.nTried.Load(), int64(jobs), "all jobs have failed")
		if !d.paced() {
			lasted = 0
		} else if lasted += time.Second; lasted == time.Second {
			log("paced")
		} else if lasted == pacedFor/2 {
			d.changeLeader()
		}
	}
	log("repaired")
	d.repaired.Store(true)
	s.await(&d.nTried, jobs)
	log("drained")
	_, err := s.admin.Redrive(s.ctx, client.RedriveOptions{From: jobsQueue + api.DeadLetterSuffix})
	require.NoError(s.t, err)
	s.await(&d.nDone, jobs)
	log("redriven")
	for _, n := range s.cluster.Nodes() { // the status has only the leader's alarms
		text, err := os.ReadFile(n.Log)
		require.NoError(s.t, err)
		require.Empty(s.t, regexp.MustCompile(`.*"memory alarm".*`).FindAllString(string(text), -1))
	}
}
