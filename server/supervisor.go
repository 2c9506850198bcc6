package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/server/config"
)

var (
	errNotStarted = errors.New("the node is starting")
	errStopping   = errors.New("the node is stopping")
)

// Supervisor owns the parts that survive a rebuild of the node: the lock and the reserve of
// the data directory, the certificates and keys, the budget, and the HTTP servers.
type Supervisor struct {
	conf    *config.Config
	log     *slog.Logger
	plain   *slog.Logger // without the node's name, for packages that add it
	version string
	lock    *store.DirLock
	reserve *store.Reserve
	budget  *budget.Budget
	http    *httpServer
	api     *door.Port // nil without --api
	amqp    *amqp.Port // nil without --amqp

	security   *security
	setup      *setup
	endConsole func()

	base *prometheus.Registry

	mu       sync.Mutex
	node     *node // nil before the start and during a rebuild
	stopping bool

	stopOnce sync.Once
	stop     chan struct{}
	done     chan struct{}
	err      error // valid after done
}

// Run runs a node until ctx ends or the node fails.
func Run(ctx context.Context, c *config.Config, log *slog.Logger, version string) error {
	s, err := Supervise(c, log, version)
	if err != nil {
		return err
	}
	undo := context.AfterFunc(ctx, s.Stop)
	defer undo()
	return s.Wait()
}

// Supervise starts a node.
func Supervise(c *config.Config, log *slog.Logger, version string) (*Supervisor, error) {
	if runtime.GOOS == "windows" { // it cannot sync a directory, so a confirmed message might be lost
		return nil, fmt.Errorf("nodes do not run on Windows, only the other commands do; use WSL or Docker: %w", errors.ErrUnsupported)
	}
	limitMemory(c) // before the state is read, which may be as large as the limit

	setup, err := newSetup(c, log.With("node", c.Node))
	if err != nil {
		return nil, err
	}
	sec, err := loadSecurity(c, log.With("node", c.Node))
	if err != nil {
		return nil, err
	}
	lock, err := store.Lock(c.Data)
	if errors.Is(err, store.ErrLocked) {
		return nil, fmt.Errorf("%w: %s", ErrLocked, c.Data)
	} else if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	s := &Supervisor{
		conf: c, log: log.With("node", c.Node), plain: log, version: version, lock: lock, base: prometheus.NewRegistry(),
		stop: make(chan struct{}), done: make(chan struct{}), security: sec, setup: setup, budget: budgetOf(c),
	}
	if !c.InTest {
		s.reserve = store.OpenReserve(c.Data)
	}
	if err := s.reserve.Retry(func() error { return errors.Join(finishRecovery(c), setup.keepQueueType()) }); err != nil {
		return nil, errors.Join(fmt.Errorf("data directory: %w", err), s.leaveDir())
	}
	s.base.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), buildInfo(version))
	s.base.MustRegister(cluster.RaftMetrics()...)
	s.base.MustRegister(budgetMetrics(s.budget)...)
	from := sources{node: s.gather, queues: s.queueMetrics, ready: s.Ready, alarm: s.Alarm, access: httpAccess{c, s.brokerForClients}}
	from.web, s.endConsole = newConsole(from.access, newSignIn(from.access, sec, s.log), s.log)
	if s.http, err = startHTTP(c, sec, from, s.log); err != nil {
		s.endConsole()
		return nil, errors.Join(err, s.leaveDir())
	}
	var first *node
	if s.api, err = startAPI(from.access, s, from.web, setup.done, sec, s.budget, version, s.base, s.log); err == nil {
		s.amqp, err = startAMQP(from.access, setup.done, sec, s.budget, version, s.base)
	}
	if err == nil {
		first, err = s.open()
	}
	if err != nil {
		s.endClients()
		return nil, errors.Join(err, s.http.stop(), s.leaveDir())
	}
	s.log.Info("started", "version", version, "pid", os.Getpid(), "data", c.Data,
		"listen", c.Listen, "advertise", c.Advertise, "advertise_client", c.AdvertiseClient,
		"gossip", c.AdvertiseGossip, "http", s.http.addr, "api", c.API, "amqp", c.AMQP, "log_store", c.LogStore)
	go s.run(first)
	return s, nil
}

// endClients ends the clients inside of the process: those of the console and of the doors.
func (s *Supervisor) endClients() {
	s.endConsole()
	var closing sync.WaitGroup
	defer closing.Wait()
	if s.amqp != nil {
		closing.Go(s.amqp.Close)
	}
	if s.api != nil {
		s.api.Close()
	}
}

// leaveDir ends the use of the data directory.
func (s *Supervisor) leaveDir() error {
	s.reserve.Close()
	return s.lock.Close()
}

// open starts the node. If the node finds that its replica must be rebuilt, open starts
// it again with empty stores.
func (s *Supervisor) open() (*node, error) {
	n, err := startNode(s.conf, s.security, s.setup, s.reserve, s.budget, s.plain, s.version)
	if errors.Is(err, cluster.ErrRebuild) {
		s.log.Error("this replica moves its state to another directory and joins the cluster again", "error", err)
		if err := s.reserve.Retry(func() error { return markRebuild(s.conf, err) }); err != nil {
			return nil, err
		}
		n, err = startNode(s.conf, s.security, s.setup, s.reserve, s.budget, s.plain, s.version)
	}
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	s.node = n
	s.mu.Unlock()
	return n, nil
}

// run runs the node until it stops, with rebuilds in between.
func (s *Supervisor) run(n *node) {
	var background sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	background.Go(func() {
		s.becomeReady(ctx)
		s.watchLocalUsers(ctx)
	})
	background.Go(func() { s.security.issuers.Run(ctx) })
	background.Go(func() { s.watchLimits(ctx) })
	background.Go(func() { s.watchPolicies(ctx) })
	background.Go(func() { s.runReplays(ctx) })
	err := s.supervise(n)
	cancel()
	background.Wait()
	s.endClients()
	s.err = errors.Join(err, s.http.stop(), s.leaveDir())
	s.security.refusals.Close()
	if s.err == nil {
		s.log.Info("stopped")
	} else {
		s.log.Error("stopped", "error", s.err)
	}
	close(s.done)
}

func (s *Supervisor) supervise(n *node) error {
	reload := time.NewTicker(reloadEvery)
	defer reload.Stop()
	var olds []string
	for rebuilds := 0; ; {
		olds = logOldDirs(s.conf.Data, olds, s.log)
		select {
		case <-reload.C:
			s.security.reload(n)
			n.finishRebuilds()
			continue
		case <-s.stop:
			s.forget(true)
			s.endClients()
			s.log.Info("stopping: transferring leadership and finishing requests")
			return n.shutDown()
		case err := <-s.setup.failed:
			s.forget(true)
			s.endClients()
			return errors.Join(err, n.shutDown())
		case reason := <-n.failed:
			s.forget(false)
			if !errors.Is(reason, cluster.ErrRebuild) || rebuilds == cluster.RebuildsMax {
				s.log.Error("the node has failed", "error", reason)
				return errors.Join(reason, n.abandon())
			}
			if err := errors.Join(n.abandon(), s.reserve.Retry(func() error { return markRebuild(s.conf, reason) })); err != nil {
				return fmt.Errorf("rebuild: %w", err)
			}
		}
		rebuilds++
		var err error
		if n, err = s.open(); err != nil {
			return fmt.Errorf("start after the rebuild: %w", err)
		}
	}
}

func (s *Supervisor) forget(stopping bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.node.broker.StopHashing()
	s.node, s.stopping = nil, stopping
}

// Ready returns nil once a replica of this node has a leader and has caught up. With asVoter, that
// must hold for all replicas, and they must vote: only then may a rollout stop the next node. A node
// with definitions must also have applied them.
func (s *Supervisor) Ready(asVoter bool) error {
	err := s.check(func(n *node) error { return n.ready(asVoter) })
	if err == nil && s.setup.pending() {
		return errSettingUp
	}
	return err
}

// Alarm returns why a replica of this node refuses messages, or nil.
func (s *Supervisor) Alarm() error { return s.check((*node).alarm) }

// ShardsReady returns nil if every shard is open, and has a leader that the node knows.
func (s *Supervisor) ShardsReady() error { return s.check((*node).shardsReady) }

// check returns the result of f for the running node, or why there is none.
func (s *Supervisor) check(f func(*node) error) error {
	s.mu.Lock()
	n, stopping := s.node, s.stopping
	s.mu.Unlock()
	switch {
	case stopping:
		return errStopping
	case n == nil:
		return errNotStarted
	}
	return f(n)
}

// gather returns the metrics of the process and of the running
// node. No name is in two of the parts, so they need no merge as by prometheus.Gatherers.
func (s *Supervisor) gather(lasting bool) ([]*dto.MetricFamily, error) {
	parts := []prometheus.Gatherer{s.base}
	s.mu.Lock()
	if s.node != nil {
		queues := s.node.broker.QueueMetrics()
		if lasting {
			queues = s.node.broker.LastingQueueMetrics()
		}
		parts = append(parts, s.node.registry, queues)
	}
	s.mu.Unlock()
	var all []*dto.MetricFamily
	var errs []error
	for _, part := range parts {
		families, err := part.Gather()
		all, errs = append(all, families...), append(errs, err)
	}
	return all, errors.Join(errs...)
}

// queueMetrics returns the metrics of the queues whose names begin with prefix.
func (s *Supervisor) queueMetrics(prefix string) (prometheus.Gatherer, error) {
	b, err := s.runningBroker()
	if err != nil {
		return nil, err
	}
	return b.QueueMetricsOf(prefix), nil
}

func (s *Supervisor) brokerForClients() (*broker.Broker, error) {
	if s.setup.keepsOut() {
		return nil, errSettingUp
	}
	return s.runningBroker()
}

func (s *Supervisor) runningBroker() (*broker.Broker, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.stopping:
		return nil, errStopping
	case s.node == nil:
		return nil, errNotStarted
	}
	return s.node.broker, nil
}

// buildInfo returns a metric whose labels say which program runs.
func buildInfo(version string) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "ferry", Name: "build_info", Help: "1; the labels have the version of this program and of Go.",
		ConstLabels: prometheus.Labels{"version": version, "go_version": runtime.Version()},
	}, func() float64 { return 1 })
}

// Stop asks the node for a clean stop.
func (s *Supervisor) Stop() { s.stopOnce.Do(func() { close(s.stop) }) }

// Wait waits for the end of the node. It returns nil after Stop.
func (s *Supervisor) Wait() error {
	<-s.done
	return s.err
}
