package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// FullRate is the rate of a real cluster, for which the checkers have floors at
// scale 1. The floors allow faults that stop everything for half of the time.
const FullRate = 1000

// syncRate bounds the rate of a producer that waits for each confirmation, because
// the cluster needs time for one.
const syncRate = 40

// Env has the connections, the recorder and the rate of a workload.
type Env struct {
	// Dial connects a client that begins at the i-th node, modulo their number.
	// Its own options come before opts.
	Dial func(ctx context.Context, i int, opts ...client.Option) (*client.Conn, error)

	// Net connects to a node, nil for TCP. A workload that breaks its connections
	// wraps it.
	Net func(ctx context.Context, addr string) (net.Conn, error)

	// DialAMQP connects to the port for AMQP of the i-th node, modulo their number. See UsesAMQP.
	DialAMQP func(ctx context.Context, i int) (AMQPLink, error)

	// DialSQS does the same for SQS and SNS. AWSKeys sign their requests, unless they are zero. See UsesSQS.
	DialSQS func(ctx context.Context, i int) (net.Conn, error)
	AWSKeys client.AWSKeys

	Recorder *history.Recorder
	Rand     *rand.Rand // for this workload alone

	// Rate is about how many messages a second the workload publishes.
	Rate float64

	// Durability is that of the queues and topics that Setup creates. Assign, unless it is nil,
	// gets their names before, to give them to a shard.
	Durability client.Durability
	Assign     func(ctx context.Context, names ...string) error
}

// Workload is one kind of traffic. Its methods are called in this order, each once,
// from one goroutine; Drain also when Run has failed, because it ends the
// goroutines of Run.
type Workload interface {
	// Name is unique among workloads, and the prefix of the names of its queues.
	Name() string

	// Setup creates the queues, before the first fault.
	Setup(ctx context.Context, e *Env) error

	// Run works until ctx ends. It returns when every publish has its outcome,
	// which the clients' request timeout bounds. Its error is one that no fault
	// excuses. Consumers go on after it, so that the drain notices one that a
	// fault has stopped.
	Run(ctx context.Context, e *Env) error

	// Drain empties the queues after the healing, and returns when no message is
	// left, or with an error when ctx ends. Afterwards no goroutine of the
	// workload is running, and every operation has its outcome.
	Drain(ctx context.Context, e *Env) error

	// Checkers returns the checkers of the workload. Scale multiplies their
	// floors: it is 1 for ten seconds at the rate of a real cluster.
	Checkers(scale float64) []check.Checker
}

// floor returns how much a checker must have seen.
func floor(n, scale float64) int64 { return int64(n * scale) }

// Set is a set of workloads that share a run.
type Set string

// The sets. Those of SetCore use plain queues, those of SetFeatures one feature
// of the broker each. SetBacklog has one workload whose messages wait for long.
// SetProtocols is SetCore with a workload each of AMQP 0-9-1, AMQP 1.0, SQS and SNS, and one of replays.
const (
	SetCore      Set = "core"
	SetProtocols Set = "protocols"
	SetFeatures  Set = "features"
	SetBacklog   Set = "backlog"
)

// Sets returns all sets.
func Sets() []Set { return []Set{SetCore, SetProtocols, SetFeatures, SetBacklog} }

// Workloads returns new workloads of the set.
func (s Set) Workloads() []Workload {
	switch s {
	case SetCore:
		return Core()
	case SetProtocols:
		return append(Core(), &AMQPWork{}, &AMQP10Work{}, &SQS{}, &SNS{}, &Replay{})
	case SetFeatures:
		return Features()
	case SetBacklog:
		return []Workload{&Backlog{}}
	}
	return nil
}

// Core returns new workloads of SetCore.
func Core() []Workload {
	return []Workload{&Work{}, &AtMostOnce{}, &FIFO{}, &Dedup{}, &Fencing{}, &Admin{}}
}

// Features returns new workloads of SetFeatures.
func Features() []Workload {
	return []Workload{
		&Pipeline{}, &Retry{}, &Timed{}, &Groups{}, &Topic{}, &Request{}, &Window{}, &Limits{},
		&Exclusive{}, &Throttle{}, &Desk{}, &Ranks{}, &Takes{}, &AMQPWork{}, &AMQPExchanges{},
		&Schedules{}, &UniqueJobs{},
	}
}

// All returns new workloads of all sets, each once.
func All() (all []Workload) {
	for _, s := range Sets() {
		for _, w := range s.Workloads() {
			if !slices.ContainsFunc(all, func(other Workload) bool { return other.Name() == w.Name() }) {
				all = append(all, w)
			}
		}
	}
	return all
}

// Each calls f for all workloads at once. Each error names the step and the workload.
func Each(loads []Workload, step string, f func(i int, w Workload) error) error {
	errs := make([]error, len(loads))
	var all sync.WaitGroup
	for i, w := range loads {
		all.Go(func() {
			if err := f(i, w); err != nil {
				errs[i] = fmt.Errorf("%s %s: %w", step, w.Name(), err)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}
