package transport

import "github.com/ferrymq/ferrymq/transport/api"

// Values of Query.Kind. They need machine version 11.
const (
	// QueryHistories is like QueryQueues, which leaves the histories out.
	QueryHistories = "histories"
	// QueryHistoryRoom returns the api.HistoryRoom of the shard that owns Name.
	QueryHistoryRoom = "history-room"
)

// Keep creates or changes a history.
type Keep struct {
	OpHeader
	Settings api.HistorySettings `body:"required"`
}

func (k Keep) AppendTo(dst []byte) []byte   { return appendBody(dst, &k) }
func (k *Keep) Decode(payload []byte) error { return Unmarshal(payload, k) }

// Replay acts on the replay into a queue. Every action but api.ReplayStart names it by Step.ID.
type Replay struct {
	OpHeader
	Queue  string
	Action api.ReplayAction
	Replay api.Replay     // without the fields that the state machine sets, except Failure
	Step   api.ReplayStep `body:"required"`
}

func (r Replay) AppendTo(dst []byte) []byte   { return appendBody(dst, &r) }
func (r *Replay) Decode(payload []byte) error { return Unmarshal(payload, r) }

// KeptQuery makes a browse read a history. Of the other fields of BrowseQuery, only Queue, After, Limit, Envelopes
// and Large count.
type KeptQuery struct {
	Request api.ReplayRequest
	Range   api.HistoryRange // from an earlier reply; if it is zero, the reply has only the range
	Form    KeptForm

	// For KeptReplayed:
	KeepIDs bool   // leave the deduplication IDs
	UserID  string `body:"required"` // remove any other user-id; "": remove none
}

// KeptForm says what a reply has of each kept message.
type KeptForm uint8

const (
	KeptCounted  KeptForm = iota // nothing
	KeptAsIs                     // its place, index, position, time and record
	KeptReplayed                 // the record that a replay publishes
)

// KeptReply is a page of a history, up to BrowseReply.Next.
type KeptReply struct {
	Range    api.HistoryRange
	Count    uint32 // the selected messages
	Repeats  uint32 // those of them that Request.As got when they were published
	Missing  uint64 // messages that the history lacks, or that cannot be read, filtered or converted
	Fault    string // why the first of the latter cannot
	Large    bool   // the next message is large, and needs BrowseQuery.Large
	Messages []byte `body:"required"` // Count times the values of the KeptForm
}
