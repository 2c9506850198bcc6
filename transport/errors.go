package transport

import (
	"errors"
	"fmt"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Errorf returns an Error that is retryable if its code is.
func Errorf(code api.Code, format string, args ...any) *Error {
	return &Error{Code: code, Message: fmt.Sprintf(format, args...), Retryable: code.Retryable()}
}

// Error returns the code and, if there is one, the message.
func (e *Error) Error() string {
	if e.Message == "" {
		return e.Code.String()
	}
	return e.Code.String() + ": " + e.Message
}

// Is reports whether target is the same code, or an *Error with the same code.
func (e *Error) Is(target error) bool {
	switch t := target.(type) {
	case api.Code:
		return e.Code == t
	case *Error:
		return e.Code == t.Code
	}
	return false
}

// AsError converts any error to an *Error. It returns the *Error that err wraps, an
// Error with the code of a FrameError, or one with CodeInternal.
func AsError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	if frame, ok := errors.AsType[*FrameError](err); ok {
		return Errorf(frame.Code(), "%s", err.Error())
	}
	return Errorf(api.CodeInternal, "%s", err.Error())
}
