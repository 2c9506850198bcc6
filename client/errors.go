package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/errtext"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// sentinelError is the error of a code or a cause.
type sentinelError struct{ text string }

func (e *sentinelError) Error() string { return errtext.Prefix + e.text }

// sentinels and causes map codes and causes to their errors.
var (
	sentinels = map[api.Code]*sentinelError{}
	causes    = map[api.Cause]*sentinelError{}
)

// codeError returns a new sentinel, and registers it for the codes.
func codeError(text string, codes ...api.Code) error {
	err := &sentinelError{text}
	for _, code := range codes {
		sentinels[code] = err
	}
	return err
}

// causeError returns a new sentinel, and registers it for the causes.
func causeError(text string, all ...api.Cause) error {
	err := &sentinelError{text}
	for _, cause := range all {
		causes[cause] = err
	}
	return err
}

// codeClosed is the code of operations that ended with the connection. No node sends it.
const codeClosed = api.Code(0xffff)

// Errors by code. Use errors.Is to check for them. Every api.Code except the confirmations
// has one.
var (
	ErrNotFound       = codeError("not found", api.CodeNotFound)
	ErrConflict       = codeError("conflict", api.CodeConflict) // exists with other settings, or the DedupID was used with other content
	ErrBusy           = codeError("busy", api.CodeBusy)
	ErrTooLarge       = codeError("too large", api.CodeTooLarge) // for the protocol, or for the limits of the queue
	ErrInvalid        = codeError("invalid", api.CodeInvalid)
	ErrUnsupported    = codeError("unsupported", api.CodeUnsupported)
	ErrDenied         = codeError("denied", api.CodeDenied)
	ErrInUse          = codeError("in use", api.CodeInUse)
	ErrNoLeader       = codeError("no leader", api.CodeNoLeader, api.CodeNotLeader)
	ErrLeaseLost      = codeError("lease lost", api.CodeLeaseLost)
	ErrSessionExpired = codeError("session expired", api.CodeSessionExpired)
	ErrFenced         = codeError("session was taken over by another process", api.CodeFenced)
	ErrOvertaken      = codeError("not applied, because a later operation came first", api.CodeOvertaken)
	ErrOutOfOrder     = codeError("out of order", api.CodeOutOfOrder)
	ErrAlreadyDone    = codeError("the answer is no longer available", api.CodeAlreadyDone)
	// ErrNoResponders means that the queue of a request has no connected consumer. The
	// request was not stored.
	ErrNoResponders = codeError("no responders", api.CodeNoResponders)
	// ErrResponderLost means that the responder of a request with NoRetry crashed or
	// disconnected. It may have processed the request.
	ErrResponderLost = codeError("responder lost", api.CodeResponderLost)
	// ErrExpired means that a request got no response before its deadline. It may have been
	// processed.
	ErrExpired = codeError("request expired", api.CodeExpired)
	// ErrDeadLettered means that a request failed too often, was rejected or was deleted.
	ErrDeadLettered = codeError("request dead-lettered", api.CodeDeadLettered)
	// ErrUnroutable means that the keys of a routed message lead to no queue.
	ErrUnroutable = codeError("unroutable", api.CodeUnroutable)
	// ErrRefused means that a queue did not take a routed message, usually because it is full.
	// Unless the message was part of a Tx, its other queues have it.
	ErrRefused = codeError("refused by a queue", api.CodeRefused)
	// ErrUnknownOutcome means that the operation may or may not have been applied.
	ErrUnknownOutcome = codeError("outcome unknown", api.CodeUnknownOutcome)
	ErrMalformed      = codeError("malformed", api.CodeMalformed)
	ErrVersion        = codeError("no common protocol version", api.CodeVersion)
	ErrHandshake      = codeError("handshake failed", api.CodeHandshake)
	ErrShuttingDown   = codeError("node is shutting down", api.CodeShuttingDown)
	// ErrTimeout means that the time ran out before anything was applied.
	ErrTimeout  = codeError("timed out, nothing was applied", api.CodeTimeout)
	ErrLimit    = codeError("limit reached", api.CodeLimit)
	ErrInternal = codeError("internal error", api.CodeInternal)
	// ErrClosed means that the program closed the connection or stopped the consumer.
	ErrClosed = codeError("closed", codeClosed)
)

// Errors by cause: why something is busy, a lease is lost or an existing queue conflicts.
// Every api.Cause has one. The error also Is ErrBusy, ErrLeaseLost, ErrConflict or
// ErrUnsupported. ErrMemory and ErrDisk also stand for a large queue that is held before the node is full.
var (
	ErrQueueFull       = causeError("queue is full", api.CauseMessages, api.CauseBytes)
	ErrWindowFull      = causeError("too many unanswered operations", api.CauseWindow)
	ErrMemory          = causeError("the node has reached its memory limit", api.CauseMemory)
	ErrDisk            = causeError("the node's disk is nearly full", api.CauseDisk)
	ErrOutboxFull      = causeError("a buffer between nodes is full", api.CauseOutbox)
	ErrTooMany         = causeError("too many sessions, queues or consumers", api.CauseSessions)
	ErrDedupFull       = causeError("the deduplication window is full", api.CauseDedup)
	ErrRateLimited     = causeError("the connection publishes too fast", api.CauseRate)
	ErrTooManyRequests = causeError("too many unanswered requests", api.CauseRequests)
	ErrLagging         = causeError("the node is still applying its log", api.CauseLag)
	ErrTooManyTenants  = causeError("too many tenants in the queue", api.CauseTenants)
	ErrTooManyGroups   = causeError("too many message groups in the queue", api.CauseGroups)
	// ErrEntryFull means that the cluster had too much work for one log entry. The client
	// retries by itself, and returns this error only when the time for the call is up.
	ErrEntryFull = causeError("the cluster is overloaded", api.CauseEntry)
	// ErrMakingRoom means that the queue must drop many old messages first (see
	// OverflowDropOldest). The client retries as for ErrEntryFull.
	ErrMakingRoom       = causeError("the queue is dropping old messages to make room", api.CauseRoom)
	ErrLeaseExpired     = causeError("the lease expired", api.CauseExpired)
	ErrSettled          = causeError("already settled", api.CauseSettled)
	ErrLeaseSessionOver = causeError("the session of the lease ended", api.CauseSessionEnded)
	ErrQueueGone        = causeError("the queue was deleted", api.CauseQueueGone)
	ErrNotHolder        = causeError("leased to another consumer", api.CauseNotHolder)
	ErrUnknownToken     = causeError("unknown lease token", api.CauseUnknownToken)
	ErrRequeued         = causeError("requeued by an operator", api.CauseRequeued)
	ErrUnreadable       = causeError("the message could not be read from disk", api.CauseUnreadable)

	// ErrOtherSettings means that the queue, topic or subscription exists with other
	// settings. An operator may have changed them.
	ErrOtherSettings = causeError("other settings", api.CauseSettings)
	// ErrOtherFilter means that the subscription exists with another Filter, Required or
	// Session. They cannot be changed.
	ErrOtherFilter = causeError("another filter", api.CauseFilter)
	// ErrOtherTopic means that the queue is a subscription of another topic.
	ErrOtherTopic = causeError("another topic", api.CauseOtherTopic)
	// ErrPlainQueue means that the queue exists and is not a subscription.
	ErrPlainQueue = causeError("not a subscription", api.CausePlainQueue)
	// ErrNoExchange comes with ErrNotFound if it is an exchange that an operation does not find.
	ErrNoExchange = causeError("no such exchange", api.CauseNoExchange)

	// ErrLocked means that another session owns the queue (see QueueOptions.Owned), and is connected.
	// The error also Is ErrInUse.
	ErrLocked = causeError("another session owns the queue", api.CauseLocked)
	// ErrOwnerDetached is like ErrLocked, but the owner is not connected. The queue is deleted unless
	// the owner returns before its session expires.
	ErrOwnerDetached = causeError("a session that is not connected owns the queue", api.CauseOwnerDetached)

	// ErrOtherShard means that a Tx, subscription, durable reply or move names queues of
	// several shards, or that the name of an asynchronous publish or of a part of a batch had
	// just been given to another shard. Nothing was applied. The error also Is
	// ErrUnsupported.
	ErrOtherShard = causeError("another shard", api.CauseOtherShard)
	// ErrOtherDurability means that the shard that owns the name has another Durability, or
	// that an update tried to change it. The error also Is ErrConflict.
	ErrOtherDurability = causeError("another durability", api.CauseDurability)
	// ErrShardChanging means that the shard is not open yet, or that the name is being given
	// to another shard. A call that waits retries, and returns this error when its time is up.
	ErrShardChanging = causeError("the shards are being changed", api.CauseLayout)

	// ErrSoleConsumer means that the queue has a sole consumer, or that a sole consumer was asked for and
	// the queue has others. The error also Is ErrInUse.
	ErrSoleConsumer = causeError("a sole consumer cannot share its queue", api.CauseSoleConsumer)
	// ErrSoleDetached is like ErrSoleConsumer, but the other consumers have lost their connection. Try
	// again: soon they are back, or end with their session. The error also Is ErrBusy.
	ErrSoleDetached = causeError("a consumer without a connection is in the way of a sole consumer", api.CauseSoleDetached)

	// ErrIDTaken means that a message was not moved or requeued, because the queue has unique jobs and another
	// message in it has the same DedupID. The message stays where it is. The error also Is ErrConflict.
	ErrIDTaken = causeError("another message in the queue has its deduplication ID", api.CauseIDTaken)
)

// Error is the type of the errors of this package. errors.Is matches the errors of its code
// and its cause, and every error that it wraps, for example that of a context.
type Error struct {
	Code       api.Code
	Cause      api.Cause
	Op         string // operation, for example "publish" or "ack"
	Resource   string // the queue, topic or node that it was for
	Detail     string
	Retryable  bool // the same call may succeed later
	RetryAfter time.Duration
	Node       string // the node that answered, or ""
	// Delivery is the delivery whose lease was lost, if that made a Tx fail.
	Delivery *Delivery

	wrapped  error
	spans    bool   // the client itself has refused the operation, because it names queues of several shards
	held     bool   // a held queue has refused the operation: Detail names it, and the node is not full
	named    bool   // Detail names the limit, so the list in the text of ErrTooMany would only mislead
	refusal  error  // why a node last refused a request whose time is up; not wrapped if the outcome is unknown
	revision uint64 // of the table of shards by which a shard has refused a name as not its own; 0: not known
}

func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString(errtext.Prefix)
	if e.Op != "" {
		b.WriteString(e.Op)
		if e.Resource != "" {
			fmt.Fprintf(&b, " %q", e.Resource)
		}
		b.WriteString(": ")
	}
	b.WriteString(text(e.Code))
	if cause := causeText(e.Cause); cause != "" && !e.held && !e.named {
		fmt.Fprintf(&b, " (%s)", cause)
	}
	if e.RetryAfter > 0 {
		fmt.Fprintf(&b, ", retry after %v", e.RetryAfter)
	}
	if e.Delivery != nil {
		fmt.Fprintf(&b, ": message %v of %q", e.Delivery.ID, e.Delivery.Queue)
	}
	if e.Detail != "" {
		b.WriteString(": " + e.Detail)
	}
	if e.wrapped != nil {
		b.WriteString(": " + e.wrapped.Error())
	}
	return b.String()
}

// Is reports whether target is the error of the code or the cause.
func (e *Error) Is(target error) bool {
	return target == sentinels[e.Code] || (e.Cause != api.CauseNone && target == causes[e.Cause])
}

// Unwrap returns the wrapped error, or nil.
func (e *Error) Unwrap() error { return e.wrapped }

// text returns the words for a code in an error message.
func text(code api.Code) string {
	if sentinel := sentinels[code]; sentinel != nil {
		return sentinel.text
	}
	return fmt.Sprintf("code %d", code)
}

// causeText returns the words for a cause in an error message, or "" if it needs none.
func causeText(cause api.Cause) string {
	switch cause {
	case api.CauseNone, api.CauseWaiting, api.CauseSNSTopic: // for the last two, Error.Detail says it
		return ""
	case api.CauseMessages: // this and the next share ErrQueueFull, but the text names the limit
		return "the queue has reached its message limit"
	case api.CauseBytes:
		return "the queue has reached its byte limit"
	}
	if sentinel := causes[cause]; sentinel != nil {
		return sentinel.text
	}
	return fmt.Sprintf("cause %d", cause)
}

// retryable reports whether the same call may succeed later. An overtaken operation was not applied, so a new call
// may.
func retryable(code api.Code) bool { return code.Retryable() || code == api.CodeOvertaken }

// localError returns an error that did not come from a node.
func localError(code api.Code, op, resource, detail string, wrapped error) *Error {
	return &Error{
		Code: code, Op: op, Resource: resource, Detail: detail,
		Retryable: retryable(code), wrapped: wrapped,
	}
}

// errorf is like localError with a formatted detail and no wrapped error.
func errorf(code api.Code, op, resource, format string, args ...any) *Error {
	return localError(code, op, resource, fmt.Sprintf(format, args...), nil)
}

// verdictError returns the error for a node's refusal of one item.
func verdictError(op, resource, node string, v api.Verdict, detail string) *Error {
	return &Error{
		Code: v.Code, Cause: v.Cause, Op: op, Resource: resource, Detail: detail, Node: node,
		Retryable: retryable(v.Code), RetryAfter: millis(v.RetryAfterMs), named: v.Cause == api.CauseSessions && detail != "",
	}
}

// about returns a copy of the error for another operation and resource.
func (e *Error) about(op, resource string) *Error {
	copied := *e
	copied.Op, copied.Resource = op, resource
	return &copied
}

// about adds the operation and resource to an error, and converts other errors to *Error.
func about(err error, op, resource string) error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.about(op, resource)
	}
	wire := transport.AsError(err)
	return localError(wire.Code, op, resource, "", err)
}

// join is like errors.Join, but does not wrap a single error.
func join(a, b error) error {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	}
	return errors.Join(a, b)
}

// orNil converts err to the type error. A nil *Error would otherwise become an error that is not nil.
func orNil(err *Error) error {
	if err == nil {
		return nil
	}
	return err
}

// ctxError returns the error of an ended context, with the cause if there is another one.
func ctxError(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if errors.Is(err, cause) {
		return err
	}
	return join(err, cause)
}

func isTooLarge(err error) bool { return errors.Is(err, record.ErrTooLarge) }
