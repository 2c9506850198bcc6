package frame

import (
	"fmt"
	"math"
	"strings"
)

// Reply codes.
const (
	Success            = 200
	ContentTooLarge    = 311
	NoRoute            = 312
	NoConsumers        = 313
	ConnectionForced   = 320
	InvalidPath        = 402
	AccessRefused      = 403
	NotFound           = 404
	ResourceLocked     = 405
	PreconditionFailed = 406
	FrameError         = 501
	SyntaxError        = 502
	CommandInvalid     = 503
	ChannelError       = 504
	UnexpectedFrame    = 505
	ResourceError      = 506
	NotAllowed         = 530
	NotImplemented     = 540
	InternalError      = 541
)

// codes has the name of each error, which programs look for, and whether it closes the whole connection.
var codes = map[uint16]struct {
	name string
	hard bool
}{
	ContentTooLarge:    {"CONTENT_TOO_LARGE", false},
	NoRoute:            {"NO_ROUTE", false},
	NoConsumers:        {"NO_CONSUMERS", false},
	ConnectionForced:   {"CONNECTION_FORCED", true},
	InvalidPath:        {"INVALID_PATH", true},
	AccessRefused:      {"ACCESS_REFUSED", false},
	NotFound:           {"NOT_FOUND", false},
	ResourceLocked:     {"RESOURCE_LOCKED", false},
	PreconditionFailed: {"PRECONDITION_FAILED", false},
	FrameError:         {"FRAME_ERROR", true},
	SyntaxError:        {"SYNTAX_ERROR", true},
	CommandInvalid:     {"COMMAND_INVALID", true},
	ChannelError:       {"CHANNEL_ERROR", true},
	UnexpectedFrame:    {"UNEXPECTED_FRAME", true},
	ResourceError:      {"RESOURCE_ERROR", true},
	NotAllowed:         {"NOT_ALLOWED", true},
	NotImplemented:     {"NOT_IMPLEMENTED", true},
	InternalError:      {"INTERNAL_ERROR", true},
}

// Error is why a channel or a connection is closed.
type Error struct {
	Code uint16
	Text string

	// For AMQP 1.0.
	Condition   string // "" for the usual one of the code
	Description string // Text without the name of the code, and with more room
}

// Errorf returns an error whose text begins with the name of its code, as in "NOT_FOUND - no queue".
func Errorf(code uint16, format string, args ...any) *Error {
	text := fmt.Sprintf(format, args...)
	return &Error{Code: code, Text: ShortText(codes[code].name + " - " + text), Description: shorten(text, descriptionMax)}
}

// descriptionMax lets an error fit into the smallest frame of AMQP 1.0.
const descriptionMax = 400

// ShortText returns a text as valid UTF-8 of at most 255 bytes, because some clients cannot decode anything else.
func ShortText(text string) string { return shorten(text, math.MaxUint8) }

func shorten(text string, most int) string {
	text = strings.ToValidUTF8(text, "?")
	if len(text) > most {
		const more = "..."
		text = strings.ToValidUTF8(text[:most-len(more)], "") + more
	}
	return text
}

func (e *Error) Error() string { return e.Text }

// Hard reports whether the error closes the connection, and not only its channel.
func (e *Error) Hard() bool { return codes[e.Code].hard }
