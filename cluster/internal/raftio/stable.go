package raftio

import "github.com/hashicorp/raft"

// GetStable returns the value of a key, or nil if the store does not have it. The stores
// have no common error for a missing key, so GetStable compares the text, like
// hashicorp/raft.
func GetStable(s raft.StableStore, key []byte) ([]byte, error) {
	value, err := s.Get(key)
	if err != nil && err.Error() == "not found" {
		return nil, nil
	}
	return value, err
}
