package command

import "github.com/ferrymq/ferrymq/transport/api"

// All replicas must get the same result from an entry, also while they run different releases, and when
// a new release replays an old log. So the state machine keeps its old behaviour, and chooses by the
// version of the state.

// Version is a machine version: one behaviour of the state machine. Any change of an outcome needs a new
// version. The active version is part of the state. An entry raises it once every member supports the
// new one.
type Version uint16

const (
	// VersionFirst is the version of a new group, until an entry raises it.
	VersionFirst Version = 1
	// VersionServed is the version of the last release, and the oldest at which clients are served. Older
	// versions are only replayed.
	VersionServed Version = api.VersionServed
	// VersionCurrent is the newest version that this build knows.
	VersionCurrent Version = 11

	// VersionConnections is the first version in which commands carry the number
	// of their connection.
	VersionConnections Version = 2
	// VersionSteadyTimes is the first version with the steady clock (see Clock). From then on only fixed
	// times of delivery use the wall clock, which goes back when the leader's clock is set back.
	VersionSteadyTimes Version = 2
	// VersionUsers is the first version with the command AccessSet.
	VersionUsers Version = 2
	// VersionCertificates is the first version with the command Certificates.
	VersionCertificates Version = 3
	// VersionShards is the first version with the commands LayoutSet and Copy.
	VersionShards Version = 3
	// VersionTakes is the first version with takes, watches and queue options.
	VersionTakes Version = 3
	// VersionDrops is the first version whose state counts dropped messages by reason.
	VersionDrops Version = 4
	// VersionExtras is the first version with passwords, vhosts, policies and access.DefaultVhost.
	VersionExtras Version = 4
	// VersionLarge is the first version with messages above api.MaxMessageBytes, and with Unread.Client.
	VersionLarge Version = 4
	// VersionLargeCommits is the first version in which the messages of a commit together count as one large message.
	VersionLargeCommits Version = 11
	// VersionAbandoned is the first version with api.ReasonAbandoned.
	VersionAbandoned Version = 8
	// VersionLeft is the first version with api.ReasonLeft.
	VersionLeft Version = 9
	// VersionConsumerPriorities is the first version with Consume.Priority.
	VersionConsumerPriorities Version = 11
	// VersionAMQP10 is the first version with api.NoCredit and api.ReasonReleased, which AMQP 1.0 needs.
	VersionAMQP10 Version = 11
)

// Each difference between versions has a method, so that the code which depends on it says what differs
// instead of comparing numbers. When the version of a state is raised, fields that the old version did
// not store are zero, which means "not known".
//
// The methods use these terms:
//
//   - A take polls a queue and leases messages without a consumer, as HTTP and SQS workers do.
//   - An envelope is the part of a record with the exchange, keys and properties of an AMQP message.
//   - A letter is a dead letter, and its target is the queue or exchange to which it is forwarded.
//   - A feed is a binding, dead-letter route or the like. It works with the rights of a user, its owner.
//   - A limit of ready messages counts the messages that wait for a consumer, like x-max-length in RabbitMQ.
//   - The work of an entry is limited. Routing counts its work in words (package exchange).
//   - Busy is a refusal that the client may repeat later. Too large is final.
//   - A breaker stops deliveries after failures. While it is half open, it probes with a few messages.

// KeepsUsers reports whether the state can have users.
func (v Version) KeepsUsers() bool { return v >= VersionUsers }

// RefusesCertificates reports whether the state remembers the names of removed users, whose
// certificates are refused until an administrator allows them.
func (v Version) RefusesCertificates() bool { return v >= VersionCertificates }

// KeepsExtras reports whether the state can have the access rules of VersionExtras, for which
// access.Rules.Extended is true.
func (v Version) KeepsExtras() bool { return v >= VersionExtras }

// AllowsShards reports whether a cluster may have further groups beside group 0.
func (v Version) AllowsShards() bool { return v >= VersionShards }

// AllowsTakes reports whether messages can be leased to a user, without a consumer of a session.
func (v Version) AllowsTakes() bool { return v >= VersionTakes }

// KeepsEnvelopes reports whether a record can have an envelope.
func (v Version) KeepsEnvelopes() bool { return v >= VersionTakes }

// AllowsLarge reports whether the only message of an operation can have api.MaxMessageBytesV4.
func (v Version) AllowsLarge() bool { return v >= VersionLarge }

// AllowsLargeCommits reports whether the messages of a commit can have api.MaxMessageBytesV4 together.
func (v Version) AllowsLargeCommits() bool { return v >= VersionLargeCommits }

// KeepsOptions reports whether queues can have options: labels and a dead-letter target.
func (v Version) KeepsOptions() bool { return v >= VersionTakes }

// KeepsOrigins reports whether a forwarded dead letter remembers where and why it died.
func (v Version) KeepsOrigins() bool { return v >= 4 }

// KeepsAttemptQueues reports whether the history of a moved message names the queues of its attempts.
func (v Version) KeepsAttemptQueues() bool { return v >= 5 }

// BoundsHistories reports whether the histories of failed attempts in a shard have a budget of memory.
func (v Version) BoundsHistories() bool { return v >= 8 }

// KeepsErrorEnds reports whether a long error loses its middle. Below version 4 it loses its end.
func (v Version) KeepsErrorEnds() bool { return v >= 4 }

// HoldsLetters reports whether dead letters that their target has refused count against the limits of
// their queue. It also covers queues that promise to forward each letter at least once: the command Commit that
// forwards their letters is refused if one of them has lost its route, and would be dropped.
func (v Version) HoldsLetters() bool { return v >= 4 }

// KeepsTies reports whether a queue is tied to the shard of the queue that gets its dead letters through the
// default exchange, where the routing key is a queue's name. It also changes the text that refuses an operation
// across two shards: that advises a new name, because an existing name cannot be assigned to another shard.
func (v Version) KeepsTies() bool { return v >= 4 }

// NamesFirstInConflict reports whether a conflict in a deduplication window names the first message
// with the ID, as a duplicate does.
func (v Version) NamesFirstInConflict() bool { return v >= 3 }

// RefusesWhatNeverFits reports whether a publish that can never succeed is refused as too large instead of busy,
// so that its client stops repeating it. Such a publish exceeds a limit of ready messages by itself. Or it needs
// more work than a whole entry allows, which older versions notice only if no other publish came first in the entry.
func (v Version) RefusesWhatNeverFits() bool { return v >= 4 }

// RefusesBatchesWithAnyOverflow reports whether RefusesWhatNeverFits covers the batches of all queues. In older
// versions a batch above a limit of ready messages stays busy, unless its queue has api.OverflowReject.
func (v Version) RefusesBatchesWithAnyOverflow() bool { return v >= 6 }

// MovesNeedRoom reports whether a limit of ready messages refuses a move or redrive, also in a queue that
// drops its oldest messages for a publish or a forwarded letter.
func (v Version) MovesNeedRoom() bool { return v >= 4 }

// WeighsSearches reports whether a search among bindings counts as the work of several words, instead of one.
func (v Version) WeighsSearches() bool { return v >= 4 }

// ChecksContents reports whether an operation number that is used again with other
// contents is a conflict. Version 1 returns the first result.
func (v Version) ChecksContents() bool { return v >= 2 }

// SteadyTimes reports whether delays, TTLs and the deadlines of requests use the steady
// clock, which changes of the wall clock do not affect. In version 1 they use the wall
// clock. Messages and requests that were stored in version 1 keep using it.
func (v Version) SteadyTimes() bool { return v >= VersionSteadyTimes }

// WallGoesBack reports whether the state's wall clock goes back when the leader's clock
// is set back. In version 1 it never goes back.
func (v Version) WallGoesBack() bool { return v >= VersionSteadyTimes }

// CountsGaps reports whether a leader adds the time in which its machine was off to the steady clock.
func (v Version) CountsGaps() bool { return v >= 6 }

// NamesConflicts reports whether the refusal to create a queue, topic or subscription
// names the difference from the existing one, and whether one subscription too many for a
// topic is a final refusal. In version 1 the conflict has no cause, and one subscription
// too many is busy.
func (v Version) NamesConflicts() bool { return v >= 2 }

// EvictsSessions reports whether a new session replaces a detached one without consumers
// when the group has the most sessions that are possible.
func (v Version) EvictsSessions() bool { return v >= 2 }

// IgnoresDetached reports whether a queue is unused when all of its consumers are detached
// and have lost their leases. In version 1 detached consumers count.
func (v Version) IgnoresDetached() bool { return v >= 2 }

// FencesConnections reports whether a session belongs to the connection that attached it
// last. In version 1 all connections with its epoch have it.
func (v Version) FencesConnections() bool { return v >= VersionConnections }

// SavesBodies reports whether snapshots name files with the message bodies. In version 1 they
// have the bodies themselves.
func (v Version) SavesBodies() bool { return v >= 2 }

// CountsDeliveries reports whether queues count their deliveries, and their dead letters by
// reason.
func (v Version) CountsDeliveries() bool { return v >= 2 }

// CountsCopies reports whether a queue has two more counts: its copies, which are the messages that another
// queue has already counted as published, and its deliveries to takes.
func (v Version) CountsCopies() bool { return v >= 5 }

// CountsFailures reports whether a queue counts its failed attempts.
func (v Version) CountsFailures() bool { return v >= 6 }

// CountsTraffic reports whether exchanges count their messages.
func (v Version) CountsTraffic() bool { return v >= 6 }

// CountsDrops reports whether snapshots have the counts of dropped messages.
func (v Version) CountsDrops() bool { return v >= VersionDrops }

// KeepsBreakerCause reports whether a circuit breaker remembers the last error, and the
// outcomes that opened it.
func (v Version) KeepsBreakerCause() bool { return v >= 2 }

// SlowsEndlessRetries reports whether a message that SQS nacks again and again lets others pass.
func (v Version) SlowsEndlessRetries() bool { return v >= 4 }

// VersionGrowingConsumers is the first version with Consume.Grows.
const VersionGrowingConsumers Version = 11

// AwaitsCredit reports whether a queue above its limits of ready messages waits for the credit of a growing consumer.
func (v Version) AwaitsCredit() bool { return v >= VersionGrowingConsumers }

// KeepsHeaderSizes reports whether a new message remembers the size of its headers, so that a limit can count only
// its body.
func (v Version) KeepsHeaderSizes() bool { return v >= 11 }

// ReportsUnreadyBytes reports whether every queue that AMQP has declared reports the bytes of its messages that
// are not ready (api.QueueInfo.UnreadyBytes). In older versions only queues with a limit of ready messages do.
func (v Version) ReportsUnreadyBytes() bool { return v >= 5 }

// ProbesFreshMessages reports whether a half-open breaker prefers the messages with the fewest attempts.
func (v Version) ProbesFreshMessages() bool { return v >= 5 }

// ProbesWithoutResults reports whether breakers probe without waiting for results and close at any ack, and
// whether consumers have breakers too.
func (v Version) ProbesWithoutResults() bool { return v >= 6 }

// ProbesOften reports whether the pauses of a breaker grow by a sixteenth, and not by half.
func (v Version) ProbesOften() bool { return v >= 7 }

// ProbesAllTenants reports whether a probe can be a message of a tenant whose turn it is not.
func (v Version) ProbesAllTenants() bool { return v >= 7 }

// SharesTurns reports whether the tenants beyond a queue's limit share one turn instead of being refused, and
// whether only message groups count for the limit of groups.
func (v Version) SharesTurns() bool { return v >= 8 }

// AcksAfterTimeoutZero reports whether a lease that was taken through SQS and nacked is answered like one that has
// run out, so that a late ack may remove its message.
func (v Version) AcksAfterTimeoutZero() bool { return v >= 8 }

// ReservesTakes reports whether a queue with few takes may exceed the limit of its shard.
func (v Version) ReservesTakes() bool { return v >= 8 }

// MovesFailedGroups reports whether a message group goes to the next consumer in turn after a failure.
func (v Version) MovesFailedGroups() bool { return v >= 6 }

// BalancesGroups reports whether a message group leaves a consumer that holds far more messages than the next one.
func (v Version) BalancesGroups() bool { return v >= 6 }

// BacksOffDownstream reports whether the retry delay grows with downstream failures too.
func (v Version) BacksOffDownstream() bool { return v >= 6 }

// RequeuesEndlessRetries reports whether a message that is nacked again and again goes to the back of a quorum queue.
func (v Version) RequeuesEndlessRetries() bool { return v >= 5 }

// CountsPolls reports whether a worker that polls a queue counts as a responder of requests.
func (v Version) CountsPolls() bool { return v >= 4 }

// EditsMessages reports whether an Amend can replace the record of a message.
func (v Version) EditsMessages() bool { return v >= 2 }

// KeepsDelayEnds reports whether a message remembers when its delay ended, so that the age of
// a queue's oldest message does not include the delay.
func (v Version) KeepsDelayEnds() bool { return v >= 3 }

// LimitsIsolation reports whether a message is delivered alone only from its second crash on, or
// before its last attempt, and whether the reservation of a consumer for it ends by time. In older
// versions one crash is enough, and each such message reserves a consumer without an end.
func (v Version) LimitsIsolation() bool { return v >= 3 }

// ChecksAdoption reports whether a user who declares a dead-letter route or another feed again becomes its
// owner only with all the rights that it needs, and whether that rule also covers schedules.
func (v Version) ChecksAdoption() bool { return v >= 4 }

// OpensWithOperation reports whether a gateway may send the first operation of a session behind its Open and Attach,
// without waiting for their answers. An older leader would let such a publish into a held queue.
func (v Version) OpensWithOperation() bool { return v >= 8 }

// ChainsPublishes reports whether a publish can be chained to the one before it, so that it is not stored if
// that one was refused (see api.Stop).
func (v Version) ChainsPublishes() bool { return v >= 3 }

// IgnoresTraceHeaders reports whether messages with the same deduplication ID are duplicates
// when only their headers traceparent and tracestate differ. Before version 3 they conflict.
func (v Version) IgnoresTraceHeaders() bool { return v >= 3 }

// IgnoresHeaderOrder reports whether a deduplication window compares AMQP messages by record.Canonical.
func (v Version) IgnoresHeaderOrder() bool { return v >= 7 }

// KnowsReason reports whether a nack can have a reason.
func (v Version) KnowsReason(r api.Reason) bool {
	switch r {
	case api.ReasonAbandoned:
		return v >= VersionAbandoned
	case api.ReasonLeft:
		return v >= VersionLeft
	case api.ReasonReleased:
		return v >= VersionAMQP10
	}
	return r >= api.ReasonMessage && r <= api.ReasonUnstarted
}

// PassesAbandoned reports whether a message that was often abandoned can go to the back without a delay.
func (v Version) PassesAbandoned() bool { return v >= 9 }

// SparesLeft reports whether a message that is returned with api.ReasonLeft waits only shortly before its tenth
// attempt, and keeps its position before messages without a TTL if it expires soon.
func (v Version) SparesLeft() bool { return v >= 10 }

// NamesLimits reports whether every refusal with api.CauseSessions says which limit is reached.
func (v Version) NamesLimits() bool { return v >= 11 }

// AdvisesHomeShard reports whether the refusal of another shard's name advises assigning the user to that shard.
func (v Version) AdvisesHomeShard() bool { return v < 11 }

// MovesKeepDelays reports whether a scheduled message keeps its time when it is moved to another queue.
func (v Version) MovesKeepDelays() bool { return v >= 11 }

// PacksPages reports whether every replica packs dead letters in memory. It changes no result.
func (v Version) PacksPages() bool { return v >= 9 }

// KeepsErrorStarts reports whether the error of a short history also has the start of the text.
func (v Version) KeepsErrorStarts() bool { return v >= 9 }

// KeepsRetryCopies reports whether a message with record.TagRetryOf becomes the successor of that unique job.
func (v Version) KeepsRetryCopies() bool { return v >= 7 }

// HasHighPriorities reports whether a queue that AMQP has declared with priorities above 31 has all its levels.
func (v Version) HasHighPriorities() bool { return v >= 11 }

// RanksConsumers reports whether a consumer can have a priority.
func (v Version) RanksConsumers() bool { return v >= VersionConsumerPriorities }

// DelaysFIFOGroups reports whether a new message in a FIFO queue of SQS waits for the delayed messages of its group.
func (v Version) DelaysFIFOGroups() bool { return v >= 11 }

// TrimsInSmallSteps reports whether a length limit makes fewer dead letters in one entry than it may delete messages.
func (v Version) TrimsInSmallSteps() bool { return v >= 11 }
