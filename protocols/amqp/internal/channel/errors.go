package channel

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/text/errtext"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// ErrNoLastQueue answers the empty name of a queue on a channel that has declared none.
var ErrNoLastQueue = frame.Errorf(frame.NotFound, "no previously declared queue")

// replyCodes has the reply codes for errors of the client. The first row that matches counts. An unknown
// outcome closes the connection: that is the only way in which AMQP can say it.
var replyCodes = []struct {
	code uint16
	errs []error
}{
	{frame.ConnectionForced, []error{
		client.ErrUnknownOutcome, client.ErrClosed, client.ErrSessionExpired, client.ErrFenced, client.ErrShuttingDown,
		client.ErrNoLeader, client.ErrTimeout, client.ErrShardChanging, context.Canceled, context.DeadlineExceeded,
	}},
	{frame.AccessRefused, []error{client.ErrDenied}},
	{frame.ResourceLocked, []error{client.ErrLocked}},
	{frame.NotFound, []error{client.ErrNotFound}},
	{frame.PreconditionFailed, []error{
		client.ErrConflict, client.ErrInUse, client.ErrInvalid, client.ErrTooLarge, client.ErrLeaseLost,
		client.ErrOtherShard, client.ErrLimit, client.ErrBusy,
	}},
	{frame.NotImplemented, []error{client.ErrUnsupported}},
}

// ErrorOf returns the reply for an error that is not nil. A *frame.Error stays as it is.
func ErrorOf(err error) *frame.Error {
	if e, ok := errors.AsType[*frame.Error](err); ok {
		return e
	}
	return frame.Errorf(codeOf(err), "%s", textOf(declaration.WithVhostAdvice(err)))
}

func codeOf(err error) uint16 {
	for _, row := range replyCodes {
		for _, target := range row.errs {
			if errors.Is(err, target) {
				return row.code
			}
		}
	}
	return frame.InternalError
}

func textOf(err error) string { return errtext.Plain(err.Error()) }

// ErrorAbout is like ErrorOf, but has RabbitMQ's words for a missing name or right. kind is "queue" or
// "exchange", and name is the name that the client used. It returns nil for nil.
func (c *Connection) ErrorAbout(err error, kind, name string) error {
	switch {
	case err == nil:
		return nil
	case codeOf(err) == frame.NotFound:
		return frame.Errorf(frame.NotFound, "no %s '%s' in vhost '%s'", kind, name, c.Vhost)
	case codeOf(err) == frame.AccessRefused:
		return frame.Errorf(frame.AccessRefused, "access to %s '%s' in vhost '%s' refused for user '%s': %s", kind, name, c.Vhost, c.User, detailOf(err))
	case errors.Is(err, client.ErrLocked):
		return frame.Errorf(frame.ResourceLocked, "cannot obtain exclusive access to locked %s '%s' in vhost '%s'. "+ // Java looks for both sentences
			"It could be originally declared on another connection or the exclusive property value does not match that of the original declaration.", kind, name, c.Vhost)
	}
	return ErrorOf(err)
}

// detailOf leaves out the operation and the name, so that the reason fits into a reply.
func detailOf(err error) string {
	if e, ok := errors.AsType[*client.Error](err); ok && e.Detail != "" {
		return e.Detail
	}
	return textOf(err)
}
