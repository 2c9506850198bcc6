package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

type options struct {
	ferry       string // program of the nodes
	seed        uint64
	count       int           // of orders
	length      time.Duration // in which customers order
	out         io.Writer
	terminal    bool // out is one
	paymentRate int  // payments per second
	replicas    int  // processes of the busiest services
	faults      []fault
	nodeDown    time.Duration // of a killed node
	mailDown    time.Duration // of the e-mail provider, after the breaker has opened
	closeByHand bool          // close the breaker by hand instead of waiting for it
	user        *user         // causes the faults of a live shop; nil: orders and faults are planned
}

// shop is everything that runs.
type shop struct {
	options
	providers  *providers
	cluster    *nodes.Cluster
	conn       *client.Conn
	services   *services
	customers  *customers
	accounting accounting
	hasLoyalty bool // that service was started
	began      time.Time
	screen     screen
}

// stages are the queues that are empty when all orders are finished.
var stages = []string{
	orders.Checkout, orders.Payment, orders.Inventory, orders.Shipping, orders.Refunds, orders.Email, orders.Push,
}

// pollTime is the time between two looks at a condition.
const pollTime = 50 * time.Millisecond

// run runs the shop and audits it. It removes its directory, except after an error:
// then the logs of nodes and services stay.
func run(ctx context.Context, o options) (r report, err error) {
	dir, err := os.MkdirTemp("", "ferry-orders-")
	if err != nil {
		return r, err
	}
	defer func() {
		if err != nil && errors.Is(context.Cause(ctx), errAborted) {
			err = errors.Join(errAborted, os.RemoveAll(dir))
			return
		}
		if err == nil && len(r.errors) == 0 {
			err = os.RemoveAll(dir)
			return
		}
		fmt.Fprintln(o.out, "logs of nodes and services are in", dir)
	}()
	s := &shop{options: o, began: time.Now(), screen: screen{out: o.out}}
	defer func() { err = errors.Join(err, s.close()) }()
	if err := s.open(ctx, dir); err != nil {
		return r, err
	}
	if err := s.work(ctx); err != nil {
		return r, err
	}
	b, err := s.readBooks(ctx)
	if err != nil {
		return r, err
	}
	r = b.audit()
	r.print(o.out)
	return r, nil
}

// open starts nodes, providers and services.
func (s *shop) open(ctx context.Context, dir string) (err error) {
	if s.providers, err = openProviders(); err != nil {
		return err
	}
	if s.cluster, err = nodes.NewCluster(nodes.Options{Binary: s.ferry, Dir: dir, Start: startProcess, Args: []string{"--console", "write"}}); err != nil {
		return err
	}
	if err := s.cluster.Start(ctx); err != nil {
		return err
	}
	if s.conn, err = client.Dial(ctx, s.cluster.URL(0), client.WithName("customers")); err != nil {
		return err
	}
	if err := orders.Declare(ctx, s.conn, s.paymentRate); err != nil {
		return err
	}
	if err := orders.KeepEvents(ctx, s.conn); err != nil {
		return err
	}
	if s.user != nil {
		s.customers = unplannedCustomers(s.conn, s.count)
	} else {
		s.customers = newCustomers(s.conn, s.seed, s.count, s.length)
	}
	if err := s.fillStock(ctx); err != nil {
		return err
	}
	s.services = &services{dir: dir, url: s.cluster.URL(1), providers: s.providers.url, running: map[string]*nodes.Process{}, kills: map[string]int{}}
	if err := s.services.startAll(s.replicas); err != nil {
		return err
	}
	s.say("three nodes and %d services are started", len(s.services.running))
	return s.await(ctx, "consumers of every queue", func(all map[string]client.QueueInfo) bool {
		for _, name := range append([]string{orders.Prices}, stages...) {
			if all[name].Consumers == 0 {
				return false
			}
		}
		return true
	})
}

// fillStock publishes the stock cards. It has its own connection, or the console's
// Flow would show that customers feed the stock.
func (s *shop) fillStock(ctx context.Context) error {
	conn, err := client.Dial(ctx, s.cluster.URL(0), client.WithName("inventory"))
	if err != nil {
		return err
	}
	for item, n := range s.customers.stock {
		card := client.Message{Body: orders.JSON(orders.StockCard{Item: item, Left: n})}
		if _, err := conn.Publish(ctx, orders.StockOf(item), card); err != nil {
			return errors.Join(err, conn.Close())
		}
	}
	return conn.Close()
}

// work lets customers order while the faults happen, and waits until all orders
// are finished.
func (s *shop) work(ctx context.Context) error {
	s.began = time.Now()
	watching, stopWatching := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { s.watch(watching) })
	defer watcher.Wait()
	defer stopWatching()
	working, workCtx := errgroup.WithContext(ctx)
	if s.user != nil {
		working.Go(func() error { return (&live{shop: s}).serve(workCtx) })
	} else {
		working.Go(func() error { return s.customers.order(workCtx) })
		working.Go(func() error { return s.injectFaults(workCtx) })
	}
	if err := working.Wait(); err != nil {
		return err
	}
	s.say("all orders are placed")
	if err := s.await(ctx, "empty queues", func(all map[string]client.QueueInfo) bool {
		for _, name := range stages {
			if all[name].Name == "" || messages(all[name]) > 0 {
				return false
			}
		}
		late := all[orders.Loyalty]
		return !s.hasLoyalty || (late.Replay != nil && late.Replay.State != client.ReplayRunning && messages(late) == 0)
	}); err != nil {
		return err
	}
	s.say("all queues are empty")
	return s.services.stop(ctx)
}

// await waits for a condition on the queues. It ends early if a service exits.
func (s *shop) await(ctx context.Context, what string, met func(map[string]client.QueueInfo) bool) error {
	for {
		all, err := s.queues(ctx)
		if err == nil && met(all) {
			return nil
		}
		if err := s.services.failure(); err != nil {
			return err
		}
		if sleep(ctx, pollTime) != nil {
			return fmt.Errorf("waiting for %s: %w: %s", what, errors.Join(ctx.Err(), err), summary(all))
		}
	}
}

func (s *shop) queues(ctx context.Context, opts ...client.ReadOption) (map[string]client.QueueInfo, error) {
	all := map[string]client.QueueInfo{}
	for q, err := range s.conn.Queues(ctx, "", opts...) {
		if err != nil {
			return nil, err
		}
		all[q.Name] = q
	}
	return all, nil
}

// close stops everything that runs.
func (s *shop) close() (err error) {
	if s.services != nil {
		err = s.services.stop(context.Background())
	}
	err = errors.Join(err, s.accounting.stop())
	if s.conn != nil {
		err = errors.Join(err, s.conn.Close())
	}
	if s.cluster != nil {
		err = errors.Join(err, s.cluster.Close())
	}
	if s.providers != nil {
		err = errors.Join(err, s.providers.close())
	}
	return err
}

// services are the processes of the services, by name: "payment-1".
type services struct {
	dir, url, providers string
	running             map[string]*nodes.Process
	kills               map[string]int // by kind: "payment"
}

func (s *services) startAll(replicas int) error {
	for kind, n := range map[string]int{
		"checkout": 1, "pricing": 1, "notify": 1, "payment": replicas, "inventory": replicas, "shipping": replicas,
	} {
		for i := range n {
			if err := s.start(fmt.Sprintf("%s-%d", kind, i+1)); err != nil {
				return err
			}
		}
	}
	return nil
}

// kindOf returns "payment" for "payment-1".
func kindOf(name string) string { return name[:len(name)-2] }

// start starts this program as a service.
func (s *services) start(name string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	args := []string{"service", kindOf(name), "--url", s.url, "--providers", s.providers}
	p, err := startProcess(name, program, args, filepath.Join(s.dir, name+".log"))
	if err == nil {
		s.running[name] = p
	}
	return err
}

func (s *services) kill(name string) error {
	s.kills[kindOf(name)]++
	return s.running[name].Kill()
}

// failure returns an error if a service has exited.
func (s *services) failure() error {
	for name, p := range s.running {
		if !p.Running() {
			return fmt.Errorf("service %s exited: %w", name, p.Err())
		}
	}
	return nil
}

func (s *services) stop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*orders.StopTime)
	defer cancel()
	var stopping errgroup.Group
	for name, p := range s.running {
		stopping.Go(func() error {
			if err := p.Stop(ctx); err != nil {
				return fmt.Errorf("stop service %s: %w", name, err)
			}
			return nil
		})
	}
	clear(s.running)
	return stopping.Wait()
}

// startProcess starts a process in its own group. Ctrl-C then reaches only the
// harness, which needs nodes and services to finish the work.
func startProcess(_, program string, args []string, logPath string) (*nodes.Process, error) {
	cmd := exec.Command(program, args...)
	cmd.SysProcAttr = ownGroup()
	return nodes.Start(cmd, logPath)
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
