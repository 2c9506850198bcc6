// Package raftalone runs hashicorp/raft without FerryMQ, for comparison in `ferry
// bench suite`: three processes with the stores, transport, timeouts and entry sizes
// of FerryMQ, and a state machine that does nothing.
//
// Start reading at Serve.
package raftalone

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/latency"
	"github.com/ferrymq/ferrymq/internal/hclogger"
)

// Limits of FerryMQ's batches.
const (
	entryBytes      = 256 << 10
	entriesInFlight = 2
	measureMax      = 10 * time.Minute
	burstsPerSecond = 1000 // at a fixed rate, because a timer is not precise enough for each entry
)

// Request asks a process for its status or a measurement.
type Request struct {
	Kind     string        `json:"kind"` // "status", "single", "batched", "steady"
	Size     int           `json:"size"`
	Rate     int           `json:"rate,omitempty"` // of "steady": entries a second
	Duration time.Duration `json:"duration"`
}

// Answer to a Request.
type Answer struct {
	Leader    bool    `json:"leader"`
	PerSecond float64 `json:"per_s"` // messages of Size
	P50       float64 `json:"p50_ms"`
	P99       float64 `json:"p99_ms"`
	Error     string  `json:"error,omitempty"`
}

func (n *node) answer(q Request) Answer {
	a := Answer{Leader: n.raft.State() == raft.Leader}
	var err error
	switch {
	case q.Kind == "status":
		return a
	case q.Size < 1 || q.Size > entryBytes || q.Duration <= 0 || q.Duration > measureMax:
		err = fmt.Errorf("size %d or duration %s is out of range", q.Size, q.Duration)
	case q.Kind == "single":
		err = n.single(q, &a)
	case q.Kind == "batched":
		err = n.batched(q, &a)
	case q.Kind == "steady" && q.Rate > 0:
		err = n.steady(q, &a)
	default:
		err = fmt.Errorf("kind %q is not known", q.Kind)
	}
	if err != nil {
		a.Error = err.Error()
	}
	return a
}

// single commits one entry of the given size at a time.
func (n *node) single(q Request, a *Answer) error {
	l := latency.New()
	commits := 0
	began := time.Now()
	for end := began.Add(q.Duration); time.Now().Before(end); commits++ {
		t := time.Now()
		if err := n.raft.Apply(make([]byte, q.Size), applyTimeout).Error(); err != nil {
			return err
		}
		l.Add(time.Since(t))
	}
	a.PerSecond = float64(commits) / time.Since(began).Seconds()
	a.P50, a.P99 = l.Millis(50), l.Millis(99)
	return nil
}

// steady commits entries at a fixed rate, without waiting for one before the next.
func (n *node) steady(q Request, a *Answer) error {
	type flight struct {
		future raft.ApplyFuture
		sent   time.Time
	}
	flights := make(chan flight, q.Rate) // a second's entries
	result := make(chan error, 1)
	l := latency.New()
	entries := 0
	go func() {
		var failed error
		for f := range flights {
			failed = errors.Join(failed, f.future.Error())
			l.Add(time.Since(f.sent))
			entries++
		}
		result <- failed
	}()
	pace := rate.NewLimiter(rate.Limit(q.Rate), max(1, q.Rate/burstsPerSecond))
	began := time.Now()
	for end := began.Add(q.Duration); time.Now().Before(end); {
		if err := pace.Wait(context.Background()); err != nil {
			return err
		}
		sent := time.Now() // Apply waits while raft writes earlier entries
		flights <- flight{n.raft.Apply(make([]byte, q.Size), applyTimeout), sent}
	}
	close(flights)
	err := <-result
	a.PerSecond = float64(entries) / time.Since(began).Seconds()
	a.P50, a.P99 = l.Millis(50), l.Millis(99)
	return err
}

// batched keeps several full entries in flight.
func (n *node) batched(q Request, a *Answer) error {
	each := entryBytes / q.Size
	l := latency.New()
	began := time.Now()
	type flight struct {
		future raft.ApplyFuture
		sent   time.Time
	}
	var air []flight
	entries := 0
	land := func() error {
		if err := air[0].future.Error(); err != nil {
			return err
		}
		l.Add(time.Since(air[0].sent))
		air = air[1:]
		entries++
		return nil
	}
	for end := began.Add(q.Duration); time.Now().Before(end); {
		if len(air) == entriesInFlight {
			if err := land(); err != nil {
				return err
			}
		}
		air = append(air, flight{n.raft.Apply(make([]byte, each*q.Size), applyTimeout), time.Now()})
	}
	for len(air) > 0 {
		if err := land(); err != nil {
			return err
		}
	}
	a.PerSecond = float64(entries*each) / time.Since(began).Seconds()
	a.P50, a.P99 = l.Millis(50), l.Millis(99)
	return nil
}

// Options of a process.
type Options struct {
	Self     int      // index in Peers
	Peers    []string // addresses of all
	Dir      string
	LogStore string
}

// Settings of a FerryMQ node; see package cluster.
const (
	heartbeatTimeout = time.Second
	leaderLease      = time.Second
	commitTimeout    = 50 * time.Millisecond
	appendEntriesMax = 64
	logCacheEntries  = 64
	poolMax          = 3
	ioTimeout        = 10 * time.Second
	applyTimeout     = 10 * time.Second
)

// node is a replica of the group.
type node struct {
	raft  *raft.Raft
	net   *raft.NetworkTransport
	store *store.Store
}

func open(o Options, log *slog.Logger) (*node, error) {
	s, err := store.Open(store.Options{
		Dir: filepath.Join(o.Dir, fmt.Sprintf("raft-alone-%d", o.Self)), LogStore: o.LogStore, Logger: log,
	})
	if err != nil {
		return nil, err
	}
	n := &node{store: s}
	if err := n.start(o, log); err != nil {
		return nil, errors.Join(err, n.close())
	}
	return n, nil
}

func (n *node) start(o Options, log *slog.Logger) error {
	addr, err := net.ResolveTCPAddr("tcp", o.Peers[o.Self])
	if err != nil {
		return err
	}
	logger := hclogger.New(log, "")
	if n.net, err = raft.NewTCPTransportWithLogger(o.Peers[o.Self], addr, poolMax, ioTimeout, logger); err != nil {
		return err
	}
	cache, err := raft.NewLogCache(logCacheEntries, n.store.Log())
	if err != nil {
		return err
	}
	c := raft.DefaultConfig()
	c.LocalID = serverID(o.Self)
	c.HeartbeatTimeout, c.ElectionTimeout = heartbeatTimeout, heartbeatTimeout
	c.LeaderLeaseTimeout, c.CommitTimeout = leaderLease, commitTimeout
	c.MaxAppendEntries = appendEntriesMax
	c.SnapshotThreshold, c.SnapshotInterval = 1<<62, 24*time.Hour
	c.Logger = logger
	n.raft, err = raft.NewRaft(c, nothing{}, cache, n.store.Stable(), n.store.Snapshots(), cluster.WrapTransport(n.net))
	if err != nil || o.Self != 0 {
		return err
	}
	var members raft.Configuration
	for i, peer := range o.Peers {
		members.Servers = append(members.Servers, raft.Server{ID: serverID(i), Address: raft.ServerAddress(peer)})
	}
	return n.raft.BootstrapCluster(members).Error()
}

func serverID(i int) raft.ServerID { return raft.ServerID(fmt.Sprintf("raft-alone-%d", i)) }

func (n *node) close() error {
	var errs []error
	if n.raft != nil {
		errs = append(errs, n.raft.Shutdown().Error())
	}
	if n.net != nil {
		errs = append(errs, n.net.Close())
	}
	return errors.Join(append(errs, n.store.Close())...)
}

// nothing is the state machine.
type nothing struct{}

func (nothing) Apply(*raft.Log) any                 { return nil }
func (nothing) Snapshot() (raft.FSMSnapshot, error) { return nothing{}, nil }
func (nothing) Restore(r io.ReadCloser) error       { return r.Close() }
func (nothing) Persist(sink raft.SnapshotSink) error {
	return sink.Close()
}
func (nothing) Release() {}

// Serve runs a replica and answers requests, one JSON object on each line, until the
// end of in.
func Serve(o Options, in io.Reader, out io.Writer, log *slog.Logger) error {
	if o.Self < 0 || o.Self >= len(o.Peers) {
		return fmt.Errorf("this is replica %d of %d", o.Self, len(o.Peers))
	}
	n, err := open(o, log)
	if err != nil {
		return err
	}
	return errors.Join(n.serve(in, out), n.close())
}

func (n *node) serve(in io.Reader, out io.Writer) error {
	requests, answers := json.NewDecoder(in), json.NewEncoder(out)
	for {
		var q Request
		if err := requests.Decode(&q); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read a request: %w", err)
		}
		if err := answers.Encode(n.answer(q)); err != nil {
			return err
		}
	}
}
