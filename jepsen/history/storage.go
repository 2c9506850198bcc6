package history

// Storage has what a run of the sets storage and shards has measured, in addition to its operations.
type Storage struct {
	Nodes    []NodeUse `json:"nodes"`
	Rests    []Rest    `json:"rests"`
	Listings []Listing `json:"listings"`

	// Stuck says why the cluster did not recover from the faults; "" if it did.
	Stuck string `json:"stuck,omitempty"`
	// BadBackup says why no backup could be made and restored after the faults.
	BadBackup string `json:"bad_backup,omitempty"`
}

// NodeUse is what one node has used during a run, and what has happened to it.
type NodeUse struct {
	Node      string `json:"node"`
	Memory    int64  `json:"memory"`     // peak, in bytes, without the pages of files
	OpenFiles int64  `json:"open_files"` // peak

	// MemoryLimit is set if the nodes have different limits.
	MemoryLimit int64 `json:"memory_limit,omitempty"`

	Damaged bool     `json:"damaged,omitempty"` // a fault has damaged its files
	Rebuilt []string `json:"rebuilt,omitempty"` // server IDs that it took although it had its log and vote
	Crashes []string `json:"crashes,omitempty"` // ends of its process that the run did not cause

	Doctor   string `json:"doctor,omitempty"`    // the verdict of `ferry doctor` after the faults
	Started  bool   `json:"started,omitempty"`   // it was a ready voter again after its last stop
	NotStart string `json:"not_start,omitempty"` // why it was not
}

// Rest is the disk space that the nodes need without traffic.
type Rest struct {
	Name string           `json:"name"`
	At   int64            `json:"at"`
	Live int64            `json:"live"` // bytes of the messages in all queues
	Disk map[string]int64 `json:"disk"` // bytes in use, by node

	// Reserve is the part of Disk in files without content, which a node gives up when its disk is full.
	Reserve map[string]int64 `json:"reserve,omitempty"`
	// Replicas has the part of Live in each replica, by node. Nil: the cluster has only main.
	Replicas map[string][]int64 `json:"replicas,omitempty"`
}

// Listing has all messages of a cluster. Its state is that of one moment between From and To:
// of a restored cluster, these are the beginning and the end of its backup.
type Listing struct {
	Name     string   `json:"name"`
	From     int64    `json:"from"`
	To       int64    `json:"to"`
	Messages []Listed `json:"messages"` // those of each queue in their order
}

// Listed is a message in a listing.
type Listed struct {
	Queue   string      `json:"q"`
	ID      LogPosition `json:"id"`
	Key     Key         `json:"key,omitzero"` // zero if the body is damaged
	Group   string      `json:"group,omitempty"`
	Delayed bool        `json:"delayed,omitempty"`
	Damage  string      `json:"damage,omitempty"`
}
