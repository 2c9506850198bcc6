package definitions

import (
	"fmt"
	"maps"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// placement says which shard has the name of a queue, topic or exchange, now or after a plan. A plan needs
// this model to refuse a file before it changes anything: for example, both ends of a binding must be in
// one shard, and an existing queue cannot move to another.
//
// A pattern, such as "orders.>" or a whole name, is assigned to a shard or to a family. A family is a set
// of shards that were created together, such as jobs-0 and jobs-1, its members. A name that matches no
// pattern is in main. An assignment is implicit if the cluster has made it by itself, to put a memory
// queue, topic or exchange into the shard "memory", or if it puts a history beside its source.
//
// After a change of the assignments, call seal before shardOf.
type placement struct {
	shards   []place             // by group, which is the number of a shard in table; the first is main
	groups   map[string][]uint32 // the groups of a shard (one) or of a family (all members), by its name
	assigned map[string]string   // the shard or family of each pattern
	implicit map[string]bool     // the patterns that are assigned only for a memory queue, topic or exchange, or a history
	table    route.Table         // as of the last call of seal
}

// place is one shard.
type place struct {
	name       string
	family     string // its own name if it has none
	durability client.Durability
}

// placementOf returns the placement of a cluster.
func placementOf(s *state) *placement {
	p := &placement{groups: map[string][]uint32{}, assigned: map[string]string{}, implicit: map[string]bool{}}
	p.addShard(&Shard{Name: api.MainShard})
	for _, x := range s.shards {
		// s.shards has entries for a family and for its members. Adding the family adds the members, so skip them.
		if i := s.layout.Named(x.def.Name)[0]; i.Family == "" || i.Family == x.def.Name {
			p.addShard(&x.def)
		}
	}
	for _, x := range s.shards {
		for _, pattern := range p.patternsOf(&x.def) {
			p.assigned[pattern] = x.def.Name
		}
	}
	for _, i := range s.layout.Shards {
		for _, name := range i.MemoryNames {
			// MemoryNames are the implicit assignments. Skip a name that no queue, topic or exchange has any more,
			// because the cluster is about to remove its assignment.
			if s.queues[name] != nil || s.topics[name] != nil || s.exchanges[name] != nil {
				p.assigned[name], p.implicit[name] = i.Name, true
			}
		}
	}
	for name, shard := range s.historyShards {
		p.assigned[name], p.implicit[name] = shard, true
	}
	p.seal()
	return p
}

// addShard adds a shard or family without its names, unless it is known.
func (p *placement) addShard(x *Shard) {
	if p.groups[x.Name] != nil {
		return
	}
	for i := range max(x.Count, 1) {
		group, name := uint32(len(p.shards)), x.Name
		p.groups[x.Name] = append(p.groups[x.Name], group)
		if x.Count > 1 {
			name = memberName(x.Name, i)
			p.groups[name] = []uint32{group}
		}
		p.shards = append(p.shards, place{name, x.Name, x.Durability})
	}
}

func memberName(family string, i int) string { return fmt.Sprintf("%s-%d", family, i) }

// familyOf returns the family of a known shard, or else its name.
func (p *placement) familyOf(name string) string {
	if groups := p.groups[name]; groups != nil {
		return p.shards[groups[0]].family
	}
	return name
}

// isPart reports whether a name is that of main or of a member of a family. A file cannot create such a
// shard by itself, and can only assign names and users to it.
func (p *placement) isPart(name string) bool {
	return name == api.MainShard || p.familyOf(name) != name
}

// patternsOf returns the patterns that a definition assigns to its shard. A shard or family "jobs" also gets
// "jobs.>", its own prefix, unless the definition turns that off. Main and the members of a family get no prefix.
func (p *placement) patternsOf(x *Shard) []string {
	if x.NoOwnPrefix || p.isPart(x.Name) {
		return x.Names
	}
	return append([]string{ownPrefix(x.Name)}, x.Names...)
}

// release removes the assignments of a shard, except the implicit ones, which the cluster makes and removes itself.
func (p *placement) release(shard string) {
	maps.DeleteFunc(p.assigned, func(pattern, to string) bool { return to == shard && !p.implicit[pattern] })
}

// placeInMemory places the name of a new memory queue, topic or exchange as the cluster will.
func (p *placement) placeInMemory(name string) {
	// The cluster leaves a name alone if it has an assignment of its own, or is in a memory shard already.
	if p.assigned[name] == "" && p.shardOf(name).durability != client.DurabilityMemory {
		p.addShard(&Shard{Name: api.MemoryShard, ShardSettings: client.ShardSettings{Durability: client.DurabilityMemory}})
		p.assigned[name], p.implicit[name] = api.MemoryShard, true
	}
}

// isImplicit reports whether the cluster itself assigns a name to the shard "memory", because of its durability.
func (p *placement) isImplicit(name string) bool { return p.implicit[name] }

// seal rebuilds the table that shardOf uses from the assignments.
func (p *placement) seal() {
	var all []route.Assignment
	for pattern, shard := range p.assigned {
		all = append(all, route.Assignment{Pattern: pattern, Groups: p.groups[shard]})
	}
	p.table = route.NewTable(all)
}

// shardOf returns the shard that has a name, by the assignments at the last call of seal.
func (p *placement) shardOf(name string) place { return p.shards[p.table.Owner(name)] }
