package view

// Backup is a backup as JSON for programs.
type Backup struct {
	File           string        `json:"file"`
	Bytes          int64         `json:"bytes"`
	Created        string        `json:"created"` // RFC 3339
	ClusterID      string        `json:"cluster_id"`
	Node           string        `json:"node"`
	Build          string        `json:"build"`
	Index          uint64        `json:"index"` // of the last log entry in it
	MachineVersion int           `json:"machine_version"`
	Messages       *uint64       `json:"messages,omitempty"` // only of backup show, like the lists
	Queues         []BackupQueue `json:"queues,omitempty"`
	Topics         []string      `json:"topics,omitempty"`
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
