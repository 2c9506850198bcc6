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
