package wire

import (
	"fmt"
	"net/http"
)

// Code is a kind of error. SDKs choose their exception by it, and decide whether to repeat the request.
type Code struct {
	Name   string // in the JSON form, and for an entry of a batch
	Query  string // in the Query form and in the header x-amzn-query-error
	Status int
}

// SenderFault reports whether the same request would fail again.
func (c Code) SenderFault() bool {
	return c.Status < http.StatusInternalServerError && c.Status != http.StatusTooManyRequests
}

func code(name string, status int) Code { return Code{name, name, status} }

// prefixed returns a code that has the name of the service in the Query form.
func prefixed(name string) Code {
	return Code{name, "AWS.SimpleQueueService." + name, http.StatusBadRequest}
}

// The codes of SQS that the door uses.
var (
	InvalidAction          = code("InvalidAction", http.StatusBadRequest)
	InvalidAddress         = code("InvalidAddress", http.StatusNotFound)
	InvalidAttributeName   = code("InvalidAttributeName", http.StatusBadRequest)
	InvalidAttributeValue  = code("InvalidAttributeValue", http.StatusBadRequest)
	InvalidMessageContents = code("InvalidMessageContents", http.StatusBadRequest)
	InvalidParameterValue  = code("InvalidParameterValue", http.StatusBadRequest)
	MalformedQueryString   = code("MalformedQueryString", http.StatusBadRequest)
	MissingAction          = code("MissingAction", http.StatusBadRequest)
	MissingParameter       = code("MissingParameter", http.StatusBadRequest)
	ReceiptHandleIsInvalid = code("ReceiptHandleIsInvalid", http.StatusBadRequest)
	ResourceNotFound       = code("ResourceNotFoundException", http.StatusNotFound)
	SerializationException = code("SerializationException", http.StatusBadRequest)

	BatchEntryIdsNotDistinct     = prefixed("BatchEntryIdsNotDistinct")
	BatchRequestTooLong          = prefixed("BatchRequestTooLong")
	EmptyBatchRequest            = prefixed("EmptyBatchRequest")
	InvalidBatchEntryID          = prefixed("InvalidBatchEntryId")
	MessageNotInflight           = prefixed("MessageNotInflight")
	TooManyEntriesInBatchRequest = prefixed("TooManyEntriesInBatchRequest")
	UnsupportedOperation         = prefixed("UnsupportedOperation")

	QueueDoesNotExist = Code{"QueueDoesNotExist", "AWS.SimpleQueueService.NonExistentQueue", http.StatusBadRequest}
	QueueNameExists   = Code{"QueueNameExists", "QueueAlreadyExists", http.StatusBadRequest}

	// CouldNotDetermineMessageSource is only the FailureReason of a message move task.
	CouldNotDetermineMessageSource = code("CouldNotDetermineMessageSource", http.StatusBadRequest)

	AccessDenied          = code("AccessDenied", http.StatusForbidden)
	IncompleteSignature   = code("IncompleteSignature", http.StatusForbidden)
	InvalidClientTokenID  = code("InvalidClientTokenId", http.StatusForbidden)
	RequestExpired        = code("RequestExpired", http.StatusForbidden)
	SignatureDoesNotMatch = code("SignatureDoesNotMatch", http.StatusForbidden)

	// RequestThrottled has the status 429, because the default retry mode of boto3 does not repeat it
	// with 400, and 403 is for denials.
	RequestThrottled   = code("RequestThrottled", http.StatusTooManyRequests)
	InternalFailure    = code("InternalFailure", http.StatusInternalServerError)
	ServiceUnavailable = code("ServiceUnavailable", http.StatusServiceUnavailable)
)

// The codes that only SNS has.
var (
	InvalidParameter      = code("InvalidParameter", http.StatusBadRequest)
	ParameterValueInvalid = code("ParameterValueInvalid", http.StatusBadRequest)
	TagLimitExceeded      = code("TagLimitExceeded", http.StatusBadRequest)
	InvalidState          = code("InvalidState", http.StatusBadRequest)
	ReplayLimitExceeded   = code("ReplayLimitExceeded", http.StatusForbidden)
	AuthorizationError    = code("AuthorizationError", http.StatusForbidden)
	NotFound              = code("NotFound", http.StatusNotFound)
	TaggedNotFound        = code("ResourceNotFound", http.StatusNotFound)
	InternalError         = code("InternalError", http.StatusInternalServerError)

	// Throttling is in place of SNS's Throttled, which boto3 does not repeat.
	Throttling = code("Throttling", http.StatusTooManyRequests)
)

// Error is a refusal in the terms of SQS or SNS.
type Error struct {
	Code    Code
	Message string
}

func (e *Error) Error() string { return e.Code.Name + ": " + e.Message }

// Errorf returns an Error with this code. Quote a caller's text with %.80q, so that the message is short.
func (c Code) Errorf(format string, a ...any) error {
	return &Error{c, fmt.Sprintf(format, a...)}
}
