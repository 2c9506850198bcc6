package fsm

import (
	"strings"

	"github.com/tidwall/btree"

	"github.com/ferrymq/ferrymq/transport/route"
)

// HasName reports whether a queue or topic has the name.
func (s *View) HasName(name string) bool {
	_, queue := s.names.Get(name)
	_, topic := s.topicNames.Get(name)
	return queue || topic
}

// LeavingName returns a queue or topic whose name the handover in the layout would give to
// another shard, or "" if there is none.
func (s *View) LeavingName() (found string) {
	if s.layout.Handover == nil {
		return ""
	}
	for _, change := range s.layout.Handover.Changes {
		prefix, wildcard := route.Prefix(change.Pattern)
		for _, names := range []*btree.Map[string, uint64]{&s.names, &s.topicNames} {
			names.Ascend(prefix, func(name string, _ uint64) bool {
				if !strings.HasPrefix(name, prefix) {
					return false
				}
				if s.layout.Leaves(name) {
					found = name
				}
				return wildcard && found == ""
			})
			if found != "" {
				return found
			}
		}
	}
	return ""
}

// dropForeign deletes the queues and topics whose names belong to other shards.
func (s *State) dropForeign() (dropped []string, err error) {
	return nil, nil // SHARDS-TODO
}
