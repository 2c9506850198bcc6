package testkit

import (
	"fmt"
	"slices"
	"sync"

	"github.com/ferrymq/ferrymq/transport"
)

// Links records the events of a node's links. It is a link.Handler. The zero value is ready to use.
type Links struct {
	Hold chan struct{} // PeerFrame waits until it is closed; nil: never

	mu     sync.Mutex
	links  map[string]int // 1 up, 0 down
	order  []string
	frames []transport.Frame
	broken []string
}

func (r *Links) note(what, node string, change int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.order = append(r.order, what+" "+node)
	if r.links == nil {
		r.links = make(map[string]int)
	}
	r.links[node] += change
	if n := r.links[node]; n < 0 || n > 1 {
		r.broken = append(r.broken, fmt.Sprintf("%s %s: %d links", what, node, n))
	}
}

// Changes lists the links that went up and down, in order.
func (r *Links) Changes() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.order)
}

// PeerUp records a new link.
func (r *Links) PeerUp(node string) { r.note("up", node, 1) }

// PeerDown records the end of a link.
func (r *Links) PeerDown(node string) { r.note("down", node, -1) }

// PeerFrame records a frame.
func (r *Links) PeerFrame(node string, f transport.Frame) {
	if r.Hold != nil {
		<-r.Hold
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.links[node] != 1 {
		r.broken = append(r.broken, "a frame of "+node+" while its link is down")
	}
	r.frames = append(r.frames, f)
}

// Frames returns the frames that have arrived.
func (r *Links) Frames() []transport.Frame {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.frames)
}

// Broken lists the events that came in a wrong order.
func (r *Links) Broken() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.broken)
}
