package server

import (
	"cmp"
	"os"
	"path/filepath"

	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/sys/wholefile"
	"github.com/ferrymq/ferrymq/server/config"
)

// RabbitMQ's default_queue_type counts only at a node's first start: earlier releases have ignored it, and an upgrade
// must not change which policies new queues get. A file in the data directory keeps it for later starts.

func (s *setup) quorumMark() string { return filepath.Join(s.conf.Data, "quorum-by-default") }

// defaultQueueType returns the default of the vhosts that have none, or "" for classic.
func defaultQueueType(c *config.Config) string {
	if c.Founding.QuorumByDefault {
		return policy.Quorum
	}
	return ""
}

// chooseQueueType replaces the setting by that of the first start.
func (s *setup) chooseQueueType() {
	if s.isNew {
		return
	}
	_, err := os.Stat(s.quorumMark())
	f := &s.conf.Founding
	if f.QuorumByDefault && err != nil {
		s.log.Warn("default_queue_type is ignored, because this node began without it: give each vhost its default-queue-type")
	}
	f.QuorumByDefault = err == nil
}

// keepQueueType stores the setting of a first start. The caller has locked the data directory.
func (s *setup) keepQueueType() error {
	switch {
	case !s.isNew:
		return nil
	case s.conf.Founding.QuorumByDefault:
		return wholefile.Write(s.quorumMark(), nil, 0o600)
	}
	return os.RemoveAll(s.quorumMark()) // of a first start that has failed
}

// giveQueueType gives the default to the vhosts of the definitions, so that their queues without a type get it.
func (s *setup) giveQueueType() {
	for i := range s.file.Vhosts {
		v := &s.file.Vhosts[i]
		v.DefaultQueueType = cmp.Or(v.DefaultQueueType, defaultQueueType(s.conf))
	}
}
