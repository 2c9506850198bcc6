package console

import (
	"context"
	"strings"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// originalName returns how AMQP programs know a queue or exchange, or "" if that is its native name.
func originalName(native string, labels map[string]string) string {
	name := vhost.Original(native, labels)
	switch v := vhost.Of(native); {
	case name == native, strings.HasSuffix(native, api.DeadLetterSuffix):
		return ""
	case v != vhost.Default:
		return name + " in vhost " + string(v)
	}
	return name
}

// originalsMax is the most names that originals keeps.
const originalsMax = 10_000

// originals keeps the original names of queues whose native names end with a hash. Each takes a query, which
// a list would otherwise repeat every few seconds. All users share it, because a user who sees the name of a
// queue may read its labels.
type originals struct {
	mu    sync.Mutex
	names map[namedQueue]string
}

type namedQueue struct {
	name string
	id   uint64
}

// of returns the originalName of a queue. If its labels cannot be read, it returns "".
func (o *originals) of(ctx context.Context, c *caller, q *client.QueueInfo) string {
	if !vhost.IsHashed(q.Name) {
		return originalName(q.Name, nil)
	}
	key := namedQueue{q.Name, q.Incarnation}
	if name, known := o.get(key); known {
		return name
	}
	conn, err := c.connected(ctx)
	if err != nil {
		return ""
	}
	labels, err := conn.QueueLabels(ctx, q.Name, client.Stale())
	if err != nil {
		return ""
	}
	name := originalName(q.Name, labels)
	o.set(key, name)
	return name
}

func (o *originals) get(key namedQueue) (name string, known bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	name, known = o.names[key]
	return name, known
}

func (o *originals) set(key namedQueue, name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.names == nil || len(o.names) == originalsMax {
		o.names = map[namedQueue]string{}
	}
	o.names[key] = name
}
