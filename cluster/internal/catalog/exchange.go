package catalog

import (
	"context"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Every node needs the newest layout and users, and must know the leader of each shard, also of shards of
// which it has no replica. So each node sends a Summary to each connected node every second, and gets one
// back. A summary has the sender's revisions, the shards that it leads, and its capacity.
//
// The layout and the users themselves are sent only to a node that is known to lack them. For example,
// node A has layout 7 and node B has layout 5. If B asks, the reply of A has layout 7. If A asks, it
// learns from the reply that B is behind, and sends layout 7 in a second request.

// Request is the kind of request in which two nodes exchange a Summary.
const Request = "catalog"

const (
	compareEvery   = time.Second // with each node; a leader also reports each change at once
	compareTimeout = 2 * time.Second
	lookEvery      = 250 * time.Millisecond // at the local replicas
)

// Summary is the body of Request and of its reply.
type Summary struct {
	Layout uint64       // revision
	Users  uint64       // revision
	Boot   uint64       // as in the PeerHello of the sender
	Serial uint64       // rises when Leads changes during that boot
	Leads  []Lead       // the shards that the sender leads
	Copy   command.Copy `body:"required"` // the parts that the receiver is known to lack

	Capacity *layout.Capacity
}

// summary returns the summary of this node. other is the last summary of the receiver, or nil if that is
// unknown. The result includes the layout and the users if other shows that the receiver lacks them.
func (c *Catalog) summary(other *Summary) Summary {
	own, capacity := c.refresh(), c.o.Capacity() // own reports the shards that this node leads
	now := c.Current()
	s := Summary{
		Layout: now.Layout.Revision, Users: now.Access.Rules.Revision(),
		Boot: c.o.Peers.Boot(), Serial: own.serial, Leads: own.leads, Capacity: &capacity,
	}
	if other != nil {
		s.Copy = *now.CopyFor(other.Layout, other.Users)
	}
	return s
}

// receive takes the summary of another node.
func (c *Catalog) receive(from string, s *Summary) error {
	if len(s.Copy.Layout)+len(s.Copy.Access) > 0 {
		theirs, err := fsm.ReadCatalog(&s.Copy)
		if err != nil {
			return transport.Errorf(api.CodeInvalid, "the catalog of node %s: %v", from, err)
		}
		_ = c.Offer(theirs) // it logs the error
	}
	now := c.Current()
	// The sender leads a shard, and this node now has all that the sender has. So this node's catalog is not merely
	// an old one from its file (Confirmed).
	if leadsAny(now.Layout, s.Leads) && now.Layout.Revision >= s.Layout && now.Access.Rules.Revision() >= s.Users {
		c.confirmed.Store(true)
	}
	c.setLeads(from, report{boot: s.Boot, serial: s.Serial, leads: s.Leads, capacity: s.Capacity, at: time.Now()})
	return nil
}

func (c *Catalog) onSummary(_ context.Context, from string, theirs Summary) (Summary, error) {
	if err := c.receive(from, &theirs); err != nil {
		return Summary{}, err
	}
	return c.summary(&theirs), nil
}

// Compare brings the catalogs of this node and another one to the newer revisions. With the
// name of this node, it is Refresh.
func (c *Catalog) Compare(ctx context.Context, node string) error {
	if node == c.o.Node {
		c.Refresh()
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	var last *Summary
	for range 2 { // the second request has the parts that the first reply lacks
		ours := c.summary(last)
		theirs, err := link.Ask[Summary, Summary](ctx, c.o.Peers, node, Request, ours)
		if err == nil {
			err = c.receive(node, &theirs)
		}
		// No second request is needed unless the other node is behind.
		if err != nil || (theirs.Layout >= ours.Layout && theirs.Users >= ours.Users) {
			return err
		}
		last = &theirs
	}
	return nil
}

// Spread is Compare with all connected nodes.
func (c *Catalog) Spread(ctx context.Context) {
	c.Refresh()
	if c.Layout().Exists() {
		c.CompareAll(ctx)
	}
}

// CompareAll is like Spread, but also asks in a cluster without a layout, to learn the capacities.
func (c *Catalog) CompareAll(ctx context.Context) {
	var asked sync.WaitGroup
	for _, l := range c.o.Peers.Links() {
		asked.Go(func() { _ = c.Compare(ctx, l.Hello().Node) }) // Run tries again
	}
	asked.Wait()
}

// contact is the state of Run for one link.
type contact struct {
	busy   bool      // a request is under way
	at     time.Time // of the last request
	serial uint64    // Summary.Serial of this node at that request
}

// Run compares the catalog with all connected nodes until ctx ends. A slow node delays no other.
func (c *Catalog) Run(ctx context.Context) {
	var asked sync.WaitGroup
	defer asked.Wait()
	contacts := make(map[*link.Link]contact)
	done := make(chan *link.Link)
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		var look <-chan time.Time // stays nil without a layout: only Wake starts the next round then
		if own := c.refresh(); c.Layout().Exists() {
			look = tick.C
			// The map is built anew, which drops the links that have closed.
			known := contacts
			contacts = make(map[*link.Link]contact, len(known))
			for _, l := range c.o.Peers.Links() {
				x := known[l]
				// A link has one request at a time. The next is due when this node's leads have changed, or after
				// compareEvery.
				if !x.busy && (x.serial != own.serial || time.Since(x.at) >= compareEvery) {
					x = contact{busy: true, at: time.Now(), serial: own.serial}
					asked.Go(func() { c.contact(ctx, l, done) })
				}
				contacts[l] = x
			}
		}
		select {
		case l := <-done:
			x := contacts[l]
			x.busy = false
			contacts[l] = x
		case <-c.wake:
		case <-look:
		case <-ctx.Done():
			return
		}
	}
}

// contact compares the catalog over one link, and then tells Run that the link is free again.
func (c *Catalog) contact(ctx context.Context, l *link.Link, done chan<- *link.Link) {
	if err := c.Compare(ctx, l.Hello().Node); err != nil {
		c.o.Logger.Debug("could not compare the layout and the users", "peer", l.Hello().Node, "error", err)
	}
	select {
	case done <- l:
	case <-ctx.Done():
	}
}
