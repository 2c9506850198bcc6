package fsm

// Hollow returns a state with the position, the version and the users of s, but without queues,
// topics and sessions. It holds the place of a state whose memory is needed, so that nothing mistakes
// the node for one of a new cluster, which is open to all. No entry may be applied to it.
func Hollow(s *State) *State {
	h := New(s.group)
	h.version, h.index, h.clock, h.digest, h.access = s.version, s.index, s.clock, s.digest, s.access
	h.layout, h.generation = s.layout, s.generation
	return h
}
