package sqs

import (
	"errors"
	"net/http"

	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

// codes has SQS's code for each status of a door.Problem. Any other, such as that of an unknown outcome,
// is an InternalFailure, which SDKs repeat.
var codes = map[int]wire.Code{
	http.StatusBadRequest:            wire.InvalidParameterValue,
	http.StatusUnauthorized:          wire.InvalidClientTokenID,
	http.StatusForbidden:             wire.AccessDenied,
	http.StatusNotFound:              wire.QueueDoesNotExist,
	http.StatusConflict:              wire.InvalidParameterValue,
	http.StatusRequestEntityTooLarge: wire.InvalidParameterValue,
	http.StatusTooManyRequests:       wire.RequestThrottled,
	http.StatusNotImplemented:        wire.UnsupportedOperation,
	http.StatusServiceUnavailable:    wire.ServiceUnavailable,
}

// errorOf returns any error of the door, the port or the client in the terms of SQS.
func errorOf(err error) *wire.Error {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		return e
	}
	p := door.ProblemOf(err)
	code, ok := codes[p.Status]
	if !ok {
		code = wire.InternalFailure
	}
	return &wire.Error{Code: code, Message: p.Message}
}

func missing(parameter string) error {
	return wire.MissingParameter.Errorf("the request needs the parameter %s", parameter)
}

// inRange returns an error if a parameter is given and not from least to most.
func inRange(parameter string, n *int, least, most int) error {
	if n != nil && (*n < least || *n > most) {
		return wire.InvalidParameterValue.Errorf("%s must be %d to %d, not %d", parameter, least, most, *n)
	}
	return nil
}
