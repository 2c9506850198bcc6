package restore

import (
	"fmt"

	"github.com/ferrymq/ferrymq/client"
)

// position is the last message that was handled.
type position struct {
	queue    string // in the backup; "": none yet
	sequence uint64
	done     bool // all messages were handled
}

const positionDone = "done"

func (p position) String() string {
	if p.done {
		return positionDone
	}
	return fmt.Sprintf("%d %s", p.sequence, p.queue)
}

func parsePosition(text string) (p position, err error) {
	if text == positionDone {
		return position{done: true}, nil
	}
	if text == (position{}).String() {
		return p, nil
	}
	_, err = fmt.Sscanf(text, "%d %s", &p.sequence, &p.queue)
	return p, err
}

// tally lets a repetition report the messages that an interrupted restore has not stored.
type tally struct {
	missing uint64 // refused, or skipped by a deduplication window
	// duplicates is the counter of the position's queue before the last transaction. Only the result of that
	// transaction says what it has skipped, so missing lacks those.
	duplicates uint64
}

// tallyOf returns the tally in a marker. That of an earlier release has none.
func tallyOf(d *client.Delivery) (t tally, ok bool) {
	_, err := fmt.Sscan(d.ContentType, &t.missing, &t.duplicates)
	return t, err == nil
}

// marker returns the message in the progress queue. It has no body or headers, because a message of 1 MiB
// leaves no room for them in the transaction.
func (p position) marker(t tally) client.Message {
	return client.Message{CorrelationID: p.String(), ContentType: fmt.Sprint(t.missing, t.duplicates)}
}
