package finding

import (
	"context"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
)

const (
	outagePoll  = 500 * time.Millisecond
	outageMin   = 900 * time.Millisecond // an election makes nodes unhealthy for a shorter time
	outageShown = 10 * time.Minute
)

// Outages remembers the last outage of each other node. A node that crashes and is restarted at
// once is back before the next sample.
type Outages struct {
	mu    sync.Mutex
	nodes map[string]outage // by server ID; only members that were healthy once
}

type outage struct {
	since       time.Time // start of the current outage; zero: the node is healthy
	from, until time.Time // of the last outage that lasted for outageMin
}

// Watch asks the connected node until ctx ends. The node answers without asking other nodes.
func (o *Outages) Watch(ctx context.Context, conn *client.Conn) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(outagePoll):
		}
		if c, err := status.StaleClusterOf(ctx, conn); err == nil && len(c.Groups) > 0 {
			o.update(c.Members(), c.Node, time.Now())
		}
	}
}

func (o *Outages) update(members []client.MemberInfo, self string, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	next := make(map[string]outage, len(members))
	for _, m := range members {
		x, known := o.nodes[m.ServerID]
		switch {
		case m.Healthy || m.Node == self:
			x.since = time.Time{}
		case !known: // it is still starting
			continue
		case x.since.IsZero():
			x.since = now
		case now.Sub(x.since) >= outageMin:
			x.from, x.until = x.since, now
		}
		next[m.ServerID] = x
	}
	o.nodes = next
}

// Findings returns the recent outages of the nodes that are healthy in a sample. OfCluster
// reports the other nodes.
func (o *Outages) Findings(members []client.MemberInfo, now time.Time) (all []Finding) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, m := range members {
		if x := o.nodes[m.ServerID]; m.Healthy && now.Sub(x.until) < outageShown {
			length := words.About((x.until.Sub(x.from) + outagePoll).Round(time.Second))
			all = append(all, Finding{Harm: Degraded, Key: "outage " + m.ServerID, Link: clusterPage,
				kind: kind{"outage", "nodes were unavailable in the last minutes"}, subject: words.Name(m.Node),
				Title:  "Node " + m.Node + " was unavailable for about " + length,
				Aside:  "it returned " + words.Ago(now.Sub(x.until)),
				Remedy: "If you did not restart it, look for the cause in its log.", Command: remedy.Ferry("cluster status")})
		}
	}
	return all
}
