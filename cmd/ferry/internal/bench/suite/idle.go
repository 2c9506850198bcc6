package suite

import (
	"context"
	"errors"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// quiet is a run with three nodes of its own, so that it can measure them while no message moves.
type quiet struct {
	suite
	conn *client.Conn
}

const quietNodes = 3

// withQuietNodes starts the nodes, and calls f when they have settled.
func withQuietNodes(ctx context.Context, o Options, figures map[string]float64, f func(*quiet) error) (err error) {
	q := &quiet{suite: suite{o: o, figures: figures}}
	o.nodes = quietNodes
	if q.ferry, err = startNodes(ctx, o); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopNodes(q.ferry)) }()
	starting, cancel := context.WithTimeout(ctx, startMax)
	defer cancel()
	if q.conn, err = client.Dial(starting, q.ferry.URL(0)); err != nil {
		return err
	}
	defer q.conn.Close()
	if err := q.ferry.Settled(starting, q.conn); err != nil {
		return err
	}
	return f(q)
}

// cost is what all nodes together have done while no message moved.
type cost struct {
	entries uint64
	core    float64 // share of one core
}

// setCost sets the figures of a cost.
func (q *quiet) setCost(name string, c cost) {
	q.set(name+"_entries", float64(c.entries))
	q.set(name+"_core_share", c.core)
}

// idleCost lets the nodes come to rest for the duration of a measurement, and measures twice as long.
func (q *quiet) idleCost(ctx context.Context) (cost, error) {
	var index [2]uint64
	var cpu [2]float64
	var at [2]time.Time
	for i := range 2 {
		select {
		case <-time.After(time.Duration(i+1) * q.o.Duration):
		case <-ctx.Done():
			return cost{}, ctx.Err()
		}
		_, group, err := q.ferry.Leader(ctx, q.conn)
		if err != nil {
			return cost{}, err
		}
		if cpu[i], err = cpuSeconds(q.ferry); err != nil {
			return cost{}, err
		}
		index[i], at[i] = group.CommitIndex, time.Now()
	}
	return cost{index[1] - index[0], (cpu[1] - cpu[0]) / at[1].Sub(at[0]).Seconds()}, nil
}
