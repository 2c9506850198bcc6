package definitions

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/ferrymq/ferrymq/client"
)

// ExportOptions are the options of Export.
type ExportOptions struct {
	Prefix string // see Document.Prefix
}

// Export returns the definitions of a cluster, as far as the user may see them. Only an administrator
// gets the shards. The Notes name the definitions that are paused or stopped, and those that are left
// out because the user may see only a part of them.
func Export(ctx context.Context, conn *client.Conn, o ExportOptions) (*Document, error) {
	if err := checkPrefix(o.Prefix); err != nil {
		return nil, &Error{Mistakes: []Mistake{{Text: err.Error()}}, cause: client.ErrInvalid}
	}
	// The function selects the queues whose labels are all read: an export needs those of every queue.
	s, err := load(ctx, conn, o.Prefix, func(string) bool { return true })
	if err != nil {
		return nil, err
	}
	d := &Document{Prefix: o.Prefix}
	if !s.user.Admin {
		d.SeenBy = s.user.Name // so that no other user prunes what this one could not see
	}
	if o.Prefix == "" && !s.user.Admin {
		d.Notes = append(d.Notes, fmt.Sprintf("user %s is no administrator: the shards are left out, and so is each name without a right", s.user.Name))
	}
	d.Shards, d.Queues, d.Topics = exported(d, s.shards), exported(d, s.queues), exported(d, s.topics)
	d.Exchanges, d.Bindings, d.Schedules = exported(d, s.exchanges), exported(d, s.bindings), exported(d, s.schedules)
	d.Histories = exported(d, s.histories)
	// Without entries these two lists stay nil, because an empty list would make Apply prune all vhosts or policies.
	if vhosts := exported(d, s.vhosts); len(vhosts) > 0 {
		d.Vhosts = vhosts
	}
	if policies := exported(d, s.policies); len(policies) > 0 {
		d.Policies = policies
	}
	return d, nil
}

// exported returns the definitions of one kind that belong in a file, ordered by name. It leaves out
// those that are not managed (see standing), such as temporary queues. It adds a note to d for each
// definition that is paused, stopped, or partly hidden from the user.
func exported[T any, P definition[T]](d *Document, have map[string]*existing[T]) []T {
	all := []T{}
	for _, name := range slices.Sorted(maps.Keys(have)) {
		x := have[name]
		switch s := P(&x.def).subject(); x.standing {
		case partlyShown:
			d.Notes = append(d.Notes, fmt.Sprintf("%v is left out: %s", s, hiddenPart(s)))
		case managed:
			all = append(all, x.def)
			if x.paused {
				d.Notes = append(d.Notes, fmt.Sprintf("%v is paused, which the file does not say", s))
			}
			// Each says why the definition, or the forwarding of its dead letters, does not work. It is "" if it
			// does.
			for _, why := range []string{x.stopped, x.stoppedTarget} {
				if why != "" {
					d.Notes = append(d.Notes, about(s, "", why))
				}
			}
		}
	}
	return all
}

// hiddenPart says why a definition is partlyShown.
func hiddenPart(s subject) string {
	if s.kind == kindSchedule {
		return "the user may not see its message"
	}
	return "the user has no right on a name in it"
}
