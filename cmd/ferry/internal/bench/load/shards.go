package load

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// plannedQueue is a queue that a run creates.
type plannedQueue struct {
	name       string
	durability client.Durability
}

// planQueues returns the new queues of a run: one for each shard of the options, if they name any.
func planQueues(ctx context.Context, c *client.Conn, o Options) (queues []plannedQueue, err error) {
	if len(o.Shards) == 0 {
		for range max(o.Queues, 1) {
			queues = append(queues, plannedQueue{randomName(), o.Durability})
		}
		return queues, nil
	}
	layout, err := c.Shards(ctx)
	if err != nil {
		return nil, err
	}
	if queues, err = queuesIn(layout, o.Shards); err == nil && len(queues) > o.Connections {
		err = fmt.Errorf("--connections: %d cannot load %d shards, because each publishes to one", o.Connections, len(queues))
	}
	return queues, err
}

// queuesIn returns an unused name in each of the shards. The name of a family stands for all its shards.
func queuesIn(layout client.ShardLayout, shards []string) (queues []plannedQueue, err error) {
	owners := routesOf(layout)
	for _, name := range shards {
		named := layout.Named(name)
		if len(named) == 0 {
			return nil, fmt.Errorf("--shard: there is no shard %q; see ferry shard list", name)
		}
		for _, s := range named {
			queue := nameIn(owners, s)
			if queue == "" {
				return nil, fmt.Errorf("--shard: %s owns no prefix that you may use; create a queue in it, and name that with --queue", s.Name)
			}
			queues = append(queues, plannedQueue{queue, s.Durability})
		}
	}
	return queues, nil
}

func routesOf(layout client.ShardLayout) route.Table {
	var all []route.Assignment
	for _, s := range layout.Shards {
		for _, pattern := range s.Names {
			i := slices.IndexFunc(all, func(a route.Assignment) bool { return a.Pattern == pattern })
			if i < 0 {
				i, all = len(all), append(all, route.Assignment{Pattern: pattern})
			}
			all[i].Groups = append(all[i].Groups, s.Group)
		}
	}
	return route.NewTable(all)
}

// nameTries is how many random names are tried with a prefix. One in 64 belongs to a given shard of
// the largest family.
const nameTries = 4096

// nameIn returns a random name that belongs to a shard, or "" if it finds none.
func nameIn(owners route.Table, s client.ShardInfo) string {
	if s.Group == route.Main || s.Name == api.MemoryShard {
		return randomName()
	}
	for _, pattern := range s.Names {
		prefix, wildcard := route.Prefix(pattern)
		for try := 0; wildcard && try < nameTries; try++ {
			if name := prefix + randomName(); owners.Owner(name) == s.Group {
				return name
			}
		}
	}
	return ""
}

func randomName() string {
	var random [4]byte
	rand.Read(random[:]) // never fails
	return "bench-" + hex.EncodeToString(random[:])
}
