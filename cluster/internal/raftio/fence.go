package raftio

import (
	"encoding/binary"

	"github.com/hashicorp/raft"
)

// The Extensions of an entry have the term that it was proposed in: magic u32, term
// u64, big endian. raft.Apply has no parameter for the term. An entry can wait for
// raft's main loop while this node loses leadership and wins it again. Raft would then
// append it in the new term, before the first entry of that term and with the clocks of
// the old one. Every replica skips such an entry, so it is certainly not applied.
const (
	fenceMagic = 0x46_54_45_31 // "FTE1"
	fenceSize  = 12
)

// Fence returns the Extensions for an entry that is proposed in a term.
func Fence(term uint64) []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, fenceSize), fenceMagic)
	return binary.BigEndian.AppendUint64(b, term)
}

// Skipped reports whether replicas skip the entry, because it was appended in another
// term than it was proposed in. Log stores may append to Extensions.
func Skipped(l *raft.Log) bool {
	if len(l.Extensions) < fenceSize || binary.BigEndian.Uint32(l.Extensions) != fenceMagic {
		return false
	}
	return binary.BigEndian.Uint64(l.Extensions[4:]) != l.Term
}

// NoTerm is not the term of any entry. Every replica skips an entry that names it as the
// term of the proposal.
const NoTerm = 0
