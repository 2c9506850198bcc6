package broker

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
)

// A leader with an alarm refuses publishes for the whole cluster, although most alarms
// concern a single node: its disk, its memory or its lag. A leader with a warning
// accepts publishes, but may delay them or fail soon. A leader that is low on disk holds
// queues for which a majority has room. In all cases leadership moves to
// a voter in better health. If there is none, it stays.
//
// watchHealth looks once a second. When such a state has lasted for relieveAfter, relieve asks the
// other nodes how well they would lead, and transfers the leadership to the healthiest. A node tries that
// at most once in relieveEvery, so that leadership does not keep moving among unhealthy nodes.

// health is how well a node can lead a group.
type health uint8

const (
	healthy   health = iota
	degraded         // it has a warning
	lowOnDisk        // see budget.Share.LowOnDisk
	refusing         // it has an alarm
)

// isLowOnDisk reports whether a voter of a group that this node leads is low on disk.
func (m *monitor) isLowOnDisk(rep *replica, node string) bool {
	return slices.Contains(m.o.Budget.Of(rep.id).LowNodes(), node)
}

func (m *monitor) healthOf(rep *replica, node string, alarms, warnings []string) health {
	switch {
	case len(alarms) > 0:
		return refusing
	case m.isLowOnDisk(rep, node):
		return lowOnDisk
	case len(warnings) > 0:
		return degraded
	}
	return healthy
}

const (
	relieveEvery    = time.Minute      // leadership moves at most once in this time
	relieveLowEvery = 10 * time.Second // the same for a leader that is low on disk, to which it does not move back
	relieveAfter    = 2 * time.Second  // an alarm or a warning has to last this long
	relieveLook     = time.Second      // between two checks; also the timeout of askWrites
	relieveTimeout  = 5 * time.Second  // of the questions and of the transfer

	controlTransfer = "transfer-leader" // a transport.Control

	// requestAlarms asks a node for the alarms and warnings that it would have as
	// the leader of a group: alarmsRequest -> alarmsReply.
	requestAlarms = "alarms"
)

type alarmsRequest struct {
	Group uint32
}

type alarmsReply struct {
	Alarms   []string
	Warnings []string
}

// watchHealth checks the writes of the logs, and moves leaderships away from this node while it
// is not healthy.
func (m *monitor) watchHealth(ctx context.Context) {
	tick := time.NewTicker(relieveLook)
	defer tick.Stop()
	began := make(map[*replica]int64) // when the alarm or warning was first seen; broker time
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		var sampling sync.WaitGroup // a frozen node costs one timeout, and not one for each shard
		for _, rep := range m.replicas.all() {
			sampling.Go(func() { m.sampleWrites(ctx, rep) })
		}
		sampling.Wait()
		// Forget the replicas that this node no longer has.
		maps.DeleteFunc(began, func(rep *replica, _ int64) bool { return m.replicas.get(rep.id) != rep })
		for _, rep := range m.replicas.all() {
			now := m.now()
			if m.ownHealth(rep) == healthy {
				delete(began, rep)
				continue
			}
			if _, seen := began[rep]; !seen {
				began[rep] = now
			}
			last := rep.health.relieved.Load() // the last attempt to move leadership from or to this node; 0: never
			hasLasted := now-began[rep] >= int64(relieveAfter)
			every := relieveEvery
			if m.isLowOnDisk(rep, m.o.Node) {
				every = relieveLowEvery
			}
			movedRecently := last != 0 && now-last < int64(every)
			if hasLasted && !movedRecently && m.relieve(ctx, rep) {
				rep.health.relieved.Store(now)
			}
		}
	}
}

// ownHealth returns the health of this node as the leader. It returns healthy if a transfer makes no sense:
// if this node does not lead, or if the shard is short of memory on any of its replicas (budget.OfMemory). Every
// leader would refuse publishes for such a shortage.
func (m *monitor) ownHealth(rep *replica) health {
	if !rep.leads() || m.o.Budget.Shortage(rep.id)&budget.OfMemory != 0 {
		return healthy
	}
	return m.healthOf(rep, m.o.Node, alarmNames(rep.dispatcher.Status().Alarms), m.warnings(rep))
}

// relieve transfers the leadership to the healthiest node, if that is healthier than this
// one. It reports whether it tried a node.
func (m *monitor) relieve(ctx context.Context, rep *replica) (tried bool) {
	ctx, cancel := context.WithTimeout(ctx, relieveTimeout)
	defer cancel()
	var nodes [refusing][]string // by health, the best first; a refusing node is never better
	own := m.ownHealth(rep)
	for _, node := range m.candidates(ctx, rep, own) {
		if h, known := m.healthAt(ctx, rep, node); known && h < own {
			nodes[h] = append(nodes[h], node)
		}
	}
	for _, node := range slices.Concat(nodes[:]...) {
		tried = true
		// For the log. They are read before the transfer, while this node still leads.
		alarms, warnings := alarmNames(rep.dispatcher.Status().Alarms), m.warnings(rep)
		_, err := m.o.Admin.Control(ctx, transport.Control{Kind: controlTransfer, Group: rep.id, Node: node})
		if err == nil {
			rep.health.disk.Transferred() // the comparison of disks limits how often it moves leadership
			m.log.Warn("leadership moved to a healthier node", "group", rep.id, "to", node, "alarms", alarms, "warnings", warnings, "low_on_disk", own == lowOnDisk)
			return true
		}
		m.log.Warn("leadership could not move to a healthier node", "group", rep.id, "asked", node, "alarms", alarms, "warnings", warnings, "error", err)
	}
	return tried
}

// candidates returns the nodes that relieve asks. For an alarm, little disk space or too many open files, any
// successor will do. The remaining warning is a slow disk, and then the nodes must be faster.
func (m *monitor) candidates(ctx context.Context, rep *replica, own health) (nodes []string) {
	if own > degraded || m.hasWarning(rep, warningOpenFiles) {
		return successors(m.o, rep.id)
	}
	// The warning slow_disk has two causes: the writes are slow in themselves (SlowLog), or only slower than those
	// of other nodes. In the second case the comparison has found the faster nodes already.
	slow, last := rep.group.SlowLog() // last has this node's write times in the last period
	if !slow {
		return rep.health.disk.Successors(time.Now())
	}
	for _, r := range m.askWrites(ctx, rep) {
		// The other node must write at least twice as fast. A node without a measurement has 0, and passes.
		if 2*r.Period.Median.Took <= last.Median.Took {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// successors returns the other nodes that may lead a group: with a layout, those whose replicas vote and stay.
func successors(o *Options, group uint32) (nodes []string) {
	if hasLayout(o) {
		for _, s := range o.Catalog.Shards().Shards {
			if s.Group == group {
				// A voter that is not in Nodes is about to lose its replica.
				nodes = slices.DeleteFunc(slices.Clone(s.Voters), func(node string) bool { return !slices.Contains(s.Nodes, node) })
			}
		}
	} else {
		for _, x := range o.Peers.Nodes() {
			nodes = append(nodes, x.Node)
		}
	}
	return slices.DeleteFunc(nodes, func(node string) bool { return node == o.Node })
}

// healthAt asks a node how well it would lead.
func (m *monitor) healthAt(ctx context.Context, rep *replica, node string) (h health, known bool) {
	body, err := m.o.Peers.Request(ctx, node, requestAlarms, transport.Marshal(&alarmsRequest{Group: rep.id}))
	if err != nil {
		return refusing, false // it cannot be reached
	}
	var reply alarmsReply
	if err := transport.Unmarshal(body, &reply); err != nil {
		return refusing, false
	}
	return m.healthOf(rep, node, reply.Alarms, reply.Warnings), true
}

// onAlarms answers an alarmsRequest. If this node has no alarm, the asking leader probably hands it the leadership
// next. That is noted as a transfer, so that this node does not pass it on within relieveEvery.
func (m *monitor) onAlarms(body []byte) ([]byte, error) {
	var q alarmsRequest
	if err := transport.Unmarshal(body, &q); err != nil {
		return nil, err
	}
	rep, err := m.replicas.find(q.Group)
	if err != nil {
		return nil, err
	}
	reply := alarmsReply{Alarms: alarmNames(rep.dispatcher.AlarmsAsLeader()), Warnings: m.warnings(rep)}
	if len(reply.Alarms) == 0 {
		rep.health.relieved.Store(m.now())
	}
	return transport.Marshal(&reply), nil
}
