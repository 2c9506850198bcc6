package modeltest

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// kinds has the names of the commands.
var kinds = map[command.Kind]string{
	command.KindLeader: "leader", command.KindDetachNode: "detach node", command.KindOpen: "open", command.KindAttach: "attach",
	command.KindDetach: "detach", command.KindEnd: "end", command.KindPublish: "publish", command.KindSettle: "settle",
	command.KindConsume: "consume", command.KindCancel: "cancel", command.KindCredit: "credit", command.KindQueueCreate: "create",
	command.KindQueueUpdate: "update", command.KindQueueDelete: "delete", command.KindQueuePurge: "purge",
	command.KindQueuePause: "pause", command.KindVersion: "version", command.KindCheckpoint: "checkpoint", command.KindCommit: "commit",
	command.KindAmend: "amend", command.KindBreaker: "breaker", command.KindGroupResume: "group resume",
	command.KindTenantWeight: "tenant weight", command.KindTopicCreate: "topic create", command.KindTopicDelete: "topic delete",
	command.KindSubscribe: "subscribe", command.KindRequest: "request", command.KindReply: "reply", command.KindAwait: "await",
	command.KindSetCredit: "set credit",
	command.KindUnread:    "unread", command.KindQueueOptions: "options", command.KindTake: "take",
	command.KindExchangeCreate: "exchange create", command.KindExchangeDelete: "exchange delete", command.KindBind: "bind", command.KindUnbind: "unbind",
	command.KindQueueTouch: "touch", command.KindRoute: "route", command.KindSchedule: "schedule", command.KindScheduleTick: "schedule tick",
	command.KindProcessEnded: "process ended", command.KindQueueChange: "change", command.KindPace: "pace", command.KindBrake: "brake",
	command.KindExchangeRelabel: "exchange relabel", command.KindKeep: "keep",
}

// codes has the result codes of commands: all except Unsupported, which only nodes return,
// and those that only a request can end with.
var codes = map[api.Code]string{
	api.CodeOK: "ok", api.CodeDuplicate: "duplicate", api.CodeDropped: "dropped", api.CodeAlreadyDone: "already_done",
	api.CodeLeaseLost: "lease_lost", api.CodeBusy: "busy", api.CodeConflict: "conflict", api.CodeNotFound: "not_found",
	api.CodeOvertaken: "overtaken", api.CodeOutOfOrder: "out_of_order", api.CodeSessionExpired: "session_expired",
	api.CodeFenced: "fenced", api.CodeTooLarge: "too_large", api.CodeInvalid: "invalid", api.CodeDenied: "denied", api.CodeInUse: "in_use",
	api.CodeNoResponders: "no_responders", api.CodeExpired: "expired", api.CodeUnroutable: "unroutable", api.CodeRefused: "refused",
}

// answerCodes has the codes that a request can end with.
var answerCodes = map[api.Code]string{
	api.CodeOK: "ok", api.CodeResponderLost: "responder_lost", api.CodeExpired: "expired", api.CodeDeadLettered: "dead_lettered",
}

// causes has the causes of results. A history has too few sessions and requests for the
// limits of their numbers, which have their own tests in package fsm.
var causes = map[api.Cause]string{
	api.CauseMessages: "messages", api.CauseBytes: "bytes", api.CauseWindow: "window", api.CauseDedup: "dedup",
	api.CauseExpired: "expired", api.CauseSettled: "settled", api.CauseSessionEnded: "session_ended",
	api.CauseQueueGone: "queue_gone", api.CauseNotHolder: "not_holder", api.CauseUnknownToken: "unknown_token",
	api.CauseRequeued: "requeued", api.CauseTenants: "tenants", api.CauseGroups: "groups", api.CauseRoom: "room", api.CauseEntry: "entry",
	api.CauseLocked: "locked", api.CauseOwnerDetached: "owner_detached",
}

// reached has the states that a run must reach.
var reached = []string{
	"first deliveries", "deliveries again", "deliveries of the dead", "dead: failures", "dead: rejected",
	"dead: expired", "dead: overflow", "dead: group", "parked messages", "restored from a snapshot",
	"retrying messages", "scheduled messages", "parked groups", "parked groups without messages", "dead-lettering groups", "batches of a group",
	"tenants that take turns", "exclusive queues with a consumer", "messages blamed for a crash",
	"messages leased alone", "messages that wait for a consumer", "such behind one of their group", "subscriptions that missed something",
	"windows with ids", "open breakers", "breakers that probe", "later rounds of probes", "rates that are used up",
	"stored answers", "restored with discarded subqueues", "discarded requests",
	"entries that leave something due", "taken messages", "taken messages of a group", "messages whose take ran out",
	"dead letters that expired",
}

// rare has the codes and causes that a short run may not reach.
var rare = map[string]bool{
	"code duplicate": true, "code overtaken": true, "code too_large": true, "code expired": true,
	"answer ok": true, "answer responder_lost": true, "answer expired": true, "answer dead_lettered": true,
	"cause room": true, "cause entry": true, "cause expired": true, "cause session_ended": true, "cause requeued": true, "cause dedup": true,
	"cause locked": true, "cause owner_detached": true,
}

// leastOf returns the least count of a code or cause.
func leastOf(what string) int {
	if rare[what] && seenMin == 0 {
		return 0
	}
	return 1
}
