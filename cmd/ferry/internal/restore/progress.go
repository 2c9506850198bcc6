package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// shards are the shards of the cluster that gets the messages.
type shards struct {
	byGroup map[uint32]client.ShardInfo
	owners  route.Table
}

func shardsOf(l client.ShardLayout) shards {
	s := shards{byGroup: map[uint32]client.ShardInfo{}}
	groups := map[string][]uint32{}
	for _, x := range l.Shards {
		s.byGroup[x.Group] = x
		for _, pattern := range slices.Concat(x.Names, x.MemoryNames) {
			groups[pattern] = append(groups[pattern], x.Group)
		}
	}
	var all []route.Assignment
	for pattern, of := range groups {
		all = append(all, route.Assignment{Pattern: pattern, Groups: of})
	}
	s.owners = route.NewTable(all)
	return s
}

// progressQueue has the position of a restore in one shard.
type progressQueue struct {
	name       string
	durability client.Durability // that of the shard, so a crash undoes the position together with the messages
	assignTo   string            // the shard that has its name only during the restore, or ""
}

// progressBeside returns a progress queue in the shard of a queue. It prefers a name that needs no
// assignment, which takes the right admin. A repetition of the restore with the ID gets the same one.
func (s shards) progressBeside(queue, id string) progressQueue {
	group := s.owners.Owner(queue)
	shard := s.byGroup[group]
	p := progressQueue{name: "restore." + id, durability: shard.Durability}
	if group != route.Main {
		p.name = fmt.Sprintf("%s.%d", p.name, group)
	}
	switch below := queue + ".restore." + id; {
	case group == route.Main && s.owners.Owner(p.name) == group:
	case s.owners.Owner(below) == group && len(below+api.DeadLetterSuffix) <= api.MaxNameBytes:
		p.name = below
	case shard.Name != api.MemoryShard: // that one gets the name with the creation
		p.assignTo = shard.Name
	}
	return p
}

// create creates the queue with its first message, unless a restore has done that.
func (p progressQueue) create(ctx context.Context, conn *client.Conn) error {
	if p.assignTo != "" {
		if _, err := conn.AssignNames(ctx, p.assignTo, p.name); err != nil {
			return fmt.Errorf("the queue that records the progress must be in shard %s: %w", p.assignTo, err)
		}
	}
	if _, err := conn.CreateQueueIfMissing(ctx, p.name, client.QueueSettings{FailureLimit: client.FailureLimitUnlimited,
		Retry: client.RetryPolicy{Kind: client.RetryImmediate}, Dedup: client.MaxDedup, DedupCapacity: 1, Durability: p.durability}); err != nil {
		return err
	}
	info, err := conn.Queue(ctx, p.name)
	if err != nil || info.Published > 0 {
		return err
	}
	first := position{}.marker(tally{})
	first.DedupID = "first" // two commands may begin at once
	_, err = conn.Publish(ctx, p.name, first)
	return err
}

// delete deletes the queue, and releases its name.
func (p progressQueue) delete(ctx context.Context, conn *client.Conn) error {
	err := conn.DeleteQueue(ctx, p.name)
	wasGone := errors.Is(err, client.ErrNotFound)
	if (err == nil || wasGone) && p.assignTo != "" {
		_, err = conn.UnassignNames(ctx, p.assignTo, p.name)
	}
	if wasGone { // an interrupted restore may have released the name too
		return nil
	}
	return err
}

// deleteProgress deletes the progress queues. That of the journal is the last one, and says until then that the
// others are not needed.
func (r *Restore) deleteProgress(ctx context.Context) error {
	j := r.journal
	var used []progressQueue
	for _, x := range r.runs {
		if x.progress == j.queue {
			j.exists = true
		} else {
			used = append(used, x.progress)
		}
	}
	if len(used) > 1 || (len(used) == 1 && j.exists) {
		j.published = true
		if err := j.write(ctx, r.conn); err != nil && !isRefusal(err) {
			return err
		}
	}
	if j.exists {
		used = append(used, j.queue)
	}
	for _, p := range used {
		if err := p.delete(ctx, r.conn); err != nil {
			r.o.Note("All messages were handled, but the queue %s could not be deleted: %v", p.name, err)
			if p != j.queue && j.exists && !isRefusal(err) {
				return err
			}
		}
	}
	return nil
}
