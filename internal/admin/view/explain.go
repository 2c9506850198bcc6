package view

import (
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Explanation is the JSON of an explanation.
type Explanation struct {
	Queue     string   `json:"queue"`
	Reasons   []Reason `json:"reasons"`                     // the most important first
	Unapplied uint64   `json:"unapplied_entries,omitempty"` // with --stale: log entries that are missing here
}

// Reason is one reason why a queue delivers no messages.
type Reason struct {
	Kind  string `json:"kind"`
	Text  string `json:"text"`
	Count uint64 `json:"count,omitempty"`
	Until string `json:"until,omitempty"` // RFC 3339, estimated
	Name  string `json:"name,omitempty"`
	Takes *int64 `json:"takesBytes,omitempty"` // of "missed" and "topic_refuses"; -1: no message
}

// ExplanationOf converts an explanation.
func ExplanationOf(e client.Explanation) Explanation {
	v := Explanation{Queue: e.Queue, Reasons: []Reason{}}
	for _, r := range e.Reasons {
		w := Reason{Kind: r.Kind, Text: r.Text, Count: r.Count, Until: Time(r.Until), Name: r.Name}
		if r.Kind == api.ExplainMissed || r.Kind == api.ExplainTopicRefuses {
			w.Takes = &r.TakesBytes
		}
		v.Reasons = append(v.Reasons, w)
	}
	return v
}
