package suite

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/load"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	doorRounds = 3

	idlePolls      = 5000
	idlePollQueues = 500
	idlePollWait   = 20 * time.Second // the longest of SQS
)

// doors is a run of the benchmark of the doors. It has nodes of its own, with --api.
type doors struct {
	*quiet
	apis []string // of each node
}

// Doors compares HTTP, SQS and SNS with client.Take, and measures what idle long polls cost. Like Run
// it returns the figures by name.
func Doors(ctx context.Context, o Options) (map[string]float64, error) {
	figures := map[string]float64{}
	return figures, inDir(o.withDefaults(), func(o Options) error { return measureDoors(ctx, o, figures) })
}

func measureDoors(ctx context.Context, o Options, figures map[string]float64) (err error) {
	addresses := make([]string, quietNodes)
	var apis []string
	for i := range addresses {
		if _, addresses[i], err = ports.Free(); err != nil {
			return err
		}
		apis = append(apis, "http://"+addresses[i])
	}
	o.Dir = filepath.Join(o.Dir, "doors")
	o.argsOf = func(i int) []string { return []string{"--api", addresses[i]} }
	o.Say("starting three nodes with --api in %s", o.Dir)
	return withQuietNodes(ctx, o, figures, func(q *quiet) error {
		d := &doors{q, apis}
		if err := d.polls(ctx); err != nil { // first, so that the nodes have no work left from the load
			return err
		}
		return d.batches(ctx)
	})
}

// batches measures the ways in turns, because the speed of a machine varies, and keeps the
// median of each. The Go client follows the leader, so the doors are those of the leader too.
func (d *doors) batches(ctx context.Context) error {
	ways := []string{load.ByClient, load.ByHTTP, load.BySQS, load.BySNS}
	rates := map[string][]float64{}
	o := load.Options{URL: d.ferry.URL(0), Connections: d.o.Connections, Duration: d.o.Duration}
	for range doorRounds {
		for _, way := range ways {
			leader, _, err := d.ferry.Leader(ctx, d.conn)
			if err != nil {
				return err
			}
			r, err := load.RunBatches(ctx, o, way, d.apis[slices.Index(d.ferry.Nodes(), leader)])
			if err != nil {
				return fmt.Errorf("batches by %s: %w", way, err)
			}
			rates[way] = append(rates[way], r.PerSecond)
		}
	}
	median := func(way string) float64 { return slices.Sorted(slices.Values(rates[way]))[doorRounds/2] }
	for _, way := range ways {
		ratio := median(way) / max(median(load.ByClient), 1)
		d.set("batches_"+way+"_per_s", median(way))
		if way != load.ByClient {
			d.set("ratio_batches_"+way, ratio)
		}
		counted := "published, taken and acked"
		if way == load.BySNS {
			counted = fmt.Sprintf("copies taken and acked, %d of each published message", load.Subscribers)
		}
		d.o.Say("%-4s batches of %d, %s: %.0f/s %s; ratio to client.Take %.2f",
			way, load.BatchSize, api.Count(d.o.Connections, "connection"), median(way), counted, ratio)
	}
	return nil
}

// polls compares nodes that have idle long polls with the same nodes without them.
func (d *doors) polls(ctx context.Context) error {
	var without, with cost
	p := load.Polls{Count: idlePolls, Queues: idlePollQueues, Wait: idlePollWait, APIs: d.apis}
	err := p.Run(ctx, load.Options{URL: d.ferry.URL(0)},
		func() (err error) { without, err = d.idleCost(ctx); return err },
		func() (err error) { with, err = d.idleCost(ctx); return err })
	if errors.Is(err, errNoCPU) {
		d.o.Say("     %v", err)
		return nil
	}
	if err != nil {
		return err
	}
	d.setCost("idle", without)
	d.setCost("idle_polls", with)
	d.o.Say("%d idle long polls of %v on %d queues: %d log entries, and %.1f %% of a core for all three nodes; without them: %d and %.1f %%",
		p.Count, p.Wait, p.Queues, with.entries, 100*with.core, without.entries, 100*without.core)
	return nil
}
