package door

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/errtext"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Problem is an error as a door reports it. Statuses 429 and 503 promise that nothing was done.
type Problem struct {
	Status     int
	Code       string // a name of api.CodeNames
	Cause      string // a name of api.CauseNames, or ""
	Message    string
	RetryAfter time.Duration // above 0 with the statuses 429 and 503
}

func (p *Problem) Error() string { return p.Message }

// SetRetryAfter asks the caller to try again after a pause, unless that is 0.
func SetRetryAfter(w http.ResponseWriter, pause time.Duration) {
	if pause > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int((pause+time.Second-1)/time.Second)))
	}
}

// retryDefault is the pause that a caller is asked for if the broker has named none.
const retryDefault = time.Second

// statuses has the status of each code. Any other code is an error of FerryMQ itself.
var statuses = map[api.Code]int{
	api.CodeInvalid:        http.StatusBadRequest,
	api.CodeMalformed:      http.StatusBadRequest,
	api.CodeDenied:         http.StatusForbidden,
	api.CodeNotFound:       http.StatusNotFound,
	api.CodeConflict:       http.StatusConflict,
	api.CodeInUse:          http.StatusConflict,
	api.CodeLeaseLost:      http.StatusConflict,
	api.CodeUnroutable:     http.StatusConflict,
	api.CodeRefused:        http.StatusConflict,
	api.CodeTooLarge:       http.StatusRequestEntityTooLarge,
	api.CodeBusy:           http.StatusTooManyRequests,
	api.CodeLimit:          http.StatusTooManyRequests,
	api.CodeUnsupported:    http.StatusNotImplemented,
	api.CodeNoLeader:       http.StatusServiceUnavailable,
	api.CodeNotLeader:      http.StatusServiceUnavailable,
	api.CodeShuttingDown:   http.StatusServiceUnavailable,
	api.CodeTimeout:        http.StatusServiceUnavailable,
	api.CodeSessionExpired: http.StatusServiceUnavailable,
	api.CodeOvertaken:      http.StatusServiceUnavailable,
	api.CodeOutOfOrder:     http.StatusServiceUnavailable,
	api.CodeUnknownOutcome: http.StatusGatewayTimeout,
}

// Problemf returns the problem for a code of the protocol.
func Problemf(code api.Code, format string, a ...any) *Problem {
	p := &Problem{Status: cmp.Or(statuses[code], http.StatusInternalServerError), Code: code.String(), Message: fmt.Sprintf(format, a...)}
	if p.Status == http.StatusTooManyRequests || p.Status == http.StatusServiceUnavailable {
		p.RetryAfter = retryDefault
	}
	return p
}

// Invalid returns the problem for a mistake in a request.
func Invalid(format string, a ...any) *Problem { return Problemf(api.CodeInvalid, format, a...) }

// ProblemOf returns the problem for an error of the client or of the port.
func ProblemOf(err error) *Problem {
	if p, ok := errors.AsType[*Problem](err); ok {
		return p
	}
	message := strings.ReplaceAll(errtext.Line(err), ": "+context.DeadlineExceeded.Error(), "") // only a Go program needs that
	e, ok := errors.AsType[*client.Error](err)
	switch {
	case !ok:
		return Problemf(api.CodeInternal, "%s", message)
	case errors.Is(err, client.ErrUnknownOutcome):
		return Problemf(api.CodeUnknownOutcome, "%s", message)
	case errors.Is(err, client.ErrClosed):
		return Problemf(api.CodeShuttingDown, "the node is stopping, or the login has ended: nothing was done")
	case e.Code == api.CodeTimeout && errors.Is(err, client.ErrNoLeader):
		return Problemf(api.CodeNoLeader, "%s", message)
	}
	p := Problemf(e.Code, "%s", message)
	if e.Cause != api.CauseNone {
		p.Cause = e.Cause.String()
	}
	if p.RetryAfter > 0 {
		p.RetryAfter = cmp.Or(e.RetryAfter, p.RetryAfter)
	}
	return p
}
