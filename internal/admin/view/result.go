package view

import (
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
)

// Receipt is the JSON of a confirmed message.
type Receipt struct {
	Dropped   bool   `json:"dropped"` // by a full queue
	Duplicate bool   `json:"duplicate"`
	First     string `json:"first,omitempty"` // the ID of the message that it duplicates or has replaced
	ID        string `json:"id"`
	Queue     string `json:"queue"`              // or topic
	Queues    int    `json:"queues,omitempty"`   // subscriptions that got it
	Replaced  bool   `json:"replaced,omitempty"` // it has replaced a unique job
}

// ReceiptOf converts the receipt of a queue or topic.
func ReceiptOf(queue string, r client.Receipt) Receipt {
	v := Receipt{Queue: queue, ID: r.ID.String(), Duplicate: r.Duplicate, Dropped: r.Dropped, Queues: max(r.Queues, 0), Replaced: r.Replaced}
	if r.Duplicate || r.Replaced {
		v.First = r.First.String()
	}
	return v
}

// Answer is the JSON of a reply.
type Answer struct {
	Queue string `json:"queue"`
	ID    string `json:"id,omitempty"` // of the reply
	Empty bool   `json:"empty"`        // the request was acked without a reply
	Content
}

// AnswerOf converts the reply to a request.
func AnswerOf(queue string, r *client.Response) Answer {
	v := Answer{Queue: queue, Empty: r.Empty}
	if !r.Empty {
		v.ID, v.Content = r.ID.String(), contentOf(&r.Message)
	}
	return v
}

// Work is the JSON of a handled message.
type Work struct {
	Queue   string `json:"queue"`
	ID      string `json:"id"`
	Attempt int    `json:"attempt"`
	Millis  int64  `json:"ms"`
	Error   string `json:"error,omitempty"`
}

// Redrive is the JSON of the result of a redrive.
type Redrive struct {
	DryRun  bool     `json:"dry_run"`
	Failed  []Failed `json:"failed"` // some of the refused messages
	From    string   `json:"from"`
	Gone    int      `json:"gone"`
	Holders []string `json:"holders,omitempty"` // see client.RedriveResult
	Copies  bool     `json:"copies,omitempty"`
	Matched int      `json:"matched"`
	Moved   int      `json:"moved"`
	Refused int      `json:"refused"`
	To      string   `json:"to"` // "": where each came from
}

// RedriveOf converts the result of a redrive. text words the error of a message.
func RedriveOf(o client.RedriveOptions, r client.RedriveResult, text func(error) string) Redrive {
	v := Redrive{From: o.From, To: o.To, DryRun: o.DryRun, Matched: r.Matched, Moved: r.Moved, Gone: r.Gone, Refused: r.Failed, Holders: r.Holders, Copies: r.Copies, Failed: []Failed{}}
	for _, id := range Refused(r) {
		v.Failed = append(v.Failed, Failed{ID: id.String(), Error: text(r.Errors[id])})
	}
	return v
}

// Refused returns the IDs of the messages that a redrive could not move, sorted as text.
func Refused(r client.RedriveResult) []client.MessageID {
	return slices.SortedFunc(maps.Keys(r.Errors), func(x, y client.MessageID) int {
		return strings.Compare(x.String(), y.String())
	})
}

// Failed is a message that could not be changed.
type Failed struct {
	ID    string `json:"id"`
	Error string `json:"error"`
}
