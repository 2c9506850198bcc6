package view

import "github.com/ferrymq/ferrymq/client"

// Trace is the JSON of the history of a message.
type Trace struct {
	ID     string  `json:"id"`
	Events []Event `json:"events"` // the oldest first
	// FromIndex is the first entry of the log that the trace covers, From its
	// time. From is empty if the trace covers all entries.
	FromIndex uint64 `json:"from_index"`
	From      string `json:"from,omitempty"`
}

// Event is one thing that happened to a message.
type Event struct {
	Index    uint64 `json:"index"`
	At       string `json:"at"`
	Queue    string `json:"queue"`
	Kind     string `json:"kind"`
	Token    uint64 `json:"token,omitempty"`
	Session  string `json:"session,omitempty"` // hex
	Consumer uint32 `json:"consumer,omitempty"`
	Node     string `json:"node,omitempty"`
	Detail   string `json:"detail,omitempty"`
	Taker    Taker  `json:"taker,omitzero"`
}

// TraceOf converts a trace.
func TraceOf(t client.Trace) Trace {
	v := Trace{ID: t.ID.String(), Events: []Event{}, FromIndex: t.FromIndex, From: Time(t.From)}
	for _, e := range t.Events {
		v.Events = append(v.Events, Event{
			Index: e.Index, At: Time(e.At), Queue: e.Queue, Kind: e.Kind, Token: e.Token,
			Session: sessionText(e.Session), Consumer: e.Consumer, Node: e.Node, Detail: e.Detail, Taker: Taker(e.Taker),
		})
	}
	return v
}
