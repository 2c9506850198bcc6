package client

import (
	"maps"
	"slices"
	"sync"
	"testing"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// fakeShards simulates a cluster with a layout. Each shard is a fakeCluster with the nodes n1 and n2,
// and the connections of main carry the frames of all.
type fakeShards struct {
	*fakeCluster // main

	layout   sync.Mutex
	id       [16]byte // of the cluster; zero: the nodes have joined none
	revision uint64
	shards   map[uint32]*fakeShard
	names    []route.Assignment
	existing map[string]Durability   // queues and topics that were created
	sessions map[*fakeConn]*fakeConn // the connection as the shard of its session sees it
	queries  []transport.Query
	controls []transport.Control
	pending  int // replies to ControlPlaceName that are still to say Pending
}

type fakeShard struct {
	*fakeCluster
	about transport.ShardInfo
}

const (
	billing = 1 // the group of the shard with the names billing.>
	memory  = 7 // the group of the shard "memory"
)

// newFakeShards returns a cluster without a layout.
func newFakeShards(t *testing.T) *fakeShards {
	s := &fakeShards{id: [16]byte{1}, shards: map[uint32]*fakeShard{}, existing: map[string]Durability{}, sessions: map[*fakeConn]*fakeConn{}}
	s.fakeCluster = s.addShard(t, route.Main, api.MainShard, DurabilityDisk).fakeCluster
	s.hook = s.take
	return s
}

// withBilling returns a cluster in which n1 leads main, and n2 the shard billing.
func withBilling(t *testing.T) (*fakeShards, *fakeShard) {
	s := newFakeShards(t)
	return s, s.createBilling(true)
}

func (s *fakeShards) createBilling(announce bool) (b *fakeShard) {
	s.change(announce, func() {
		b = s.addShard(s.t, billing, "billing", DurabilityDisk)
		b.leader = "n2"
		s.names = append(s.names, route.Assignment{Pattern: "billing.>", Groups: []uint32{billing}})
	})
	return b
}

func (s *fakeShards) addShard(t *testing.T, group uint32, name string, d Durability) *fakeShard {
	shard := &fakeShard{newFakeCluster(t, "n1", "n2"), transport.ShardInfo{Group: group, Name: name, Durability: d}}
	shard.verdict = func(op transport.Op, payload []byte) *transport.Result { return s.judge(shard, op, payload) }
	s.shards[group] = shard
	return shard
}

// change makes a new revision of the layout.
func (s *fakeShards) change(announce bool, edit func()) {
	s.layout.Lock()
	edit()
	s.revision++
	changed := packed{transport.LayoutChanged{Revision: s.revision}}
	s.layout.Unlock()
	for _, fc := range s.conns() {
		if announce {
			fc.send(transport.OpLayout, 0, changed)
		}
	}
}

// assign gives a name to a shard, and does not announce that.
func (s *fakeShards) assign(name string, group uint32) {
	s.change(false, func() { s.names = append(s.names, route.Assignment{Pattern: name, Groups: []uint32{group}}) })
}

func (s *fakeShards) conns() []*fakeConn {
	return read(s.fakeCluster, func() (all []*fakeConn) {
		for _, n := range s.nodes {
			all = slices.AppendSeq(all, maps.Keys(n.conns))
		}
		return all
	})
}

func locked[T any](s *fakeShards, get func() T) T {
	s.layout.Lock()
	defer s.layout.Unlock()
	return get()
}

func (s *fakeShards) shard(group uint32) *fakeShard {
	return locked(s, func() *fakeShard { return s.shards[group] })
}

func (s *fakeShards) asked(kind string) []transport.Query {
	return locked(s, func() []transport.Query {
		return slices.DeleteFunc(slices.Clone(s.queries), func(q transport.Query) bool { return q.Kind != kind })
	})
}

// owner returns the shard of a name. The layout is locked.
func (s *fakeShards) owner(name string) *fakeShard {
	return s.shards[route.NewTable(s.names).Owner(name)]
}

// packed sends any body.
type packed struct{ body any }

func (p packed) AppendTo(dst []byte) []byte { return append(dst, transport.Marshal(p.body)...) }

func (s *fakeShards) take(fc *fakeConn, f transport.Frame) bool {
	switch f.Op {
	case transport.OpPing, transport.OpPong:
		return false
	case transport.OpHello:
		s.hello(fc, f)
	case transport.OpQuery:
		s.answerQuery(fc, f)
	case transport.OpControl:
		s.control(fc, f)
	default:
		s.forward(fc, f)
	}
	return true
}

func (s *fakeShards) hello(fc *fakeConn, f transport.Frame) {
	var hello transport.Hello
	s.must(hello.Decode(f.Payload))
	if !hello.Routes {
		s.t.Error("the client does not say that it routes")
	}
	ok := transport.HelloOK{
		Version: 1, Node: fc.node.name, FrameMax: transport.FrameMax, HeartbeatMs: 2000, MachineVersion: versionKnown,
		Nodes:  []transport.NodeInfo{{Node: "n1", ClientAddr: "n1:7700"}, {Node: "n2", ClientAddr: "n2:7700"}},
		Layout: locked(s, func() uint64 { return s.revision }), ClusterID: locked(s, func() [16]byte { return s.id }),
	}
	for group, shard := range locked(s, func() map[uint32]*fakeShard { return maps.Clone(s.shards) }) {
		g := shard.info()
		g.Group = group
		ok.Groups = append(ok.Groups, g)
	}
	fc.send(transport.OpHelloOK, f.Stream, ok)
}

// forward gives a frame to the shard of the connection's session.
func (s *fakeShards) forward(fc *fakeConn, f transport.Frame) {
	var open transport.Open
	var attach transport.Attach
	switch f.Op {
	case transport.OpOpen:
		s.must(open.Decode(f.Payload))
	case transport.OpAttach:
		s.must(attach.Decode(f.Payload))
	}
	to := locked(s, func() *fakeConn {
		if shard := s.shards[open.Group+attach.Group]; s.sessions[fc] == nil && shard != nil {
			s.sessions[fc] = &fakeConn{node: shard.nodes[fc.node.addr], t: fc.t, handles: map[uint32]fakeHandle{}}
		}
		return s.sessions[fc]
	})
	if to == nil {
		fc.answer(f.Stream, transport.Result{Code: api.CodeNotFound})
		return
	}
	shard := to.node.cluster
	if hook := read(shard, func() func(*fakeConn, transport.Frame) bool { return shard.hook }); shard == s.fakeCluster || hook == nil || !hook(to, f) {
		if shard.info().Leader == "" {
			fc.answer(f.Stream, transport.Result{Code: api.CodeNoLeader})
			return
		}
		to.take(f)
	}
}

// judge refuses the names that a shard does not own, and creates queues and topics.
func (s *fakeShards) judge(shard *fakeShard, op transport.Op, payload []byte) *transport.Result {
	name, d, creates := s.nameIn(op, payload)
	s.layout.Lock()
	defer s.layout.Unlock()
	has, exists := s.existing[name]
	switch {
	case name == "":
	case s.owner(name) != shard:
		return &transport.Result{Code: api.CodeUnsupported, Cause: api.CauseOtherShard, Value: s.revision}
	case op == transport.OpQueueCreate && exists && has != d && decoded[transport.QueueCreate](s, payload).IfMissing:
		return &transport.Result{Code: api.CodeDuplicate, Cause: api.CauseSettings}
	case creates && exists && has != d:
		return &transport.Result{Code: api.CodeConflict, Cause: api.CauseSettings}
	case creates && d != shard.about.Durability:
		return &transport.Result{Code: api.CodeConflict, Cause: api.CauseDurability}
	case creates:
		s.existing[name] = d
	case op == transport.OpQueueDelete:
		delete(s.existing, name)
	}
	return nil
}

// nameIn returns the queue or topic of an operation, or "".
func (s *fakeShards) nameIn(op transport.Op, payload []byte) (name string, d Durability, creates bool) {
	switch op {
	case transport.OpQueueCreate:
		m := decoded[transport.QueueCreate](s, payload)
		return m.Queue, m.Durability, true
	case transport.OpTopicCreate:
		m := decoded[transport.TopicCreate](s, payload)
		return m.Topic, m.Durability, true
	case transport.OpSubscribe:
		m := decoded[transport.Subscribe](s, payload)
		return m.Queue, m.Durability, true
	case transport.OpPublish:
		name = decoded[transport.Publish](s, payload).Queue
	case transport.OpConsume:
		name = decoded[transport.Consume](s, payload).Queue
	case transport.OpRequest:
		name = decoded[transport.Request](s, payload).Queue
	case transport.OpAmend:
		name = decoded[transport.Amend](s, payload).Queue
	case transport.OpQueuePurge:
		name = decoded[transport.QueuePurge](s, payload).Queue
	case transport.OpQueueChange:
		name = decoded[transport.QueueChange](s, payload).Queue
	case transport.OpQueueDelete:
		name = decoded[transport.QueueDelete](s, payload).Queue
	case transport.OpCommit:
		if m := decoded[transport.Commit](s, payload); len(m.Publishes) > 0 {
			name = m.Publishes[0].Queue
		}
	}
	return name, 0, false
}

func decoded[T any, P interface {
	*T
	Decode([]byte) error
}](s *fakeShards, payload []byte) (m T) {
	s.must(P(&m).Decode(payload))
	return m
}

func (s *fakeShards) answerQuery(fc *fakeConn, f transport.Frame) {
	q := decoded[transport.Query](s, f.Payload)
	s.layout.Lock()
	s.queries = append(s.queries, q)
	owner := s.owner(q.Name)
	d, exists := s.existing[q.Name]
	list := transport.ShardList{Revision: s.revision, Routes: slices.Clone(s.names)}
	for _, shard := range s.shards {
		list.Shards = append(list.Shards, shard.about)
	}
	s.layout.Unlock()
	reply := transport.QueryReply{Group: owner.about.Group}
	switch {
	case q.Kind == transport.QueryShards:
		reply.Body = transport.Marshal(list)
	case owner.info().Leader == "":
		fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeNoLeader, "no leader is known"))
		return
	case q.Kind == transport.QueryTopic && !exists:
		fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeNotFound, "no such topic"))
		return
	case q.Kind == transport.QueryQueue:
		reply.Body = transport.QueueReply{Name: q.Name, DeadLetter: "any", Shard: owner.about.Name, Durability: d}.AppendTo(nil)
	case q.Kind == transport.QueryConsumers && q.After == "":
		reply.Body = transport.Marshal(transport.ConsumerList{Consumers: []transport.ConsumerInfo{{ID: 9}}, More: true})
	case q.Kind == transport.QueryConsumers:
		reply.Body = transport.Marshal(transport.ConsumerList{Consumers: []transport.ConsumerInfo{{ID: 4, Group: billing}}, More: q.After == "9"})
	default:
		reply.Body = read(owner.fakeCluster, func() []byte { return owner.query(f.Payload) })
	}
	if q.Partial {
		reply.Missing = []string{"billing"}
	}
	fc.send(transport.OpQueryReply, f.Stream, reply)
}

func (s *fakeShards) control(fc *fakeConn, f transport.Frame) {
	c := decoded[transport.Control](s, f.Payload)
	if s.info().Leader == "" {
		fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeNoLeader, "no leader is known"))
		return
	}
	s.layout.Lock()
	defer s.layout.Unlock()
	s.controls = append(s.controls, c)
	if c.Kind != transport.ControlPlaceName {
		fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{})
		return
	}
	var p transport.NamePlacement
	s.must(transport.Unmarshal(c.Body, &p))
	if _, exists := s.existing[p.Name]; exists {
		fc.send(transport.OpError, f.Stream, transport.Errorf(api.CodeInUse, "it exists"))
		return
	}
	if s.pending--; s.pending < 0 {
		s.release(p.Name)
		s.revision++
		if p.Durability == DurabilityMemory {
			if s.shards[memory] == nil {
				s.addShard(s.t, memory, api.MemoryShard, DurabilityMemory)
			}
			s.names = append(s.names, route.Assignment{Pattern: p.Name, Groups: []uint32{memory}, Implicit: true})
		}
	}
	reply := transport.ShardReply{Revision: s.revision, Pending: s.pending >= 0}
	fc.send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: transport.Marshal(reply)})
}

// release removes an assignment. The layout is locked.
func (s *fakeShards) release(pattern string) {
	s.names = slices.DeleteFunc(s.names, func(a route.Assignment) bool { return a.Pattern == pattern })
}
