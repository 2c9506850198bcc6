package transport

import "github.com/ferrymq/ferrymq/transport/api"

// The first release had these names here, and the errors and answers of package client have their
// types. So programs use them. New code, and every new constant, belongs in package api.

// Aliases of types of package api.
type (
	Code   = api.Code
	Cause  = api.Cause
	Action = api.Action
)

// Aliases of the constants of api.Code.
const (
	CodeAlreadyDone    = api.CodeAlreadyDone
	CodeBusy           = api.CodeBusy
	CodeConflict       = api.CodeConflict
	CodeDeadLettered   = api.CodeDeadLettered
	CodeDenied         = api.CodeDenied
	CodeDropped        = api.CodeDropped
	CodeDuplicate      = api.CodeDuplicate
	CodeExpired        = api.CodeExpired
	CodeFenced         = api.CodeFenced
	CodeHandshake      = api.CodeHandshake
	CodeInUse          = api.CodeInUse
	CodeInternal       = api.CodeInternal
	CodeInvalid        = api.CodeInvalid
	CodeLeaseLost      = api.CodeLeaseLost
	CodeLimit          = api.CodeLimit
	CodeMalformed      = api.CodeMalformed
	CodeNoLeader       = api.CodeNoLeader
	CodeNoResponders   = api.CodeNoResponders
	CodeNotFound       = api.CodeNotFound
	CodeNotLeader      = api.CodeNotLeader
	CodeOK             = api.CodeOK
	CodeOutOfOrder     = api.CodeOutOfOrder
	CodeOvertaken      = api.CodeOvertaken
	CodeResponderLost  = api.CodeResponderLost
	CodeSessionExpired = api.CodeSessionExpired
	CodeShuttingDown   = api.CodeShuttingDown
	CodeTimeout        = api.CodeTimeout
	CodeTooLarge       = api.CodeTooLarge
	CodeUnknownOutcome = api.CodeUnknownOutcome
	CodeUnsupported    = api.CodeUnsupported
	CodeVersion        = api.CodeVersion
)

// Aliases of the constants of api.Cause.
const (
	CauseBytes        = api.CauseBytes
	CauseDedup        = api.CauseDedup
	CauseDisk         = api.CauseDisk
	CauseEntry        = api.CauseEntry
	CauseExpired      = api.CauseExpired
	CauseGroups       = api.CauseGroups
	CauseLag          = api.CauseLag
	CauseMemory       = api.CauseMemory
	CauseMessages     = api.CauseMessages
	CauseNone         = api.CauseNone
	CauseNotHolder    = api.CauseNotHolder
	CauseOutbox       = api.CauseOutbox
	CauseQueueGone    = api.CauseQueueGone
	CauseRate         = api.CauseRate
	CauseRequests     = api.CauseRequests
	CauseRequeued     = api.CauseRequeued
	CauseRoom         = api.CauseRoom
	CauseSessionEnded = api.CauseSessionEnded
	CauseSessions     = api.CauseSessions
	CauseSettled      = api.CauseSettled
	CauseTenants      = api.CauseTenants
	CauseUnknownToken = api.CauseUnknownToken
	CauseWindow       = api.CauseWindow
)

// Aliases of the constants of api.Action.
const (
	ActionAck    = api.ActionAck
	ActionExtend = api.ActionExtend
	ActionNack   = api.ActionNack
	ActionReject = api.ActionReject
)
