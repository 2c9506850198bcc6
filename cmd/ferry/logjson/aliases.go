// Package logjson keeps the released names of the JSON that `ferry log dump` prints. The types are
// in internal/logjson, which all code of this module uses instead.
package logjson

import "github.com/ferrymq/ferrymq/internal/logjson"

type (
	// Entry is an entry of the Raft log.
	Entry = logjson.Entry
	// Command is a command of the state machine.
	Command = logjson.Command
	// Messages are the messages of a command.
	Messages = logjson.Messages
	// Publishing are the messages that a commit publishes to one queue or topic.
	Publishing = logjson.Publishing
	// Attributes are the attributes of a message.
	Attributes = logjson.Attributes
	// Item settles a message.
	Item = logjson.Item
	// Target is a message that an operator changes.
	Target = logjson.Target
)
