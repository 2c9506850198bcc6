package layout

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// Every node acts on the layout, so an inconsistent one must never be stored. Parse, and through it
// Seal, call check, which verifies that:
//
//   - the layout has a revision, and its first shard is main;
//   - no list is longer than its limit;
//   - nodes, shards and assignments of names are sorted, and none is there twice;
//   - each node that a shard lists exists, and so does each shard that a name is assigned to;
//   - the generations of each shard agree with each other (see Shard).

// Limits of a layout, beside those in package api.
const (
	MaxNodes   = 255
	MaxRemoved = 256 // data directories that are remembered
)

// ErrLimit means that a layout has too many nodes, shards or names.
var ErrLimit = errors.New("a limit of the cluster is reached")

// CheckWord returns why a text cannot be the name of a shard or zone, or nil. kind is
// "shard" or "zone".
func CheckWord(kind, name string) error {
	if name == "" || len(name) > api.MaxShardNameBytes {
		return fmt.Errorf("the name of a %s has 1 to %d bytes, not %d", kind, api.MaxShardNameBytes, len(name))
	}
	for i := range len(name) {
		if !api.NameByte(name[i]) || name[i] == '.' || name[0] == '-' {
			return fmt.Errorf("%s %q: use only A-Z a-z 0-9 _ - and do not begin with -", kind, name)
		}
	}
	return nil
}

// check returns the first invariant that the layout breaks.
func (l *Layout) check() error {
	if l.Revision == 0 || len(l.Shards) == 0 || l.Shards[0].Group != route.Main {
		return errors.New("the layout has no revision, or no shard main")
	}
	for _, check := range []func() error{l.checkCounts, l.checkNodes, l.checkShards, l.checkNames} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

// ImplicitNames counts the names that were assigned only to create a memory queue or topic.
func (l *Layout) ImplicitNames() (implicit int) {
	for _, a := range l.Names {
		if a.Implicit {
			implicit++
		}
	}
	return implicit
}

func (l *Layout) checkCounts() error {
	for _, c := range []struct {
		n, most int
		of      string
	}{
		{len(l.Nodes), MaxNodes, "nodes"},
		{len(l.Removed), MaxRemoved, "removed nodes"},
		{len(l.Shards), api.MaxShards, "shards"},
		{len(l.Names), api.MaxAssignments, "assigned names and prefixes"},
		{l.ImplicitNames(), api.MaxImplicitAssignments, "memory queues and topics outside of the prefixes of memory shards"},
	} {
		if c.n > c.most {
			return fmt.Errorf("%w: at most %d %s", ErrLimit, c.most, c.of)
		}
	}
	return nil
}

func (l *Layout) checkNodes() error {
	for i, n := range l.Nodes {
		if n.Name == "" || n.Folder == "" || (i > 0 && l.Nodes[i-1].Name >= n.Name) {
			return fmt.Errorf("node %q of the layout has no folder, or is out of order", n.Name)
		}
		if n.Zone != "" {
			if err := CheckWord("zone", n.Zone); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *Layout) checkShards() error {
	for i := range l.Shards {
		s := &l.Shards[i]
		if err := CheckWord("shard", s.Name); err != nil {
			return err
		}
		// listed has the planned and the leaving nodes. It is sorted, so that Compact below finds duplicates.
		listed := s.Listed()
		slices.Sort(listed)
		switch {
		case s.Group >= l.NextGroup, i > 0 && l.Shards[i-1].Group >= s.Group:
			return fmt.Errorf("shard %s has the number %d, which is out of order", s.Name, s.Group)
		case len(l.Named(s.Name)) > 1: // Named also finds the shards of a family with this name
			return fmt.Errorf("several shards have the name %s", s.Name)
		case s.Durability > api.DurabilityMemory, s.Replicas < 0:
			return fmt.Errorf("shard %s has an unknown durability, or wants %d replicas", s.Name, s.Replicas)
		// A generation is numbered by the revision that began it, and has a founder exactly until it is opened.
		case s.Opened > s.Generation, s.Generation > l.Revision, s.IsFounding() != (s.Founder != ""):
			return fmt.Errorf("shard %s has the generations %d and %d, and the founder %q", s.Name, s.Opened, s.Generation, s.Founder)
		case len(s.Nodes) == 0, len(slices.Compact(slices.Clone(listed))) != len(listed):
			return fmt.Errorf("shard %s has no node, or one twice", s.Name)
		case slices.ContainsFunc(listed, func(node string) bool { return l.Node(node) == nil }):
			return fmt.Errorf("shard %s has a node that is not in the cluster", s.Name)
		}
	}
	return nil
}

func (l *Layout) checkNames() error {
	unknown := func(group uint32) bool { return l.Shard(group) == nil }
	for i, a := range l.Names {
		if err := checkAssignment(a); err != nil {
			return err
		}
		if len(a.Groups) == 0 || slices.ContainsFunc(a.Groups, unknown) || (i > 0 && l.Names[i-1].Pattern >= a.Pattern) {
			return fmt.Errorf("%q has no shard, or is out of order", a.Pattern)
		}
	}
	// A handover has the assignments that are about to change. One without groups is valid there: it removes the
	// assignment.
	if l.Handover != nil {
		for _, a := range l.Handover.Changes {
			if err := checkAssignment(a); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkAssignment checks the pattern of an assignment. Only a prefix can be spread over several shards.
func checkAssignment(a route.Assignment) error {
	if _, wildcard := route.Prefix(a.Pattern); !wildcard && len(a.Groups) > 1 {
		return fmt.Errorf("%q is one name, and cannot be spread over several shards: name one of them", a.Pattern)
	}
	return route.CheckPattern(a.Pattern)
}
