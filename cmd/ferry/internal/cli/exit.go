package cli

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/doctor"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/image"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/logdump"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/restore"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/split"
	"github.com/ferrymq/ferrymq/server"
)

// Exit codes, documented in docs/reference/cli.md. Programs rely on them.
const (
	ExitOK          = 0
	ExitFailed      = 1  // every other error
	ExitUsage       = 2  // wrong flags, arguments or settings
	ExitNotFound    = 3  // no such queue, topic, message, node or log
	ExitUnavailable = 4  // busy, no leader, no connection: nothing was done, try again
	ExitUnknown     = 5  // it may or may not have taken effect
	ExitRefused     = 6  // exists with other settings, in use, too large, invalid, denied, another protocol
	ExitNoResponder = 7  // request: the queue has no consumer; the request was not stored
	ExitExpired     = 8  // request: no reply in time; it may have been handled
	ExitLost        = 9  // request: its consumer was lost; it may have been handled
	ExitLocked      = 10 // server, log, doctor, recover: another process uses the data directory
	ExitStorage     = 11 // server: a store failed or hung; log, doctor: data is damaged
	ExitState       = 12 // server: the state machine cannot apply an entry
	ExitRemoved     = 13 // server, doctor: the node was removed from the cluster
	ExitDead        = 14 // request: it was dead-lettered or removed
	ExitDiffers     = 15 // apply --dry-run: the cluster differs from the file; no error has this code
	ExitInterrupted = 130
)

// usageError marks an error that the caller of the command made.
type usageError struct{ err error }

func (e usageError) Error() string { return e.err.Error() }
func (e usageError) Unwrap() error { return e.err }

func usagef(format string, args ...any) error {
	return usageError{fmt.Errorf(format, args...)}
}

// errQuiet ends the program with a failure that is already printed.
var errQuiet = errors.New("failed")

// errUnavailable is returned when a command itself finds the cluster unavailable.
var errUnavailable = errors.New("unavailable")

// errNotFound is returned when a command itself does not find something.
var errNotFound = errors.New("not found")

// exits maps errors to exit codes. The first match counts, so ErrUnknownOutcome
// comes before the timeout that caused it.
var exits = []struct {
	err  error
	code int
}{
	{client.ErrUnknownOutcome, ExitUnknown},
	{context.Canceled, ExitInterrupted},
	{image.ErrUsage, ExitUsage},
	{errDiffers, ExitDiffers},
	{server.ErrDefinitions, ExitUsage},
	{server.ErrFounding, ExitUsage},
	{client.ErrNoResponders, ExitNoResponder},
	{client.ErrExpired, ExitExpired},
	{client.ErrResponderLost, ExitLost},
	{client.ErrDeadLettered, ExitDead},
	{client.ErrNotFound, ExitNotFound},
	{errNotFound, ExitNotFound},
	{restore.ErrNotFound, ExitNotFound},
	{client.ErrBusy, ExitUnavailable},
	{client.ErrNoLeader, ExitUnavailable},
	{client.ErrShuttingDown, ExitUnavailable},
	{client.ErrTimeout, ExitUnavailable},
	{errUnavailable, ExitUnavailable},
	{restore.ErrHeld, ExitUnavailable},
	{client.ErrCredentials, ExitUsage},
	{client.ErrConflict, ExitRefused},
	{client.ErrInUse, ExitRefused},
	{client.ErrIncomplete, ExitRefused},
	{client.ErrUnroutable, ExitRefused},
	{client.ErrRefused, ExitRefused},
	{client.ErrTooLarge, ExitRefused},
	{client.ErrInvalid, ExitRefused},
	{client.ErrUnsupported, ExitRefused},
	{client.ErrDenied, ExitRefused},
	{client.ErrLimit, ExitRefused},
	{client.ErrVersion, ExitRefused},
	{client.ErrHandshake, ExitRefused},
	{client.ErrFenced, ExitRefused},
	{errUnsafeShrink, ExitRefused},
	{backup.ErrInvalid, ExitRefused},
	{split.ErrRefused, ExitRefused},
	{logdump.ErrNoLog, ExitNotFound},
	{server.ErrNothingToRecover, ExitNotFound},
	{doctor.ErrNoData, ExitNotFound},
	{store.ErrLocked, ExitLocked},
	{store.ErrCorrupt, ExitStorage},
	{server.ErrKey, ExitUsage},
	{server.ErrSecurity, ExitUsage},
	{server.ErrLocked, ExitLocked},
	{server.ErrStorage, ExitStorage},
	{server.ErrState, ExitState},
	{server.ErrRemoved, ExitRemoved},
	{server.ErrNameInUse, ExitRefused},
	{server.ErrOutdatedMajority, ExitRefused},
	{context.DeadlineExceeded, ExitUnavailable},
}

// exitCode returns the exit code of an error.
func exitCode(err error) int {
	if err == nil {
		return ExitOK
	}
	if _, ok := errors.AsType[usageError](err); ok {
		return ExitUsage
	}
	for _, e := range exits {
		if errors.Is(err, e.err) {
			return e.code
		}
	}
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return ExitUnavailable
	}
	return ExitFailed
}
