package check

import "github.com/ferrymq/ferrymq/jepsen/history"

// Unique checks that a shard gives no ID to two messages and no token to two leases, in any of
// its queues. That must also hold when it has lost its log.
type Unique struct {
	Floor int64 // of IDs, and of tokens
}

func (Unique) Name() string { return "unique" }

// Check takes time linear in the operations.
func (u Unique) Check(run *history.Run) Verdict {
	v := NewVerdict(u.Name(), "")
	ids, tokens := map[history.LogPosition]*history.Op{}, map[lease]*history.Op{}
	for i := range run.Ops {
		o := &run.Ops[i]
		id := o.ID
		if o.Kind == history.Publish && o.Outcome == history.OK && o.Code != CodeDuplicate {
			id = o.At
		} else if o.Kind != history.Deliver {
			continue
		}
		if id == (history.LogPosition{}) { // AMQP clients see none
			continue
		}
		if first := ids[id]; first == nil {
			ids[id] = o
		} else if first.Key != o.Key {
			v.Add(KindIdentity, o.Call, "ID %s is of two messages: %s, and %s", id, first, o)
		}
		if o.Token == 0 {
			continue
		}
		if first := tokens[lease{id.Group, o.Token}]; first == nil {
			tokens[lease{id.Group, o.Token}] = o
		} else if first.ID != id || first.Queue != o.Queue || first.Consumer != o.Consumer || first.Attempt != o.Attempt {
			v.Add(KindToken, o.Call, "one token is of two leases: %s, and %s", first, o)
		}
	}
	v.Saw("ids", int64(len(ids)), u.Floor)
	v.Saw("tokens", int64(len(tokens)), u.Floor)
	return v.Done()
}
