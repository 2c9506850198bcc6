//go:build long

package doors

import (
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

const (
	jobEvery    = 200 * time.Millisecond // a job takes as long, so two workers are busy half of the time
	openJobsMax = 25
	shortDelay  = 3 * time.Second
	longDelay   = 2 * time.Minute  // meant to outlast all restarts of the workers
	stopGrace   = 90 * time.Second // from SIGTERM to SIGKILL, as in systemd
	appPatience = 2 * patience     // covers several visibility timeouts
)

var jobKinds = []string{"plain", "delayed", "plain", "failing", "plain"}

// app is a producer and two supervised workers of one framework. They find the broker at $BROKER, and use
// the queue $QUEUE.
//
// With the argument "send", the framework's command reads lines "JOB SECONDS", and publishes each job
// with that delay. It prints "confirmed JOB" or "unconfirmed JOB".
//
// With "work", it prints "done JOB" before each ack, and "stopped" when it has obeyed SIGTERM. A job whose
// name begins with "failing" fails if it can create the directory $FAILED/JOB, so only once. A framework
// that rejects a job which it publishes again prints "copied JOB".
type app struct {
	framework
	*counts
	t        *testing.T
	producer *role
	workers  []*role
	input    io.WriteCloser // of the producer
	offering bool           // each tick offers a job
	jobs     map[string]*job
	copied   int
}

// role is the current process of a producer or worker.
type role struct {
	program
	env  []string
	read int // bytes of the output
	done int // jobs
}

type job struct {
	number                       int
	kind                         string
	due                          time.Time
	confirmed, unconfirmed, done bool
}

type counts struct {
	confirmed, unconfirmed int
	lost                   int // confirmed, and not done
	repeated               int
	dead                   int // dead letters, without the copies
	copies                 int // dead letters of jobs that the framework has published again and rejected
	exits                  int // of workers that were not told to stop
}

func (c *counts) add(o counts) {
	c.confirmed += o.confirmed
	c.unconfirmed += o.unconfirmed
	c.lost += o.lost
	c.repeated += o.repeated
	c.dead += o.dead
	c.copies += o.copies
	c.exits += o.exits
}

func (c counts) String() string {
	return fmt.Sprintf("confirmed=%d unconfirmed=%d lost=%d repeated=%d dead=%d rejected_copies=%d worker_exits=%d",
		c.confirmed, c.unconfirmed, c.lost, c.repeated, c.dead, c.copies, c.exits)
}

// startApp connects the producer and one worker to the first node, and the other worker to the second.
func startApp(t *testing.T, f framework, urls []string, c *counts) *app {
	failed := t.TempDir()
	at := func(node int) *role {
		broker, _ := balanceBy(t, 0, rotated(urls, node))
		return &role{env: []string{"BROKER=" + broker, "QUEUE=" + f.name, "FAILED=" + failed}}
	}
	a := &app{framework: f, counts: c, t: t, producer: at(0), workers: []*role{at(0), at(1)}, jobs: map[string]*job{}}
	send := a.commandTo("send")
	input, err := send.StdinPipe()
	require.NoError(t, err)
	a.input, a.producer.program = input, startCommand(t, a.producer.env, send)
	for _, w := range a.workers {
		a.startWorker(w)
	}
	t.Cleanup(func() {
		for _, j := range a.jobs {
			if j.confirmed && !j.done {
				c.lost++
			}
		}
		t.Log(c)
	})
	if f.delayQueues != "" { // a delayed job has no route until a worker has declared them
		a.offer("plain", 0)
		a.until("a worker has started", appPatience, func() bool { return a.workers[0].done+a.workers[1].done > 0 })
	}
	a.offering = true
	return a
}

func (a *app) commandTo(verb string) *exec.Cmd {
	return exec.Command(a.command[0], slices.Concat(a.command[1:], []string{verb})...)
}

func (a *app) startWorker(w *role) {
	*w = role{env: w.env, program: startCommand(a.t, w.env, a.commandTo("work"))}
}

func (a *app) offer(kind string, delay time.Duration) {
	name := fmt.Sprint(kind, "-", len(a.jobs))
	a.jobs[name] = &job{number: len(a.jobs), kind: kind, due: time.Now().Add(delay)}
	_, err := fmt.Fprintln(a.input, name, delay.Seconds())
	require.NoError(a.t, err, "the producer has ended")
}

// open returns the jobs that wait for the producer's answer, or are confirmed and not done.
func (a *app) open() (names []string) {
	for name, j := range a.jobs {
		if !j.unconfirmed && (!j.confirmed || !j.done) {
			names = append(names, name)
		}
	}
	return names
}

// tick offers the next job unless the app lags, reads all output, and starts the workers again that have ended.
func (a *app) tick() {
	time.Sleep(jobEvery)
	if answered := a.confirmed + a.unconfirmed; a.offering && len(a.jobs) <= answered+1 && len(a.open()) < openJobsMax {
		if kind := jobKinds[len(a.jobs)%len(jobKinds)]; kind == "delayed" {
			a.offer(kind, shortDelay)
		} else {
			a.offer(kind, 0)
		}
	}
	a.readOutput(a.producer)
	for _, w := range a.workers {
		ended := !w.Running()
		a.readOutput(w)
		if ended {
			a.exits++
			a.startWorker(w)
		}
	}
}

func (a *app) readOutput(r *role) {
	for line := range strings.Lines(outputOf(r.program)()[r.read:]) {
		r.read += len(line)
		verb, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch j := a.jobs[name]; {
		case j == nil: // the framework's log
		case verb == "confirmed":
			j.confirmed = true
			a.confirmed++
		case verb == "unconfirmed":
			j.unconfirmed = true
			a.unconfirmed++
		case verb == "copied":
			a.copied++
		case verb == "done":
			require.False(a.t, time.Now().Before(j.due), "%s is done before its delay has ended", name)
			if j.done {
				a.repeated++
			}
			j.done = true
			r.done++
		}
	}
}

func (a *app) until(what string, limit time.Duration, met func() bool) {
	a.t.Helper()
	for begin := time.Now(); !met(); a.tick() {
		if time.Since(begin) > limit {
			a.t.Fatalf("waited for %v until %s; the open jobs are %v", limit, what, a.open())
		}
	}
}

// awaitWork waits until a new job of each kind is confirmed and done, and each worker has done a further job.
func (a *app) awaitWork() {
	first := len(a.jobs)
	for _, kind := range jobKinds {
		a.until("a new "+kind+" job is done", appPatience, func() bool {
			for _, j := range a.jobs {
				if j.number >= first && j.kind == kind && j.confirmed && j.done {
					return true
				}
			}
			return false
		})
	}
	a.awaitWorkers()
}

func (a *app) awaitWorkers() {
	for _, w := range a.workers {
		w.done = 0
	}
	for i, w := range a.workers {
		a.until(fmt.Sprint("worker ", i, " does a job"), appPatience, func() bool { return w.done > 0 })
	}
}

// restartWorkers stops and starts all workers together, as a deploy does. Celery's workers return the job
// with the long delay each time.
func (a *app) restartWorkers(times int) {
	if times > 0 && !a.shortDelays {
		a.offer("delayed", longDelay)
	}
	for range times {
		var old []program
		for _, w := range a.workers {
			old = append(old, w.program)
			require.NoError(a.t, syscall.Kill(w.Pid(), syscall.SIGTERM))
		}
		a.until("the workers have stopped", stopGrace, func() bool { return !slices.ContainsFunc(old, program.Running) })
		for _, p := range old {
			require.Contains(a.t, p.output(), "stopped\n", "a worker has not stopped in order")
		}
		a.tick()
		a.exits -= len(old)
		a.awaitWorkers()
	}
}

func (a *app) finish() {
	require.NoError(a.t, a.input.Close())
	a.offering = false
	a.until("each confirmed job is done", longDelay+patience, func() bool { return len(a.open()) == 0 })
}

// checkQueues waits until the framework's queues are empty, and counts their dead letters.
func (a *app) checkQueues(admin *client.Conn) {
	var letters int
	a.until("the queues are empty", appPatience, func() bool {
		letters = 0
		found, delayed := false, false
		for q, err := range admin.Queues(a.t.Context(), "") {
			switch {
			case err != nil:
				return false
			case a.delayQueues != "" && strings.HasPrefix(q.Name, a.delayQueues):
				delayed = delayed || q.Published > 0
			case !strings.Contains(q.Name, a.name):
			case strings.HasSuffix(q.Name, "dlq"):
				letters += int(q.Ready)
			case q.Ready+q.Leased+q.Scheduled+q.Retrying+q.Parked > 0:
				return false
			case q.Name == a.name:
				found = true
				require.EqualValues(a.t, 10, q.Settings.FailureLimit, "the queue is not protected")
			}
		}
		require.Equal(a.t, a.delayQueues != "", delayed, "jobs have waited in the delay queues")
		return found
	})
	a.tick()
	a.copies = min(letters, a.copied)
	a.dead = letters - a.copies
	require.Zero(a.t, a.dead, "healthy jobs are dead letters")
}
