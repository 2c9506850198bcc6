package transport

import "math"

// Values of Control.Kind that copy the whole state of a cluster, with the types of the bodies.
const (
	ControlBackup  = "backup"  // BackupRead -> BackupPiece
	ControlRestore = "restore" // RestoreWrite -> RestoreReply
)

// BackupPieceMax is the largest number of bytes in a BackupPiece and in a RestoreWrite.
const BackupPieceMax = 1 << 20

// The formats of a backup.
const (
	BackupFormatSingle   = 1 // has only the shard main
	BackupFormatSections = 2 // has a section for each shard
)

// BackupRead asks for the next piece of a backup. The first one, with offset 0, begins it.
type BackupRead struct {
	Backup [16]byte // chosen by the client at random
	Offset uint64   `body:"required"` // the end of the last piece, or again its beginning; or BackupStop

	Format  uint16   // the newest that the client can read; 0 means BackupFormatSingle
	Without []string // shards, or families of shards, that are left out
}

// BackupStop as BackupRead.Offset ends a backup before the client has everything.
const BackupStop = math.MaxUint64

// BackupPiece answers a BackupRead.
type BackupPiece struct {
	Size uint64 // of the whole backup; 0: the leader still prepares it, ask again
	Data []byte `body:"required"`
}

// RestoreWrite sends the next piece of a backup to an empty cluster. The first one, with
// offset 0, begins the restore. After the last one, the client sends empty pieces until the
// restore is done.
type RestoreWrite struct {
	Restore  [16]byte // chosen by the client at random
	Size     uint64   // of the whole backup
	Offset   uint64
	Data     []byte `body:"required"`
	Access   bool   // replace the users of the cluster by those of the backup, if it has any
	CountAge bool   // the age of the backup counts for delays and TTLs; older clients cannot warn of that, and never set it
}

// RestoreReply answers a RestoreWrite.
type RestoreReply struct {
	Done bool `body:"required"` // the cluster has the state of the backup

	// With Done:

	Users   uint32 // in the backup, without "anonymous"; restored only with RestoreWrite.Access
	Stopped uint32 // subscriptions that are stopped, because their owners lack the right in this cluster
	Aged    bool   // the age of the backup was counted; nodes of older builds never do that
	// Revision is that of the restored layout, or 0 if the backup has no further shards. They are still
	// starting; the query "shards" tells when they are open.
	Revision uint64

	// Again is set without Done if the node is still busy with earlier pieces, and has not taken this one.
	// That happens only with BackupFormatSections.
	Again bool

	// Warning comes with Done. Its lines name the subscriptions, dead-letter targets, bindings, alternate exchanges
	// and schedules that are stopped, because their owners lack a right in this cluster, or that go on with another
	// owner. They also name the queues that end or lose messages with the sessions of the old cluster.
	Warning string
}

func (q BackupRead) AppendTo(dst []byte) []byte     { return appendBody(dst, &q) }
func (q *BackupRead) Decode(payload []byte) error   { return Unmarshal(payload, q) }
func (r BackupPiece) AppendTo(dst []byte) []byte    { return appendBody(dst, &r) }
func (r *BackupPiece) Decode(payload []byte) error  { return Unmarshal(payload, r) }
func (q RestoreWrite) AppendTo(dst []byte) []byte   { return appendBody(dst, &q) }
func (q *RestoreWrite) Decode(payload []byte) error { return Unmarshal(payload, q) }
func (r RestoreReply) AppendTo(dst []byte) []byte   { return appendBody(dst, &r) }
func (r *RestoreReply) Decode(payload []byte) error { return Unmarshal(payload, r) }
