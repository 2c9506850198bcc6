package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/search"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Trace is the JSON of the history of the messages with an ID.
type Trace struct {
	ID     string  `json:"id"`
	Events []Event `json:"events"` // the oldest first
	// FromIndex is the first entry of the log that the trace covers, From its
	// time. From is empty if the trace covers all entries.
	FromIndex uint64   `json:"from_index"`
	From      string   `json:"from,omitempty"`
	Gaps      []string `json:"gaps,omitempty"` // what is left out, in words

	Kept []Held `json:"kept,omitempty"` // in histories

	// Only if the queues were searched too:
	Held     []Held    `json:"held,omitempty"`
	Searched *Searched `json:"searched,omitempty"`
}

// Held is a message that a search has found in a queue.
type Held struct {
	Queue string `json:"queue"`
	Browsed
}

// Searched says how much of the queues a search has read. It counts no empty queues.
type Searched struct {
	AllQueues     bool   `json:"all_queues"` // otherwise the dead letters and the histories
	Complete      bool   `json:"complete"`
	Queues        int    `json:"queues"`
	QueuesTotal   int    `json:"queues_total"`
	Messages      uint64 `json:"messages"`
	MessagesTotal uint64 `json:"messages_total"`
}

// SearchOf converts the result of a search for id.
func SearchOf(id string, r *search.Result) Trace {
	v := TraceOf(id, r.Timeline)
	v.Gaps = append(v.Gaps, r.Gaps()...)
	for i := range r.Held {
		v.Held = append(v.Held, Held{r.Held[i].Queue, BrowsedOf(&r.Held[i].BrowsedMessage)})
	}
	for i := range r.Kept {
		v.Kept = append(v.Kept, Held{client.HistoryName(r.Kept[i].Source), BrowsedOf(&r.Kept[i].BrowsedMessage)})
	}
	if c := r.Coverage; c != nil {
		v.Searched = &Searched{AllQueues: c.AllQueues, Complete: c.Next == nil && c.Denied == 0 && len(c.Failures) == 0,
			Queues: c.Queues, QueuesTotal: c.QueuesTotal, Messages: c.Messages, MessagesTotal: c.MessagesTotal}
	}
	return v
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
	Message  string `json:"message,omitempty"` // its ID at that time
	Repeats  uint64 `json:"repeats,omitempty"` // equal events after this one that are left out
	Client   string `json:"client,omitempty"`
	Addr     string `json:"addr,omitempty"`
}

// TraceOf converts the timeline that a search for id has found.
func TraceOf(id string, t client.Timeline) Trace {
	if t.ID.Index != 0 {
		id = t.ID.String()
	}
	v := Trace{ID: id, Events: []Event{}, FromIndex: t.FromIndex, From: Time(t.From), Gaps: Gaps(t)}
	for _, e := range t.Events {
		v.Events = append(v.Events, Event{
			Index: e.Index, At: Time(e.At), Queue: e.Queue, Kind: e.Kind, Token: e.Token,
			Session: sessionText(e.Session), Consumer: e.Consumer, Node: e.Node, Detail: e.Detail, Taker: Taker(e.Taker),
			Message: e.Message.String(), Repeats: e.Repeats, Client: e.Client, Addr: e.Addr,
		})
	}
	return v
}

// Gaps returns what a timeline leaves out, in words.
func Gaps(t client.Timeline) []string {
	gaps := slices.Clone(t.Missing)
	if t.More {
		gaps = append(gaps, "more messages have this ID, and only the newest are shown")
	}
	if t.Cut {
		gaps = append(gaps, "there are too many events, so some in the middle are left out")
	}
	return gaps
}

// TraceCommand returns the command that searches for an ID.
func TraceCommand(id string, allQueues bool) *remedy.Command {
	c := remedy.Ferry("trace", id)
	if allQueues {
		return c.Flag("--all-queues")
	}
	return c
}

// HeldText says where a message is and why, to follow its ID. title returns how a queue is shown.
func HeldText(h *search.Held, title func(native string) string) string {
	text := fmt.Sprintf("is %v in %s", h.State, title(h.Queue))
	if d := h.Death; d != nil {
		text += fmt.Sprintf(" (%s, %s)", d.Reason, api.Count(d.Attempts, "attempt"))
	}
	return text
}

// EventBy returns the client of an event, as well as it is known.
func EventBy(e client.TraceEvent) string {
	switch {
	case e.Taker != client.Taker{}:
		return e.Taker.String()
	case e.Kind == api.TraceDead, e.Kind == api.TraceParked, e.Kind == api.TraceExpired, e.Kind == api.TraceReady:
		return "" // the queue did it
	case e.Client != "" && e.Addr != "":
		return e.Client + " at " + e.Addr
	case e.Client == "" && e.Addr == "" && e.Consumer != 0:
		return fmt.Sprintf("session %.8s", sessionText(e.Session))
	}
	return e.Client + e.Addr
}

// eventTexts explains the details that the broker writes itself, by kind and detail.
var eventTexts = map[[2]string]string{
	{api.TraceNacked, "message: requeued by an AMQP consumer"}: "nack or reject with requeue",
	{api.TraceRejected, "rejected by an AMQP consumer"}:        "nack or reject without requeue",
	{search.Failed, "requeued by an AMQP consumer"}:            "nack or reject with requeue",
	{search.Failed, "rejected by an AMQP consumer"}:            "nack or reject without requeue",
	{api.TraceNacked, "message"}:                               "failed without an error text",
	{api.TraceNacked, "shutdown"}:                              "given back without a failure",
	{api.TraceNacked, "unstarted"}:                             "given back before the consumer started it",
	{api.TraceExpiredLease, ""}:                                "no ack in time",
	{api.TraceReady, ""}:                                       "its delay has ended",
	{api.TraceDuplicate, ""}:                                   "published again, and not stored",
	{api.TraceDead, api.DeathFailures}:                         "dead-lettered: too many failures",
}

// EventText returns the detail of an event for a reader. title returns how a queue is shown.
// label names an exchange without its vhost.
func EventText(e client.TraceEvent, title, label func(native string) string) string {
	text := e.Detail
	switch {
	case e.Exchange != "":
		text = transport.RouteText(label(e.Exchange), e.RoutingKey)
	case e.Kind == api.TraceMoved:
		text = "to " + title(text)
	case e.Kind == api.TraceDead:
		text = "dead-lettered: " + text
	case e.Kind == api.TraceNacked:
		text = strings.TrimPrefix(text, "message: ")
	}
	return cmp.Or(eventTexts[[2]string{e.Kind, e.Detail}], text)
}

// EventKind returns the kind of an event for a reader, who would take an acked dead letter for done.
func EventKind(e client.TraceEvent) string {
	if e.Kind == api.TraceAcked && e.Detail == "given to the dead-letter exchange" {
		return "forwarded"
	}
	return e.Kind
}
