package broker

import (
	"bytes"
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// fakePeers are the links of one node: each frame is handed to the other
// node's broker by a goroutine of the link, in order.
type fakePeers struct {
	t    testing.TB
	node string

	mu    sync.Mutex
	links map[string]*fakeLink
	sent  []transport.Frame // of all links, while recording
	keep  bool
	fault error // for all requests; nil: none
	old   bool  // see announceNoRepeats
}

type fakeLink struct {
	to     *Broker
	frames chan transport.Frame
	cut    chan struct{}
	done   chan struct{}
}

func newFakePeers(t testing.TB, node string) *fakePeers {
	return &fakePeers{t: t, node: node, links: map[string]*fakeLink{}}
}

func (p *fakePeers) Send(ctx context.Context, node string, f transport.Frame) error {
	f.Payload = bytes.Clone(f.Payload) // like a link
	p.mu.Lock()
	l := p.links[node]
	if s := new(transport.PeerSubmit); p.old && f.Op == transport.OpPeerSubmit && s.Decode(f.Payload) == nil {
		s.Repeats = false
		f.Payload = s.AppendTo(nil)
	}
	if p.keep {
		p.sent = append(p.sent, f)
	}
	p.mu.Unlock()
	if l == nil {
		return transport.ErrClosed
	}
	select {
	case l.frames <- f:
		return nil
	case <-l.cut:
		return transport.ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *fakePeers) Request(ctx context.Context, node, kind string, body []byte) ([]byte, error) {
	p.mu.Lock()
	l, fault := p.links[node], p.fault
	p.mu.Unlock()
	if fault != nil {
		return nil, fault
	}
	if l == nil {
		return nil, transport.Errorf(api.CodeNoLeader, "no link to %s", node)
	}
	ctx, replied := context.WithCancel(ctx)
	defer replied()
	return l.to.HandlePeerRequest(ctx, kind, body)
}

// announceNoRepeats makes the node forward commands like the last release.
func (p *fakePeers) announceNoRepeats() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.old = true
}

// refuse makes all requests fail.
func (p *fakePeers) refuse(err error) {
	p.mu.Lock()
	p.fault = err
	p.mu.Unlock()
}

func (p *fakePeers) Nodes() []transport.NodeInfo {
	return []transport.NodeInfo{{Node: "a", ClientAddr: "a:7700"}, {Node: "b", ClientAddr: "b:7700"}}
}

// connect opens the link between two nodes.
func connect(a, b *fakePeers, brokerA, brokerB *Broker) {
	a.up(b.node, brokerB)
	b.up(a.node, brokerA)
	brokerA.PeerUp(b.node)
	brokerB.PeerUp(a.node)
}

// disconnect closes the link. Frames in transit are lost.
func disconnect(a, b *fakePeers, brokerA, brokerB *Broker) {
	a.down(b.node)
	b.down(a.node)
	brokerA.PeerDown(b.node)
	brokerB.PeerDown(a.node)
}

func (p *fakePeers) up(node string, to *Broker) {
	l := &fakeLink{to: to, frames: make(chan transport.Frame, 4), cut: make(chan struct{}), done: make(chan struct{})}
	p.mu.Lock()
	p.links[node] = l
	p.mu.Unlock()
	from := p.node
	go func() {
		defer close(l.done)
		for {
			select {
			case f := <-l.frames:
				to.PeerFrame(from, f)
			case <-l.cut:
				return
			}
		}
	}()
}

func (p *fakePeers) down(node string) {
	p.mu.Lock()
	l := p.links[node]
	delete(p.links, node)
	p.mu.Unlock()
	if l != nil {
		close(l.cut)
		<-l.done
	}
}

// fakeAdmin returns fixed answers.
type fakeAdmin struct {
	info  transport.ClusterInfo
	err   error
	reply []byte // of controls

	mu       sync.Mutex
	controls []transport.Control
}

// leaderReports makes the status of the cluster show a machine version for group 0.
func leaderReports(v command.Version) func(*Options) {
	return func(o *Options) {
		o.Admin = &fakeAdmin{info: transport.ClusterInfo{Groups: []transport.GroupStatus{{MachineVersion: uint16(v)}}}}
	}
}

func (a *fakeAdmin) Status(_ context.Context, stale bool) (transport.ClusterInfo, error) {
	return a.info, a.err
}

func (a *fakeAdmin) Control(_ context.Context, c transport.Control) (transport.QueryReply, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.controls = append(a.controls, c)
	return transport.QueryReply{Body: a.reply}, a.err
}

// record keeps the frames that are sent from now on.
func (p *fakePeers) record() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keep, p.sent = true, nil
}

// recorded decodes the recorded frames with an op.
func recorded[T any, P interface {
	*T
	Decode([]byte) error
}](p *fakePeers, op transport.Op) (all []T) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.sent {
		if f.Op == op {
			var m T
			require.NoError(p.t, P(&m).Decode(f.Payload))
			all = append(all, m)
		}
	}
	return all
}

// generationShift is the position of the generation in the number of a forwarded command.
const generationShift = 40
