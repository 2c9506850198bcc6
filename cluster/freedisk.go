package cluster

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A leader must refuse publishes before the disks that its group needs are full, because a majority with
// full disks could not even commit the acks that free space. But a single full follower must not stop the
// group. So the leader regularly asks the other replicas for their free disk space, which is the number of
// bytes that they may write before their disk alarm. From the replies it makes a diskVerdict:
//
//   - The needed followers are those that complete the leader's majority: of the voters that keep up, the
//     ones with the most free space. If too few keep up, all voters are needed.
//   - If a needed follower has no free space, the leader refuses publishes.
//   - The other followers are spare. A spare follower may pause when its disk is full (pause.go).
//   - If any replica is short of memory, the leader refuses publishes too.
//   - A leader cannot pause, so its own disk always counts. A voter whose disk is nearly full while a majority
//     has room is low on disk, and should not lead. The broker then moves the leadership.
//
// For example, leader a has the followers b with 10 GiB free and c with none. Then b is needed, c is spare
// and pauses, and publishes go on. If b fills up too, publishes are refused.

// FreeDisk is how many more bytes a replica may write to its disk.
type FreeDisk = snapshot.FreeDisk

// Space watches the memory and the disk space of a replica. The replicas of a node divide both through a
// budget, in which each has a share. Space reports to its share what the replica uses, and on a leader also
// the shortages of the other replicas.
type Space struct {
	g     *Group
	share *budget.Share

	pause  pause        // stops the writes of a follower with a full disk
	bodies atomic.Int64 // bytes of the bodies of its messages, as last measured

	verdict atomic.Pointer[diskVerdict] // the last one; empty on a follower
	leads   chan struct{}               // signals that this node has become the leader
}

// Space returns the watcher of the group's memory and disk space.
func (g *Group) Space() *Space { return &g.space }

// UnderWay returns the bytes that the replica will write even if no further message is published:
// the bodies that are only in memory, the next snapshot, and a log in memory when the node stops.
func (s *Space) UnderWay() int64 {
	logged, size := s.g.snapshots.Sizes()
	if s.g.opts.Memory {
		size += logged
	}
	return s.g.fsm.unsaved.Load() + size
}

// Tight reports whether the replica is paused, or its disk is so full that a leader would soon hold queues.
func (s *Space) Tight() bool { return s.pause.on.Load() || s.share.Sizes().Slack.Tight }

const (
	// A leader asks the other replicas for their free space before publishes at fillRate could have used it
	// up, within these bounds.
	fillRate     = 1 << 30 // bytes a second
	diskPollMin  = 50 * time.Millisecond
	diskPollMax  = time.Second
	diskPollWait = 500 * time.Millisecond

	// A voter keeps up if it has the entries that its leader had so long ago, or at most twice as long.
	keepsUpWithin = 2 * time.Second
)

// open is called before the other parts of the group are made.
func (s *Space) open(g *Group) {
	o := &g.opts
	s.g, s.leads = g, make(chan struct{}, 1)
	// After its start, a replica counts as spare for a while, so it may pause before a leader has asked it.
	s.pause.space, s.pause.spareUntil = s, time.Now().Add(spareFor)
	s.verdict.Store(&diskVerdict{})
	s.share = o.Budget.NewShare(o.ID, o.Memory, budget.Sizes{Bodies: o.BodyBytes, Snapshot: o.SnapshotBytes, Trailing: o.TrailingBytes})
}

// start joins the budget and starts the goroutines. Only a group with links to other nodes can ask them.
func (s *Space) start() {
	s.share.Join()
	s.g.loops.Go(s.measure)
	if s.g.opts.AsksForFreeDisk && s.g.opts.Peers != nil {
		s.g.loops.Go(s.watchOthers)
	}
}

// freeDisk returns the part of the node's free disk space that this replica may use. OfOthers is the rest,
// which the replica leaves to the other shards of the node.
func (s *Space) freeDisk() FreeDisk {
	free := s.g.opts.FreeDisk()
	own := s.share.FreeDisk(free.BeforeAlarm)
	free.BeforeAlarm, free.OfOthers = own, free.BeforeAlarm-own
	return free
}

// measure reports the replica's usage to the budget, until the group closes.
func (s *Space) measure() {
	defer s.share.Leave()
	var was budget.Shortage
	for wait := time.Duration(0); chans.Pause(s.g.ctx, wait); {
		var u budget.Usage
		s.g.View(func(v fsm.View) {
			u = budget.Usage{Messages: int64(v.MessageMemory()), Histories: int64(v.HistoryMemory() + v.DeathsAhead()), Ahead: int64(v.DeathsAhead()),
				Bodies: int64(v.Bodies().Held()), Stored: int64(v.Bodies().Bytes()), Queues: v.QueueMemory()}
		})
		s.bodies.Store(u.Stored)
		_, size := s.g.snapshots.Sizes()
		u.Stored += size // the snapshot is on the disk beside the bodies
		u.FreeDisk = s.g.opts.FreeDisk().BeforeAlarm
		wait = s.share.Update(u) // the budget says when to measure again
		s.pause.update(s.share.FreeDisk(u.FreeDisk))
		if is := s.share.Own(); is != was { // an alarm of this replica has begun or ended
			s.g.log.Warn("alarm of a shard on this node", "on", is != 0, "alarms", is.String(), "message_memory", u.Messages, "stored_bytes", u.Stored)
			was = is
		}
	}
}

// watchOthers asks the other replicas for their free space while this node leads. It begins before the first
// entry of the term is committed, because that may need a follower that is paused.
func (s *Space) watchOthers() {
	var replies map[string]FreeDiskReply
	var due dueIndex
	again := time.NewTimer(diskPollMax)
	defer again.Stop()
	for {
		select {
		case <-s.g.ctx.Done():
			return
		case <-s.leads:
		case <-again.C:
		}
		// On a follower, others stays empty. So no node is asked, and the verdict is cleared.
		var others []raft.Server
		if s.g.raft.State() == raft.Leader {
			others = slices.DeleteFunc(slices.Clone(s.g.servers()), func(x raft.Server) bool { return string(x.ID) == s.g.opts.ServerID })
			due.advance(s.g.raft)
		}
		mark := s.share.Mark()
		replies = s.ask(others, replies)
		v := checkFreeDisks(others, replies, due.index)
		if was := s.verdict.Swap(&v); v.anyFull && !maps.Equal(was.needed, v.needed) {
			v.wait = diskPollMin // ask again soon: the question tells each follower whether it is spare
		}
		s.share.SetOthersRoom(mark, v.leastDisk, v.leastMemory)
		s.share.SetOthersHeap(v.leastHeap)
		s.share.SetLowNodes(v.lowNodes(s.share, s.g.opts.Node, s.freeDisk().BeforeAlarm))
		// SetOthers is what makes the leader refuse publishes. It returns the previous set of reasons.
		changed := s.share.SetOthers(v.shortage) ^ v.shortage // the bits that differ from the last verdict
		if changed&budget.Disk != 0 {
			s.g.log.Warn("disk alarm of other nodes", "on", v.shortage&budget.Disk != 0, "room_bytes", v.freeDisks)
		}
		if changed&^budget.Disk != 0 {
			s.g.log.Warn("alarm of a shard on other nodes", "on", v.shortage&^budget.Disk != 0, "alarms", v.alarms)
		}
		if len(others) > 0 && s.share.Sizes().Slack.Tight {
			v.wait = diskPollMin // the log stays until the followers say that they have it
		}
		again.Reset(v.wait)
	}
}

// dueIndex is the entry that a follower must have to count as keeping up. After each keepsUpWithin, next
// becomes the due index, and the leader's last entry becomes next.
type dueIndex struct {
	term        uint64
	index, next uint64
	since       time.Time // when next was the leader's last entry
}

// advance moves the due index on if it is time. A new term starts with the commit index.
func (d *dueIndex) advance(leader *raft.Raft) {
	switch term := leader.CurrentTerm(); {
	case term != d.term:
		*d = dueIndex{term, leader.CommitIndex(), leader.LastIndex(), time.Now()}
	case time.Since(d.since) >= keepsUpWithin:
		*d = dueIndex{term, d.next, leader.LastIndex(), time.Now()}
	}
}

// diskVerdict is what the replies of the other replicas mean for their leader.
type diskVerdict struct {
	shortage budget.Shortage
	anyFull  bool          // a voter has its disk alarm
	wait     time.Duration // until the next question; only for watchOthers

	leastDisk   int64        // that a needed follower has free, before the point at which its alarm would end
	leastMemory *budget.Room // of any replica on a shared node, or nil
	leastHeap   int64        // of any replica that reports one, or 0

	needed  map[string]bool // the nodes that must not pause
	paused  map[string]bool // the nodes that take neither entries nor a snapshot
	stalled []string        // the nodes that are paused, or have no free space and do not keep up
	skipTo  uint64          // an entry that a paused follower must get in a snapshot instead of the log, or 0

	neededFrom uint64 // the first entry that a follower lacks although it keeps up, or 0

	keepUp []string // the other voters that answer and keep up
	count  int      // of the followers in a majority

	freeDisks map[string]int64  // of the voters, by node
	alarms    map[string]string // by node
}

// checkFreeDisks decides whether a leader must refuse publishes, and which followers it needs. A shortage
// of memory counts on any node. A follower with a full disk or log only falls behind, so it counts only if
// the majority needs it: not even acks could be committed without it. due is the index that a follower must
// have to keep up.
func checkFreeDisks(others []raft.Server, replies map[string]FreeDiskReply, due uint64) diskVerdict {
	v := diskVerdict{wait: diskPollMax, leastDisk: math.MaxInt64, needed: map[string]bool{}, paused: map[string]bool{}, freeDisks: map[string]int64{}, alarms: map[string]string{}}
	var voters []string
	withLog := 0 // voters that have answered, and whose log in memory is not full (budget.Snapshots)
	for _, server := range others {
		node := nodeOf(server.ID)
		r, answered := replies[node]
		v.note(node, r)
		// NextIndex is 0 without a reply, which does not count as behind.
		keepsUp := r.NextIndex == 0 || r.NextIndex > due
		if r.Paused || (r.BeforeAlarm == 0 && !keepsUp) {
			v.stalled = append(v.stalled, node)
		} else if r.NextIndex > due {
			v.neededFrom = min(cmp.Or(v.neededFrom, r.NextIndex), r.NextIndex)
		}
		if server.Suffrage != raft.Voter {
			continue
		}
		voters = append(voters, node)
		if !answered {
			continue
		}
		v.freeDisks[node] = r.BeforeAlarm
		v.anyFull = v.anyFull || r.BeforeAlarm == 0
		if r.Shortage&budget.Snapshots == 0 {
			withLog++
		}
		if keepsUp {
			v.keepUp = append(v.keepUp, node)
		}
	}
	// count is how many followers the leader needs for a majority. voters does not include the leader, so count is
	// 1 of 2 followers, and 2 of 3 or 4.
	v.count = (len(voters) + 1) / 2
	// Enough voters have answered for a majority, but too few of them can take more entries.
	if len(v.freeDisks) >= v.count && withLog < v.count {
		v.shortage |= budget.Snapshots
	}
	for _, node := range v.neededOf(voters) {
		v.needed[node] = true
		free, answered := v.freeDisks[node]
		if !answered {
			continue
		}
		v.leastDisk = min(v.leastDisk, free-snapshot.FreeDiskAfterAlarm)
		switch {
		case free == 0:
			v.shortage |= budget.Disk
		case free < fillRate: // it could be full within a second, so ask again before that
			v.wait = min(v.wait, max(time.Duration(free)*time.Second/fillRate, diskPollMin))
		}
	}
	return v
}

// note adds the parts of a reply that count for every replica, also one without a vote.
func (v *diskVerdict) note(node string, r FreeDiskReply) {
	v.shortage |= r.Shortage & budget.OfMemory
	if r.Shortage != 0 {
		v.alarms[node] = r.Shortage.String()
	}
	if r.Memory != nil && (v.leastMemory == nil || r.Memory.Free+r.Memory.Used < v.leastMemory.Free+v.leastMemory.Used) {
		v.leastMemory = r.Memory
	}
	if r.Heap > 0 {
		v.leastHeap = min(cmp.Or(v.leastHeap, r.Heap), r.Heap)
	}
	// Steady is how soon the replica's shortage of memory could begin or end, so ask again by then.
	if r.Steady > 0 {
		v.wait = min(v.wait, max(r.Steady, diskPollMin))
	}
	v.paused[node] = r.Paused && !r.WantsSnapshot // raft must go on sending to a node that wants a snapshot
	if r.WantsSnapshot {
		// Raft sends a snapshot only if its log lacks the follower's next entry. So the leader will cut its log there.
		v.skipTo = max(v.skipTo, r.NextIndex)
	}
}

// neededOf returns the voters that must not pause. Normally these are v.count of the voters that keep up,
// those with the most free space.
func (v *diskVerdict) neededOf(voters []string) []string {
	keepUp, count := v.keepUp, v.count
	slices.SortStableFunc(keepUp, func(a, b string) int { return cmp.Compare(v.freeDisks[b], v.freeDisks[a]) })
	switch {
	case len(keepUp) < count:
		return voters
	// Even the best majority has a full voter, so publishes are refused. Then all voters that keep up write on,
	// because the acks free some space.
	case count > 0 && v.freeDisks[keepUp[count-1]] == 0:
		return keepUp
	}
	return keepUp[:count]
}

// lowNodes returns the voters that are low on disk, in order. own is the free space of the leader.
func (v *diskVerdict) lowNodes(share *budget.Share, leader string, own int64) (low []string) {
	if len(v.keepUp) < v.count {
		return nil
	}
	working := []int64{own}
	for _, node := range v.keepUp {
		working = append(working, v.freeDisks[node])
	}
	slices.Sort(working)
	majority := working[len(working)-1-v.count] // the least free space in the majority that has most
	if share.LowOnDisk(own, majority) {
		low = append(low, leader)
	}
	for node, free := range v.freeDisks {
		if share.LowOnDisk(free, majority) {
			low = append(low, node)
		}
	}
	slices.Sort(low)
	return low
}

// isPaused reports whether a follower of this leader takes neither entries nor a snapshot.
func (s *Space) isPaused(id raft.ServerID) bool { return s.verdict.Load().paused[nodeOf(id)] }

// stalled returns the followers of this leader that fall behind for a full disk.
func (s *Space) stalled() []string { return s.verdict.Load().stalled }

// question returns the request for a follower. A shard that is being founded needs all its replicas to open.
func (s *Space) question(node string) freeDiskRequest {
	shard := s.g.fsm.currentCatalog().Layout.Shard(s.g.opts.ID)
	needed := s.verdict.Load().needed[node] || (shard != nil && shard.IsFounding())
	return freeDiskRequest{OfGroup: true, Group: s.g.opts.ID, Spare: !needed, Bodies: s.bodies.Load()}
}

// answer returns the reply to the leader's question.
func (s *Space) answer(q freeDiskRequest) FreeDiskReply {
	free := s.freeDisk().BeforeAlarm
	s.pause.heard(q)
	s.pause.update(free)
	r := FreeDiskReply{BeforeAlarm: free, Shortage: s.share.Own(), Steady: s.share.Steady(), NextIndex: s.g.raft.LastIndex() + 1,
		Memory: s.share.SharedMemory(), Heap: s.share.HeapCapacity()}
	if s.pause.on.Load() {
		// A paused replica counts as full, whatever is free. It wants a snapshot if the leader's bodies would fit,
		// and leave enough space to resume.
		r.BeforeAlarm, r.Paused, r.WantsSnapshot = 0, true, s.pause.fits(q.Bodies+resumeFreeDisk, free)
	}
	return r
}

// ask returns the replies of the servers that answer, by node. before has the replies of the last round.
func (s *Space) ask(servers []raft.Server, before map[string]FreeDiskReply) map[string]FreeDiskReply {
	ctx, cancel := context.WithTimeout(s.g.ctx, diskPollWait)
	defer cancel()
	replies := make(map[string]FreeDiskReply, len(servers))
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, server := range servers {
		asking.Go(func() {
			node := nodeOf(server.ID)
			r, answered := requestFreeDisk(ctx, s.g.opts.Peers, node, s.question(node))
			if was, known := before[node]; known && was.BeforeAlarm == 0 && r.BeforeAlarm < snapshot.FreeDiskAfterAlarm {
				r.BeforeAlarm = 0 // an alarm ends only when there is a margin again
			}
			mu.Lock()
			defer mu.Unlock()
			if answered {
				replies[node] = r
			}
		})
	}
	asking.Wait()
	return replies
}

// freeDiskRequest asks for the free disk space of a node, or for that of its replica of a group.
type freeDiskRequest struct {
	OfGroup bool // false: the question is about the whole node
	Group   uint32

	Spare  bool  // the leader has a majority without the replica, which may pause
	Bodies int64 // Space.bodies of the leader
}

// FreeDiskReply answers a freeDiskRequest.
type FreeDiskReply struct {
	BeforeAlarm int64           // bytes that it may still write; 0: it has the disk alarm, or is paused
	Shortage    budget.Shortage // of the replica
	Steady      time.Duration   // how soon a shortage of memory could begin or end

	NextIndex     uint64 // of the first entry that the replica lacks
	Paused        bool   // see pause.go
	WantsSnapshot bool   // it is paused, and the leader's messages would fit in the place of its own

	Memory *budget.Room // for messages, if the node has other replicas
	Heap   int64        // see budget.Share.HeapCapacity
}

// serveFreeDisk returns the handler of RequestFreeDisk.
func serveFreeDisk(n *Node) link.RequestHandler {
	o := n.opts.Group.withDefaults()
	return func(_ context.Context, _ string, body []byte) ([]byte, error) {
		var q freeDiskRequest
		if err := transport.Unmarshal(body, &q); err != nil {
			return nil, err
		}
		if g := n.Group(q.Group); q.OfGroup && g != nil {
			return transport.Marshal(new(g.space.answer(q))), nil
		}
		// The answer for the whole node. NextIndex 1 means "no entries", whereas 0 would count as keeping up.
		return transport.Marshal(&FreeDiskReply{BeforeAlarm: o.FreeDisk().BeforeAlarm, NextIndex: 1}), nil
	}
}

// requestFreeDisk sends a freeDiskRequest.
func requestFreeDisk(ctx context.Context, p *Peers, node string, q freeDiskRequest) (_ FreeDiskReply, answered bool) {
	r, err := link.Ask[freeDiskRequest, FreeDiskReply](ctx, p, node, RequestFreeDisk, q)
	return r, err == nil
}

// checkDisk returns an error if this node's disk cannot take size more bytes before its alarm.
func (g *Group) checkDisk(size uint64) error {
	switch node, free := g.opts.Node, g.opts.FreeDisk().BeforeAlarm; {
	case free == 0:
		return transport.Errorf(api.CodeTooLarge, "the disk of node %s has no room: it has the disk alarm", node)
	case uint64(free) < size:
		return transport.Errorf(api.CodeTooLarge, "the disk of node %s has no room: %d bytes are needed, and %d are left before the disk alarm",
			node, size, free)
	}
	return nil
}
