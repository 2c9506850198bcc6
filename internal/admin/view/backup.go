package view

// Backup is a backup as JSON for programs.
type Backup struct {
	File           string           `json:"file"`
	Bytes          int64            `json:"bytes"`
	Created        string           `json:"created"` // RFC 3339
	ClusterID      string           `json:"cluster_id"`
	Node           string           `json:"node"`
	Build          string           `json:"build"`
	Index          uint64           `json:"index"` // of the last log entry of the shard main
	MachineVersion int              `json:"machine_version"`
	Messages       *uint64          `json:"messages,omitempty"` // only of backup show, like the lists
	Queues         []BackupQueue    `json:"queues,omitempty"`
	Topics         []string         `json:"topics,omitempty"`
	Schedules      []BackupSchedule `json:"schedules,omitempty"`
	Histories      []BackupHistory  `json:"histories,omitempty"` // Messages leaves theirs out
	Shards         []BackupShard    `json:"shards,omitempty"`    // only in a backup of format 2
	Without        []string         `json:"without,omitempty"`   // shards that were left out
}

// BackupShard is the section of a shard in a backup.
type BackupShard struct {
	Name       string `json:"name"`
	Group      uint32 `json:"group"`
	Durability string `json:"durability"` // the section of a memory shard has no messages
	Node       string `json:"node"`       // that led the shard
	Index      uint64 `json:"index"`      // of the last log entry in it
	Bytes      int64  `json:"bytes"`
}

// BackupSplit is the result of backup split.
type BackupSplit struct {
	File   string       `json:"file"`
	Bytes  int64        `json:"bytes"`
	Shards []SplitShard `json:"shards"`
	Notes  []string     `json:"notes"`
}

// SplitShard is a shard after a split.
type SplitShard struct {
	BackupShard
	Queues   uint64 `json:"queues"` // without dead-letter queues
	Messages uint64 `json:"messages"`
}

// BackupQueue is a queue in a backup.
type BackupQueue struct {
	Name      string `json:"name"`
	Ready     uint64 `json:"ready"`
	Leased    uint64 `json:"leased"`
	Scheduled uint64 `json:"scheduled"`
	Retrying  uint64 `json:"retrying"`
	Parked    uint64 `json:"parked"`
	Bytes     uint64 `json:"bytes"`
	Shard     string `json:"shard,omitempty"` // only in a backup of format 2
}

// BackupHistory is a history in a backup.
type BackupHistory struct {
	Name      string `json:"name"`
	Messages  uint64 `json:"messages"`
	Bytes     uint64 `json:"bytes"`
	Oldest    string `json:"oldest,omitempty"`
	ForMillis uint64 `json:"for_ms"`
	Shard     string `json:"shard,omitempty"` // only in a backup of format 2
}

// BackupSchedule is a schedule in a backup.
type BackupSchedule struct {
	Name    string `json:"name"`
	Target  string `json:"target"`
	Cron    string `json:"cron,omitempty"`
	Zone    string `json:"zone,omitempty"`
	EveryMs uint64 `json:"every_ms,omitempty"`
	Paused  bool   `json:"paused"`
}

// RestoredQueue is the JSON of a queue whose messages are restored.
type RestoredQueue struct {
	Name          string `json:"queue"` // in the cluster
	Created       bool   `json:"created"`
	OtherSettings bool   `json:"other_settings"` // it existed with other settings, which stay
	Messages      uint64 `json:"messages"`       // in the backup; the sum of all below if nothing failed
	Earlier       uint64 `json:"earlier"`        // handled by an interrupted restore before
	Published     uint64 `json:"published"`
	Duplicates    uint64 `json:"duplicates"` // the queue has seen their deduplication IDs
	Dropped       uint64 `json:"dropped"`    // by a full queue
	Requests      uint64 `json:"requests"`   // left out: their clients do not wait any more
	Refused       uint64 `json:"refused"`
}
