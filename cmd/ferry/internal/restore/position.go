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

// marker returns the message in the progress queue. It has no body, because a message of 1 MiB leaves
// no room for one in the transaction.
func (p position) marker() client.Message { return client.Message{CorrelationID: p.String()} }
