package watch

import (
	"context"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// probeEvery is the interval between two probes of a node.
const probeEvery = 200 * time.Millisecond

// Prober reads the leader and the indexes from every node during the whole run. Each
// of its connections stays at one node.
type Prober struct {
	rec         *history.Recorder
	credentials string

	mu     sync.Mutex
	probes []history.Probe

	stop  context.CancelFunc
	ended sync.WaitGroup
}

// StartProber starts to probe the nodes; urls has their URLs by name.
func StartProber(ctx context.Context, rec *history.Recorder, urls map[string]string, credentials string) *Prober {
	p := &Prober{rec: rec, credentials: credentials}
	ctx, p.stop = context.WithCancel(ctx)
	for name, url := range urls {
		p.ended.Go(func() { p.watch(ctx, name, url) })
	}
	return p
}

func (p *Prober) watch(ctx context.Context, name, url string) {
	var conn *client.Conn
	for conn == nil {
		c, err := client.Dial(ctx, url, client.WithFollowLeader(false), client.WithName("prober"), client.WithCredentials(p.credentials))
		switch {
		case err == nil:
			conn = c
		case ctx.Err() != nil:
			return
		}
	}
	defer conn.Close() // it was never used for messages
	for {
		p.note(probe(ctx, p.rec, conn, name)...)
		// All nodes are asked at the same moments. Otherwise two busy nodes rarely report the same
		// index, and too few digests can be compared.
		select {
		case <-ctx.Done():
			return
		case <-time.After(probeEvery - time.Duration(p.rec.Now())%probeEvery):
		}
	}
}

func (p *Prober) note(x ...history.Probe) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.probes = append(p.probes, x...)
}

// End stops the prober and returns the results.
func (p *Prober) End() []history.Probe {
	p.stop()
	p.ended.Wait()
	return p.probes
}

// probeWithin is the time-out of a probe. A probe without a response is recorded,
// too.
const probeWithin = time.Second

// probe returns a result for each replica of the node, or one with an error.
func probe(ctx context.Context, rec *history.Recorder, conn *client.Conn, name string) (all []history.Probe) {
	ctx, cancel := context.WithTimeout(ctx, probeWithin)
	defer cancel()
	at := rec.Now()
	info, err := conn.Cluster(ctx, client.Stale())
	if err != nil {
		return []history.Probe{{At: at, Node: name, Error: err.Error()}}
	}
	for _, g := range info.Groups {
		if g.Digest != "" {
			all = append(all, history.Probe{At: at, Node: name, Group: g.Group, Leader: g.Leader, Term: g.Term,
				Applied: g.AppliedIndex, Commit: g.CommitIndex, Digest: g.Digest})
		}
	}
	if len(all) == 0 {
		return []history.Probe{{At: at, Node: name, Error: "no group"}}
	}
	return all
}
