package transport

// Watch asks whether a take would get messages of a queue, and waits for that. It writes no log
// entry. The answer is a QueryReply whose body is a WatchReply.
//
// A connection has one waiting Watch for each queue. The next one replaces it, and the former is
// answered without messages.
type Watch struct {
	Group  uint32 // only used in a cluster without a layout
	Queue  string
	WaitMs uint32 // at most api.MaxWatchMillis; 0: only ask
	Want   uint32 `body:"required"` // messages that the client would take now; 0: only end the waiting Watch

	// Added later:

	Session [16]byte // without a wait: also ask for a take if the queue is locked for this session; zero: none

	// With an AttemptID the watch does not wait, and only asks whether a take with that ID would get messages.
	AttemptID string
	User      string // whose takes are meant; set by the client's node
}

// WatchReply answers a Watch. It is zero if the wait has passed without a message.
type WatchReply struct {
	Messages uint32 // at most Watch.Want; for a moment the leader wakes no other watch for them
	Gone     bool   `body:"required"` // the shard has no such queue; a take gets the exact error

	// Added later:

	Unlocked bool // there are no messages, and the leader has checked Watch.Session

	// Repeatable has attempt IDs of the user's takes that can be repeated, in order. Only a Watch that has waited gets them.
	Repeatable []string
}

// PeerWatch passes a Watch on to the leader of its group. With Want 0 it withdraws the PeerWatch
// with the same ID, and has no answer.
type PeerWatch struct {
	ID    uint64
	Watch Watch `body:"required"`
}

// PeerWatchReply answers a PeerWatch.
type PeerWatchReply struct {
	ID    uint64
	Error *Error
	Reply WatchReply `body:"required"`
}

func (w Watch) AppendTo(dst []byte) []byte            { return appendBody(dst, &w) }
func (w *Watch) Decode(payload []byte) error          { return Unmarshal(payload, w) }
func (w PeerWatch) AppendTo(dst []byte) []byte        { return appendBody(dst, &w) }
func (w *PeerWatch) Decode(payload []byte) error      { return Unmarshal(payload, w) }
func (r PeerWatchReply) AppendTo(dst []byte) []byte   { return appendBody(dst, &r) }
func (r *PeerWatchReply) Decode(payload []byte) error { return Unmarshal(payload, r) }
