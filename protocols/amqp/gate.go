package amqp

import "sync"

// gate lets goroutines wait for conditions that others change.
type gate struct {
	mu      sync.Mutex
	changed chan struct{} // nil while none waits
}

// await waits until open returns true, and returns false if stop is closed first.
func (g *gate) await(stop <-chan struct{}, open func() bool) bool {
	for !open() {
		changed := g.next()
		if open() {
			break
		}
		select {
		case <-changed:
		case <-stop:
			return false
		}
	}
	return true
}

func (g *gate) next() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.changed == nil {
		g.changed = make(chan struct{})
	}
	return g.changed
}

// notify is called after a condition has changed.
func (g *gate) notify() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}
