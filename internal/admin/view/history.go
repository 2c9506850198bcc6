package view

import (
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
)

// History is the JSON of a history.
type History struct {
	Name      string `json:"name"`
	Source    string `json:"source"`
	Exchange  bool   `json:"exchange"`
	ForMillis int64  `json:"for_ms"`
	MaxBytes  uint64 `json:"max_bytes"`
	MaxMemory uint64 `json:"max_memory"`
	Shared    bool   `json:"shared,omitempty"` // the two limits are those of all histories of SNS's ArchivePolicy in the shard

	Messages    uint64 `json:"messages"`
	Bytes       uint64 `json:"bytes"`
	Memory      uint64 `json:"memory"`
	Oldest      string `json:"oldest,omitempty"`
	WholeSince  string `json:"whole_since,omitempty"`
	ReachMillis int64  `json:"reach_ms"`
	Kept        uint64 `json:"kept"`
	Expired     uint64 `json:"expired"`
	Cut         uint64 `json:"cut"`

	Owner    string `json:"owner,omitempty"`
	Stopped  bool   `json:"stopped,omitempty"`
	NoSource bool   `json:"no_source,omitempty"`
}

// HistoryOf converts a history.
func HistoryOf(h client.HistoryInfo) History {
	s := h.Settings
	return History{
		Name: h.Name, Source: h.Source, Exchange: s.Exchange, ForMillis: s.For.Milliseconds(), MaxBytes: s.MaxBytes, MaxMemory: s.MaxMemory, Shared: s.Shared,
		Messages: h.Messages, Bytes: h.Bytes, Memory: h.Memory, Oldest: Time(h.Oldest), WholeSince: Time(h.WholeSince), ReachMillis: h.Reach.Milliseconds(),
		Kept: h.Kept, Expired: h.Expired, Cut: h.Cut, Owner: h.Owner, Stopped: h.Stopped, NoSource: h.NoSource,
	}
}

// Replay is the JSON of a replay.
type Replay struct {
	ID      uint64 `json:"id"`
	Source  string `json:"source"`
	To      string `json:"to"`
	As      string `json:"as,omitempty"`
	All     bool   `json:"all,omitempty"`
	Since   string `json:"since,omitempty"`
	Until   string `json:"until,omitempty"`
	Message string `json:"message,omitempty"`
	Rate    int    `json:"rate,omitempty"`
	Partial bool   `json:"partial,omitempty"`

	State     string `json:"state"`
	Failure   string `json:"failure,omitempty"`
	Owner     string `json:"owner,omitempty"`
	Started   string `json:"started"`
	Continued bool   `json:"continued,omitempty"`
	Handled   uint64 `json:"handled"`
	Total     uint64 `json:"total"`
	Published uint64 `json:"published"`
	Skipped   uint64 `json:"skipped"`
	Missing   uint64 `json:"missing"`
	Cut       string `json:"cut,omitempty"`
}

// ReplayOf converts a replay.
func ReplayOf(r client.ReplayInfo) Replay {
	o := r.Options
	v := Replay{
		ID: r.ID, Source: r.Source, To: o.To, As: o.As, All: o.All, Rate: o.Rate, Partial: o.Partial,
		State: r.State.String(), Failure: r.Failure, Owner: r.Owner, Started: Time(r.Started), Continued: r.Continued,
		Handled: r.Handled, Total: r.Total, Published: r.Published, Skipped: r.Skipped, Missing: r.Missing, Cut: Time(r.Cut),
	}
	v.Since, v.Until, v.Message = keep.Range(&o)
	return v
}

// ReplayCount is the JSON of the dry run of a replay.
type ReplayCount struct {
	Messages uint64 `json:"messages"`
	Repeats  uint64 `json:"repeats"`
	Missing  uint64 `json:"missing"`
	Cut      string `json:"cut,omitempty"`
}

// ReplayCountOf converts the result of a dry run.
func ReplayCountOf(n client.ReplayCount) ReplayCount {
	return ReplayCount{n.Messages, n.Repeats, n.Missing, Time(n.Cut)}
}
