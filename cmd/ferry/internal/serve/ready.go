package serve

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/config"
)

var (
	errCatchesUp = errors.New("this node is catching up")
	errNoVote    = errors.New("this node is not a voter yet")
)

// readyTimeout bounds the requests to this node and to the leader.
const readyTimeout = time.Second

// catchUp stores the index that each group must reach before this node is ready: the
// leader's commit index at the first check. Later a node is always a few entries
// behind, which does not make it unready.
type catchUp struct {
	mu     sync.Mutex
	target map[uint32]uint64
	done   map[uint32]bool
}

// ready implements Supervisor.Ready.
func (n *node) ready(asVoter bool) error {
	if err := n.cluster.NotReady(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	for _, g := range n.cluster.Groups() {
		if err := n.caughtUp.check(ctx, n.admin(), g); err != nil {
			return err
		}
	}
	if !asVoter {
		return nil
	}
	if !n.cluster.Votes() {
		return errNoVote
	}
	return n.cluster.Unfit()
}

func (c *catchUp) check(ctx context.Context, a admin, g *cluster.Group) error {
	c.mu.Lock()
	done, target := c.done[g.ID()], c.target[g.ID()]
	c.mu.Unlock()
	if done {
		return nil
	}
	own, err := a.stats(ctx, a.node.Name(), g.ID())
	if err != nil {
		return fmt.Errorf("this node does not report its progress: %w", err)
	}
	if target == 0 {
		leader, _ := g.Leader()
		of, err := a.stats(ctx, leader.Leader, g.ID())
		if err != nil {
			return fmt.Errorf("the leader does not report its progress: %w", err)
		}
		if own.LastIndex > of.LastIndex {
			return fmt.Errorf("this node is at entry %d of group %d, ahead of its leader at %d", own.LastIndex, g.ID(), of.LastIndex)
		}
		target = of.CommitIndex
	}
	reached := target > 0 && own.AppliedIndex >= target
	c.mu.Lock()
	c.target[g.ID()], c.done[g.ID()] = target, reached || c.done[g.ID()] // another check may have been faster
	c.mu.Unlock()
	if !reached {
		return fmt.Errorf("%w: group %d has applied %d of %d", errCatchesUp, g.ID(), own.AppliedIndex, target)
	}
	return nil
}

// readyPoll is the time between two checks of a node that has not been ready yet.
const readyPoll = 100 * time.Millisecond

// announceReady logs one line as soon as the node is ready, in the sense of /readyz. It gives up
// when ended is closed.
func (s *Supervisor) announceReady(ended <-chan struct{}) {
	tick := time.NewTicker(readyPoll)
	defer tick.Stop()
	for s.Ready(false) != nil {
		select {
		case <-tick.C:
		case <-ended:
			return
		}
	}
	s.log.Info("ready for clients", "url", clientURL(s.conf), "console", s.ConsoleURL())
}

// clientURL returns the URL at which clients reach the node.
func clientURL(c *config.Config) string {
	if c.TLSCert != "" {
		return "ferrys://" + c.AdvertiseClient
	}
	return "ferry://" + c.AdvertiseClient
}
