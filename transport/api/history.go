package api

import (
	"fmt"
	"time"
)

// HistorySuffix follows the name of a source in the name of its history.
const HistorySuffix = ".history"

// VersionHistories is the first machine version with histories and replays.
const VersionHistories = 11

// Limits of histories and replays. They belong to the machine version.
const (
	MaxHistories          = 1000 // of a shard
	MaxReplays            = 256  // that run in a shard
	MaxHistorySourceBytes = MaxNameBytes - len(HistorySuffix)
	MaxReplayFailureBytes = 1024
)

// What a kept message counts against the limits of its history, beside its headers, body and keys.
const (
	KeptDiskBytes   = 32
	KeptMemoryBytes = 16
)

// HistorySize is an amount of disk space and memory on each replica, in bytes.
type HistorySize struct {
	Bytes  uint64
	Memory uint64 `body:"required"`
}

// Plus returns the sum of two sizes.
func (a HistorySize) Plus(b HistorySize) HistorySize {
	return HistorySize{a.Bytes + b.Bytes, a.Memory + b.Memory}
}

// Less returns what is left of a after b.
func (a HistorySize) Less(b HistorySize) HistorySize {
	return HistorySize{a.Bytes - min(a.Bytes, b.Bytes), a.Memory - min(a.Memory, b.Memory)}
}

// Exceeds reports whether a is above a limit on disk or in memory.
func (a HistorySize) Exceeds(limit HistorySize) bool {
	return a.Bytes > limit.Bytes || a.Memory > limit.Memory
}

// HistorySettings says whose messages a history keeps, and until when.
type HistorySettings struct {
	Source   string
	Exchange bool // Source is an exchange or a topic of SNS, not a queue or topic
	AgeMs    uint64
	Max      HistorySize
	// Shared makes Max the limit of the sum of all shared histories in the shard. The cluster chooses it.
	Shared bool `body:"required"`
}

// historyBytesMax keeps the sum of a shard's limits from overflowing.
const historyBytesMax = 1 << 50

// Fault returns why no history can have the settings, or "". The texts are in results.
func (h *HistorySettings) Fault() string {
	switch {
	case len(h.Source) > MaxHistorySourceBytes:
		return fmt.Sprintf("the source of a history has a name of at most %d bytes", MaxHistorySourceBytes)
	case h.AgeMs < 1000 || h.AgeMs > TenYearsMillis:
		return "a history keeps messages for at least one second, and at most ten years"
	case !h.Shared && (h.Max.Bytes == 0 || h.Max.Memory == 0):
		return "a history needs a limit on disk and a limit in memory"
	case h.Max.Exceeds(HistorySize{historyBytesMax, historyBytesMax}):
		return "a limit of a history is at most 1 PiB"
	}
	return ""
}

// HistoryInfo describes a history. Times are Unix milliseconds.
type HistoryInfo struct {
	Settings HistorySettings
	Messages uint64
	Size     HistorySize // as its limits count it
	Full     HistorySize // Size, or the sum of all shared histories if it is one of them
	OldestMs int64       // when the oldest message was published; 0: there is none
	LacksMs  int64       // it has every message that was published after this time; 0: it lacks none

	Kept    uint64 // messages since it was created
	Expired uint64 // that have left at their age
	Cut     uint64 // that have left earlier, at a limit of size

	Owner    string // the user whose rights it needs; "": none
	Stopped  bool   // it gets no messages, because its owner lacks a right on the source
	NoSource bool   `body:"required"` // its shard has no source of that name now
}

// used returns the used part of the limit of size that the history is nearest to.
func (h *HistoryInfo) used() float64 {
	return max(float64(h.Full.Bytes)/float64(h.Settings.Max.Bytes), float64(h.Full.Memory)/float64(h.Settings.Max.Memory))
}

// NearsLimit reports whether the history has most of a limit of size, and will reach it clearly before its age.
func (h *HistoryInfo) NearsLimit(now time.Time) bool {
	age := time.Duration(h.Settings.AgeMs) * time.Millisecond
	return h.used() >= 0.8 && h.Reach(now) < age-age/16
}

// Reach returns for how long the history will keep a message if its traffic stays as it was. That is less than its
// age if a limit of size comes first.
func (h *HistoryInfo) Reach(now time.Time) time.Duration {
	age := time.Duration(h.Settings.AgeMs) * time.Millisecond
	if h.Messages == 0 {
		return age
	}
	return time.Duration(min(float64(age), max(0, float64(now.Sub(time.UnixMilli(h.OldestMs)))/h.used())))
}

// HistoryRoom is what the limits of all histories may add up to on the nodes of a shard.
type HistoryRoom struct {
	Max   HistorySize // a third of the smallest replica's disk, and of its memory for messages
	Taken HistorySize `body:"required"` // by the limits of the histories that exist
}

// ReplayRequest selects the messages of a replay.
type ReplayRequest struct {
	History string
	As      string // the queue whose bindings, filter and form apply; "": all messages
	// SinceMs and UntilMs are Unix milliseconds, or an age if they are negative. 0 is the oldest message, and now.
	SinceMs, UntilMs int64
	UntilSubscribed  bool      // only messages from before the binding or subscription that leads them to As
	Message          MessageID `body:"required"` // only this one; zero: all
}

// HistoryRange is the part of a history that a request selects. A place is the sequence number of a message.
type HistoryRange struct {
	Incarnation      uint64 // of the history
	After, Last      uint64 // the places behind After, up to Last
	SinceMs, UntilMs int64  // the times of the request as Unix milliseconds; 0: none

	Missing uint64 // places whose messages the history lacks
	// CutMs is set if the history lacks the beginning of the range. It is the time of its oldest message, or now.
	CutMs int64 `body:"required"`
}

// IsWhole reports whether the history has every message of the range.
func (r *HistoryRange) IsWhole() bool { return r.Missing == 0 && r.CutMs == 0 }

// ReplayState is the state of a replay.
type ReplayState uint8

const (
	ReplayRunning   ReplayState = iota + 1
	ReplayStopped               // by its user or by a failure; the same request continues it
	ReplayDone                  // it has reached the end of its range
	ReplayCancelled             // it is over, and the messages that it has published stay
)

func (s ReplayState) String() string {
	return NameOf(s, "none", "running", "stopped", "done", "cancelled")
}

// Unfinished reports whether a replay in this state keeps another from starting.
func (s ReplayState) Unfinished() bool { return s == ReplayRunning || s == ReplayStopped }

// Replay is the last replay into a queue.
type Replay struct {
	Request ReplayRequest
	Range   HistoryRange
	Rate    uint32 // messages per second; 0: no limit
	Partial bool   // it goes on if messages are missing
	// Awaited says that a command waits for its end, and has not seen that yet. A repeat of that command gets this
	// replay, and starts no second one.
	Awaited bool

	// The state machine sets the others.
	ID        uint64
	State     ReplayState
	Owner     string // the user with whose rights it runs; "": the cluster has no users
	StartedMs int64
	At        uint64 // the last place that it has handled
	Published uint64
	Skipped   uint64 // unique jobs that the queue had already
	Missing   uint64 // messages that the history lacked, or that could not be published
	Failure   string `body:"required"` // why it has stopped; "": it has not, or its user has stopped it
}

// Resumes reports whether a request stands for this replay, and not for a new one. awaits says that the caller will
// wait for the end.
func (r *Replay) Resumes(request *ReplayRequest, awaits bool) bool {
	return r.Request == *request && (r.State.Unfinished() || (r.Awaited && awaits))
}

// ReplayAction is what a command does with the replay into a queue.
type ReplayAction uint8

const (
	ReplayStart    ReplayAction = iota + 1
	ReplayContinue              // with a new rate, owner, Partial and Awaited
	ReplayStop                  // with its Failure
	ReplayCancel
	ReplaySeen    // clears Awaited
	ReplayAdvance // a step without messages
)

func (a ReplayAction) String() string {
	return NameOf(a, "none", "start", "continue", "stop", "cancel", "seen", "advance")
}

// ReplayStep moves the position of a running replay, if that is still at From.
type ReplayStep struct {
	ID       uint64
	From, To uint64
	Missing  uint64 `body:"required"` // messages between them that are left out, although they may belong to the replay
}
