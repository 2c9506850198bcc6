package raftio

import (
	"sync"

	"github.com/hashicorp/raft"
)

// reconfiguring keeps two changes from undoing each other: raft replaces all settings at once.
var reconfiguring sync.Mutex

// Reconfigure changes settings of a running raft.
func Reconfigure(r *raft.Raft, change func(*raft.ReloadableConfig)) error {
	reconfiguring.Lock()
	defer reconfiguring.Unlock()
	c := r.ReloadableConfig()
	change(&c)
	return r.ReloadConfig(c)
}
