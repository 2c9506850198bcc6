package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// fault is something that happens to the shop while customers order.
type fault struct {
	percent  int // of the time in which customers order
	inject   func(*shop, context.Context) error
	parallel bool // the following faults do not wait for its end
}

var allFaults = []fault{
	{percent: 10, inject: (*shop).killFollower},
	{percent: 25, inject: (*shop).breakMail, parallel: true},
	{percent: 35, inject: (*shop).killLeader},
	{percent: 53, inject: killService("payment-1")},
	{percent: 70, inject: killService("inventory-1")},
	{percent: 78, inject: (*shop).startLoyalty},
	{percent: 82, inject: (*shop).killLeader},
	{percent: 90, inject: killService(loyaltyProcess)},
}

func (s *shop) injectFaults(ctx context.Context) error {
	injecting, ctx := errgroup.WithContext(ctx)
	injecting.Go(func() error {
		for _, f := range s.faults {
			if err := sleep(ctx, time.Until(s.began.Add(s.length*time.Duration(f.percent)/100))); err != nil {
				return err
			}
			if f.parallel {
				injecting.Go(func() error { return f.inject(s, ctx) })
			} else if err := f.inject(s, ctx); err != nil {
				return err
			}
		}
		return nil
	})
	return injecting.Wait()
}

func (s *shop) killLeader(ctx context.Context) error {
	return s.killNode(ctx, func(leader *nodes.Node) *nodes.Node { return leader })
}

func (s *shop) killFollower(ctx context.Context) error {
	return s.killNode(ctx, func(leader *nodes.Node) *nodes.Node {
		all := s.cluster.Nodes()
		i := rand.New(rand.NewPCG(s.seed, 1)).IntN(len(all))
		if all[i] == leader {
			i = (i + 1) % len(all)
		}
		return all[i]
	})
}

// killNode waits until the cluster can lose a node, kills the chosen one and
// starts it again after a while.
func (s *shop) killNode(ctx context.Context, choose func(leader *nodes.Node) *nodes.Node) error {
	if err := s.cluster.Settled(ctx, s.conn); err != nil {
		return err
	}
	leader, _, err := s.cluster.Leader(ctx, s.conn)
	if err != nil {
		return err
	}
	n := choose(leader)
	if err := n.Kill(); err != nil {
		return err
	}
	s.say("node %s is killed (SIGKILL); the leader was %s", n.Name, leader.Name)
	if err := sleep(ctx, s.nodeDown); err != nil {
		return err
	}
	return s.startNode(ctx, n)
}

func (s *shop) startNode(ctx context.Context, n *nodes.Node) error {
	if err := n.Start(); err != nil {
		return err
	}
	if err := n.Ready(ctx); err != nil {
		return err
	}
	s.say("node %s is ready again", n.Name)
	return nil
}

// killService returns a fault that kills a service and starts it again. The
// cluster delivers its messages to other consumers when its session has ended.
func killService(name string) func(*shop, context.Context) error {
	return func(s *shop, ctx context.Context) error {
		if err := s.services.kill(name); err != nil {
			return err
		}
		s.say("service %s is killed (SIGKILL)", name)
		if err := sleep(ctx, s.nodeDown/2); err != nil {
			return err
		}
		return s.services.start(name)
	}
}

const loyaltyProcess = orders.Loyalty + "-1"

// startLoyalty adds the service that must get all orders so far.
func (s *shop) startLoyalty(context.Context) error {
	s.hasLoyalty = true
	s.say("the new service loyalty starts, and gets all orders so far")
	return s.services.start(loyaltyProcess)
}

// breakMail stops the e-mail provider until the circuit breaker has opened, and
// then waits until the breaker has closed again.
func (s *shop) breakMail(ctx context.Context) error {
	s.providers.breakMail(true)
	defer s.providers.breakMail(false)
	s.say("the e-mail provider is down")
	if err := s.awaitBreaker(ctx, client.BreakerOpen); err != nil {
		return err
	}
	if err := sleep(ctx, s.mailDown); err != nil {
		return err
	}
	s.providers.breakMail(false)
	s.say("the e-mail provider is up again")
	if s.closeByHand {
		if err := s.conn.CloseBreaker(ctx, orders.Email); err != nil {
			return err
		}
	}
	return s.awaitBreaker(ctx, client.BreakerClosed)
}

// awaitBreaker takes half open for open, because the two alternate, and the first pauses are too short to see.
func (s *shop) awaitBreaker(ctx context.Context, state client.BreakerState) error {
	for {
		q, err := s.conn.Queue(ctx, orders.Email)
		if err == nil && min(q.Breaker.State, client.BreakerOpen) == state {
			return nil
		}
		if err := sleep(ctx, pollTime); err != nil {
			return fmt.Errorf("waiting until the breaker is %v: it is %v: %w", state, q.Breaker.State, err)
		}
	}
}
