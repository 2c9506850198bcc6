package api

// Values of ExplainReason.Kind.
const (
	ExplainEmpty             = "empty"
	ExplainPaused            = "paused"
	ExplainNoConsumer        = "no_consumer"
	ExplainConsumersDetached = "consumers_detached"
	ExplainNoCredit          = "no_credit"
	ExplainAloneWaits        = "alone_waits"     // a message is suspected of crashing its consumer, and waits until a consumer has settled all others
	ExplainAloneHeld         = "alone_held"      // a consumer has such a message, and gets no others
	ExplainExclusiveWaits    = "exclusive_waits" // the active consumer has no credit, is disconnected, or is cancelled and holds a message
	ExplainNoTake            = "no_take"         // messages are ready, and the workers of the last minute have not taken them
	ExplainGroupsBusy        = "groups_busy"
	ExplainTaken             = "taken" // takes hold all messages, an exclusive queue, or message groups
	ExplainGroupsBlocked     = "groups_blocked"
	ExplainGroupsParked      = "groups_parked"
	ExplainGroupWaits        = "group_waits" // one of the message groups that have waited longest
	ExplainBreakerOpen       = "breaker_open"
	ExplainBreakerProbing    = "breaker_probing"
	ExplainBreakerNeedsAcks  = "breaker_needs_acks" // only consumers without acks have credit, and they get no probe messages
	ExplainConsumerBreaker   = "consumer_breaker"   // consumers that keep failing get only probe messages
	ExplainRate              = "rate"
	ExplainPaced             = "paced"        // first deliveries are slow, because failures fill the memory
	ExplainTenantsBusy       = "tenants_busy" // tenants have as many leased messages as they may
	ExplainScheduled         = "scheduled"
	ExplainRetrying          = "retrying"
	ExplainAbandoned         = "abandoned"     // messages whose workers have closed during their first job, without a failure
	ExplainAwaitsRetry       = "awaits_retry"  // an exclusive queue delivers nothing until its retries are due
	ExplainRequeueLoop       = "requeue_loop"  // messages keep returning without backoff; the text has three lines: the fact, advice and a command
	ExplainSuccessors        = "successors"    // unique jobs that wait until the leased messages with their IDs are settled
	ExplainUnreadable        = "unreadable"    // messages that no node can read from its disk
	ExplainTooLarge          = "too_large"     // large messages that were assigned to a client that cannot read them
	ExplainSendMemory        = "send_memory"   // large messages that the node of their consumer had no memory to send
	ExplainMissed            = "missed"        // of a subscription: messages of its topic that it could not accept
	ExplainTopicRefuses      = "topic_refuses" // the topic refuses messages because a required subscription is too full for them
	ExplainTopicUnseen       = "topic_unseen"  // required subscriptions of the topic that were not checked; they may refuse messages, too
	ExplainStopped           = "stopped"       // the owner of the subscription lacks a right on its topic
	ExplainParked            = "parked_dlq_full"
	ExplainTargetMissing     = "target_missing" // dead letters wait, because their target does not exist
	ExplainTargetFull        = "target_full"
	ExplainTargetDenied      = "target_denied"    // the owner of the dead-letter target lacks a right to move the letters
	ExplainTargetTooSmall    = "target_too_small" // dead letters are larger than their target's limit in bytes
	ExplainTargetTaken       = "target_id_taken"  // the target has unique jobs, and the IDs of dead letters are taken there
	ExplainTargetHeld        = "target_held"      // the target of dead letters is too large for the room that is left
	ExplainTargetAlarm       = "target_alarm"     // the copies of dead letters need room, and the leader has an alarm
	ExplainOwned             = "owned"            // the only session that may consume the queue does not
	ExplainFull              = "full"             // the queue has as many messages or bytes as it may
	ExplainReadyLimit        = "ready_limit"      // the queue has as many ready messages or bytes as it may
	ExplainKeepsOverflow     = "keeps_overflow"   // a policy keeps the messages that a limit pushes out, so the limit frees no space
	ExplainLimit             = "limit"            // the deduplication window is full, or there are as many groups, tenants, consumers or takes as possible
	ExplainUnackedLimit      = "unacked_limit"    // AMQP consumers hold as much as their node allows, whatever their prefetch
	ExplainUnused            = "unused"           // the queue will be deleted unless it is used
	ExplainHistory           = "history"          // it is a history, which delivers nothing
	ExplainBindingStopped    = "binding_stopped"  // the owner of a binding on the way to the queue lacks a right
	ExplainBound             = "bound"            // of an empty queue: a binding through which it gets messages
	ExplainScheduleStopped   = "schedule_stopped" // the owner of a schedule of the queue lacks a right
	ExplainScheduleRefused   = "schedule_refused" // the queue has refused the message of a schedule
	ExplainHeld              = "queue_held"       // the queue is too large, is paced, or waits to trim; further lines of the text have the remedies
	ExplainSiblingHeld       = "sibling_held"     // a held queue gets messages from the same topic or exchange
	ExplainNoLeader          = "no_leader"
	ExplainNoQuorum          = "no_quorum"
	ExplainMemory            = "memory"
	ExplainBacklog           = "backlog" // too many messages for the memory of the leader
	ExplainDisk              = "disk"
	ExplainLag               = "lag"
	ExplainSnapshots         = "snapshots" // the log of a memory shard is full, because its snapshots are too slow
	ExplainWindow            = "window"    // a connection does not read its data fast enough
)

// Values of TraceEvent.Kind.
const (
	TracePublished    = "published"
	TraceDuplicate    = "duplicate"
	TraceDelivered    = "delivered"
	TraceAcked        = "acked"
	TraceNacked       = "nacked"
	TraceRejected     = "rejected"
	TraceExtended     = "extended"
	TraceExpiredLease = "expired_lease"
	TraceReturned     = "returned"
	TraceReady        = "ready"
	TraceExpired      = "expired"
	TraceDead         = "dead"
	TraceParked       = "parked"
	TraceMoved        = "moved"
	TraceDeleted      = "deleted"
	TracePurged       = "purged"
	TraceQueueDeleted = "queue_deleted"
	TraceRequeued     = "requeued"
	TraceScheduled    = "scheduled"
	TraceReplaced     = "replaced" // by an edit or a newer unique job; the detail is the new ID
	TraceEdited       = "edited"   // the detail is the former ID
	TraceAnswered     = "answered"
	TraceDropped      = "dropped"
	TraceMissed       = "missed"
)
