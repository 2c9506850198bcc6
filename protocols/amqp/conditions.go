package amqp

import (
	"cmp"
	"errors"
	"net/http"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// conditions has, for each reply code, the condition of AMQP 1.0 and the status on the management link.
var conditions = map[uint16]struct {
	name   string
	status int
}{
	frame.ContentTooLarge:    {"amqp:link:message-size-exceeded", http.StatusRequestEntityTooLarge},
	frame.ConnectionForced:   {"amqp:connection:forced", http.StatusServiceUnavailable},
	frame.AccessRefused:      {"amqp:unauthorized-access", http.StatusForbidden},
	frame.NotFound:           {"amqp:not-found", http.StatusNotFound},
	frame.ResourceLocked:     {"amqp:resource-locked", http.StatusBadRequest},
	frame.PreconditionFailed: {"amqp:precondition-failed", http.StatusConflict},
	frame.FrameError:         {"amqp:connection:framing-error", http.StatusBadRequest},
	frame.SyntaxError:        {"amqp:decode-error", http.StatusBadRequest},
	frame.CommandInvalid:     {"amqp:invalid-field", http.StatusBadRequest},
	frame.ChannelError:       {"amqp:illegal-state", http.StatusBadRequest},
	frame.ResourceError:      {"amqp:resource-limit-exceeded", http.StatusBadRequest},
	frame.NotAllowed:         {"amqp:not-allowed", http.StatusBadRequest},
	frame.NotImplemented:     {"amqp:not-implemented", http.StatusBadRequest},
	frame.InternalError:      {"amqp:internal-error", http.StatusInternalServerError},
}

// The conditions that have no reply code of their own.
const (
	resourceDeleted  = "amqp:resource-deleted"
	handleInUse      = "amqp:session:handle-in-use"
	unattachedHandle = "amqp:session:unattached-handle"
	transferLimit    = "amqp:link:transfer-limit-exceeded"
)

// withCondition returns a copy of an error that has another condition.
func withCondition(condition string, e *frame.Error) *frame.Error {
	other := *e
	other.Condition = condition
	return &other
}

func notServed(format string, args ...any) *frame.Error {
	return frame.Errorf(frame.NotImplemented, format, args...)
}

// errorOf10 is channel.ErrorOf with the errors of the codec.
func errorOf10(err error) *frame.Error {
	_, garbled := errors.AsType[amqp10.FrameError](err)
	switch {
	case garbled:
		return frame.Errorf(frame.FrameError, "%v", err)
	case errors.Is(err, amqp10.ErrMalformed):
		return frame.Errorf(frame.SyntaxError, "%v", err)
	case errors.Is(err, sections.ErrTooLarge):
		return frame.Errorf(frame.ContentTooLarge, "%v", err)
	case errors.Is(err, sections.ErrNotServed):
		return notServed("%v", err)
	}
	return channel.ErrorOf(err)
}

// isUndecodable reports whether reading a frame has failed for its bytes, and not for its socket.
func isUndecodable(err error) bool {
	_, garbled := errors.AsType[amqp10.FrameError](err)
	_, refused := errors.AsType[*frame.Error](err)
	return garbled || refused || errors.Is(err, amqp10.ErrMalformed)
}

// endsConnection reports whether an error of a link closes the connection. Only that tells a client that an outcome is
// unknown, and makes its library connect again.
func endsConnection(e *frame.Error) bool {
	return e.Code == frame.ConnectionForced || e.Code == frame.InternalError
}

func description(e *frame.Error) string {
	if e.Code == frame.ConnectionForced {
		return "Connection forced: " + e.Description // RabbitMQ's words, which programs look for
	}
	return e.Description
}

func conditionOf(e *frame.Error) string { return cmp.Or(e.Condition, conditions[e.Code].name) }

// encodeError returns nil for nil. info are the keys and values of further facts.
func encodeError(e *frame.Error, info ...amqp10.Value) amqp10.Value {
	if e == nil {
		return nil
	}
	var facts amqp10.Value
	if info != nil {
		facts = amqp10.Map(info...)
	}
	return amqp10.Error.With(amqp10.Symbol(conditionOf(e)), amqp10.String(description(e)), facts)
}
