package raftio

import (
	"testing"

	"github.com/hashicorp/raft"
)

func TestFence(t *testing.T) {
	for name, tt := range map[string]struct {
		log    raft.Log
		fenced bool
	}{
		"its own term":             {raft.Log{Term: 7, Extensions: Fence(7)}, false},
		"a later term":             {raft.Log{Term: 8, Extensions: Fence(7)}, true},
		"a store's stamp after it": {raft.Log{Term: 8, Extensions: append(Fence(7), 1, 2, 3)}, true},
		"no fence":                 {raft.Log{Term: 8}, false},
		"something else":           {raft.Log{Term: 8, Extensions: make([]byte, 30)}, false},
	} {
		if got := Skipped(&tt.log); got != tt.fenced {
			t.Errorf("%s: %v", name, got)
		}
	}
}
