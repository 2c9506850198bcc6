package dispatch

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The workers of a held queue get room before its producers (hold.go). But many workers publish through a
// second connection, which only its user and host connect with the consumer. The state has no hosts, so while
// queues are held, a goroutine asks the nodes for them. Until it has the answer, a publisher counts as a producer.

const (
	workersEvery = 200 * time.Millisecond // the least time between two looks
	workersFor   = 10 * time.Second       // a worker that polls is in the state only while it has a message
	workersMax   = 8192                   // of workers, and of publishers, in one look
)

// origin is the user and host of a session.
type origin struct{ user, host string }

// workers knows the sessions that consume held queues, and their origins. The times are those of the last sight.
type workers struct {
	wake chan struct{} // capacity 1

	mu         sync.Mutex
	publishers map[fsm.Client]bool // that kindOf was asked about since the last look
	hosts      map[api.SessionID]knownHost
	sessions   map[api.SessionID]time.Time
	origins    map[origin]time.Time
}

type knownHost struct {
	name string
	seen time.Time
}

func newWorkers() *workers {
	return &workers{
		wake: make(chan struct{}, 1), publishers: map[fsm.Client]bool{}, hosts: map[api.SessionID]knownHost{},
		sessions: map[api.SessionID]time.Time{}, origins: map[origin]time.Time{},
	}
}

// kindOf returns the kind of a publisher as of the last look, and asks for another look.
func (w *workers) kindOf(c fsm.Client) budget.Publisher {
	defer signal(w.wake)
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.publishers) < workersMax {
		w.publishers[c] = true
	}
	switch {
	case recent(w.sessions[c.Session]):
		return budget.Worker
	case recent(w.origins[origin{c.User, w.hosts[c.Session].name}]):
		return budget.Colleague
	}
	return budget.Producer
}

func recent(seen time.Time) bool { return time.Since(seen) <= workersFor }

// findWorkers keeps d.workers current while publishers ask for it, until the dispatcher closes.
func (d *Dispatcher) findWorkers() {
	for {
		select {
		case <-d.workers.wake:
		case <-d.ctx.Done():
			return
		}
		var found []fsm.Client
		r, _ := d.rooms()
		d.group.View(func(s fsm.View) { found = s.Workers(r.rule(budget.Producer), workersMax) })
		d.workers.update(found, d.o.Hosts(d.ctx, d.workers.unknown(found)))
		select {
		case <-time.After(workersEvery):
		case <-d.ctx.Done():
		}
	}
}

// unknown returns the workers and publishers whose hosts are needed and not known, by node.
func (w *workers) unknown(found []fsm.Client) map[string][]api.SessionID {
	w.mu.Lock()
	defer w.mu.Unlock()
	users := map[string]bool{}
	for _, c := range found {
		users[c.User] = true
	}
	byNode := map[string][]api.SessionID{}
	for _, c := range slices.AppendSeq(slices.Clone(found), maps.Keys(w.publishers)) {
		if host, ok := w.hosts[c.Session]; ok {
			w.hosts[c.Session] = knownHost{host.name, time.Now()}
		} else if c.Node != "" && users[c.User] {
			byNode[c.Node] = append(byNode[c.Node], c.Session)
		}
	}
	clear(w.publishers)
	return byNode
}

// update records the result of a look, and forgets the sessions that are gone.
func (w *workers) update(found []fsm.Client, hosts map[api.SessionID]string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	for id, name := range hosts {
		w.hosts[id] = knownHost{name, now}
	}
	for _, c := range found {
		if !c.Shared { // producers may use a shared session too
			w.sessions[c.Session] = now
		}
		if host, ok := w.hosts[c.Session]; ok {
			w.origins[origin{c.User, host.name}] = now
		}
	}
	maps.DeleteFunc(w.hosts, func(_ api.SessionID, h knownHost) bool { return !recent(h.seen) })
	maps.DeleteFunc(w.sessions, func(_ api.SessionID, seen time.Time) bool { return !recent(seen) })
	maps.DeleteFunc(w.origins, func(_ origin, seen time.Time) bool { return !recent(seen) })
}
