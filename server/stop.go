package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/transport"
)

// abandonTimeout bounds the closing of a failed node, whose stores may hang.
const abandonTimeout = 3 * time.Second

// handOverTimeout bounds the transfer of leadership.
const handOverTimeout = 3 * time.Second

// goodbyeTimeout bounds the announcement in gossip that this node leaves.
const goodbyeTimeout = time.Second

// ErrOutdatedMajority ends a node whose leader lacks confirmed entries. It has an exit code.
var ErrOutdatedMajority = cluster.ErrOutdatedMajority

// failureOf returns the error of the process for the end of the cluster part.
func failureOf(err error) error {
	switch {
	case errors.Is(err, cluster.ErrRemoved), errors.Is(err, cluster.ErrRebuild), errors.Is(err, ErrOutdatedMajority),
		errors.Is(err, cluster.ErrNameInUse), errors.Is(err, cluster.ErrCorruptState):
		return err
	case errors.Is(err, store.ErrDataLost):
		return asRebuild(err)
	default:
		return fmt.Errorf("%w: %w", ErrStorage, err)
	}
}

// shutDown transfers leadership, disconnects the clients, finishes running requests and
// closes all parts.
func (n *node) shutDown() error {
	ctx, cancel := context.WithTimeout(context.Background(), n.conf.ShutdownTimeout)
	defer cancel()
	n.mux.Handle(transport.KindClient, nil)
	n.handOver(ctx)
	if err := n.broker.Drain(ctx); err != nil {
		// Unfinished requests get an unknown outcome.
		n.log.Warn("not all requests were finished in time", "error", err)
	}
	n.sayGoodbye(ctx)
	return n.close()
}

// sayGoodbye announces in gossip that this node leaves. Other nodes would detect it
// anyway, so an error does not matter. The last node always gets one.
func (n *node) sayGoodbye(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, goodbyeTimeout)
	defer cancel()
	if err := n.gossip.Leave(ctx); err != nil {
		n.log.Debug("leaving gossip", "error", err)
	}
}

// handOver transfers the leadership of all groups if another node can take it.
func (n *node) handOver(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	var transfers sync.WaitGroup
	defer transfers.Wait()
	for _, g := range n.cluster.Groups() {
		if _, self := g.Leader(); !self {
			continue
		}
		transfers.Go(func() {
			_, err := n.admin().Control(ctx, transport.Control{Kind: cluster.ControlTransferLeader, Group: g.ID()})
			if err != nil {
				n.log.Warn("leadership was not transferred", "group", g.ID(), "error", err)
			}
		})
	}
}

// abandon closes a failed node as far as possible within abandonTimeout.
func (n *node) abandon() error {
	closed := make(chan error, 1)
	go func() { closed <- n.close() }()
	t := time.NewTimer(abandonTimeout)
	defer t.Stop()
	select {
	case err := <-closed:
		return err
	case <-t.C:
		return errors.New("it did not close in time")
	}
}

// close closes all started parts, the last one first.
func (n *node) close() error {
	var errs []error
	if n.mux != nil {
		n.mux.Handle(transport.KindClient, nil)
	}
	if n.watched != nil {
		close(n.quit)
		<-n.watched
	}
	if n.cluster != nil {
		errs = append(errs, n.cluster.Close())
	}
	if n.broker != nil {
		errs = append(errs, n.broker.Close())
	}
	if n.gossip != nil {
		errs = append(errs, n.gossip.Close())
	}
	if n.mux != nil {
		errs = append(errs, n.mux.Close())
		<-n.served
	}
	return errors.Join(errs...)
}
