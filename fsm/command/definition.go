package command

import "github.com/ferrymq/ferrymq/transport/api"

// This file has the commands that create, change and delete queues, topics and subscriptions. "Only with
// a Connection" means that a field is in the log only if OpHeader.Connection is set, which it is for a
// session that was attached in machine version 2 or later.
//
// An optional field at the end of a command is written only if it or a later field is set, so that other
// commands keep the bytes of older versions. A reader reads it if bytes are left.
//
// A policy gives settings to the queues whose names match it. An operator policy sets limits that only an
// administrator can lift. "The node" is the one that makes the command from a client's request.

// QueueCreate makes a queue and its dead-letter queue.
type QueueCreate struct {
	OpHeader
	Queue      string
	Settings   api.QueueSettings
	IfMissing  bool             // an existing queue is accepted with other settings, too. Only with a Connection
	Durability api.Durability   // only with a Connection, from machine version 3 on
	Options    api.QueueOptions // from machine version 3 on
	// PolicyOwner is set by the node if the dead-letter route comes from a policy. The route then depends on
	// the rights of this user, and not on those of the session's user.
	PolicyOwner string
	// Escapes is set by the node if the new queue would escape an operator policy, and names that policy. The
	// command then creates no queue, but still accepts one that exists. From VersionEnforcedPolicies on.
	Escapes string
	Room    QueueRoom
}

func (*QueueCreate) Kind() Kind { return KindQueueCreate }
func (x *QueueCreate) fields(f *codec) {
	f.header(&x.OpHeader)
	f.queueRoom(&x.Room)
	f.text(&x.Queue)
	f.settings(&x.Settings)
	// Escapes is optional but not at the end. If it is set, the writer puts a nil before it. The next field is never
	// nil, so a reader can tell the two apart.
	f.escapes(&x.Escapes)
	f.queueCreation(&x.IfMissing, &x.Durability, &x.Options)
	// The dead-letter route is one of the options, so there is no PolicyOwner without them. A reader has read the
	// options by now.
	if !x.Options.IsZero() {
		f.lastText(&x.PolicyOwner)
	}
}

// VersionQueueShares is the first version for which SharesQueues is true.
const VersionQueueShares Version = 7

// SharesQueues reports whether a queue keeps the user who created it, and whether the limits of a shard's queues
// have a reserve for other users and vhosts.
func (v Version) SharesQueues() bool { return v >= VersionQueueShares }

// QueueRoom is the memory that the leader has for the queues of a shard, without their messages. The leader adds
// it from VersionQueueShares on. Zero means no limit.
type QueueRoom struct {
	Bytes   uint64 // for all queues
	Assured uint64 // each user and vhost gets an equal part of this, even if Bytes are used up
}

// RestoredRoom marks a queue from a backup, to which only the fixed limits of the shard apply.
var RestoredRoom = QueueRoom{Bytes: 1<<64 - 1}

// queueRoom follows the header, and is written only if it is set.
func (f *codec) queueRoom(r *QueueRoom) {
	if f.extended(*r != QueueRoom{}) {
		f.uint(&r.Bytes)
		f.uint(&r.Assured)
	}
}

// QueueUpdate replaces the settings of a queue.
type QueueUpdate struct {
	OpHeader
	Queue    string
	Settings api.QueueSettings
}

func (*QueueUpdate) Kind() Kind { return KindQueueUpdate }
func (x *QueueUpdate) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.settings(&x.Settings)
}

// VersionNoneWaiting is the first version with QueueDelete.IfNoneWaiting.
const VersionNoneWaiting Version = 6

// DeletesIfNoneWaiting reports whether a delete can have the condition QueueDelete.IfNoneWaiting.
func (v Version) DeletesIfNoneWaiting() bool { return v >= VersionNoneWaiting }

// QueueDelete deletes a queue and its dead-letter queue.
type QueueDelete struct {
	OpHeader
	Queue    string
	IfEmpty  bool // only if it has no messages
	IfUnused bool // only if it has no consumers

	// From machine version 3 on, and only written if one of them is set:

	OnlyReady bool // the conditions and the result count only ready messages, and consumers that are not cancelled
	Force     bool // also if another session owns it

	// From machine version 6 on, and only written if it is set:

	IfNoneWaiting bool // only if each of its messages is ready or leased, and it has no dead letters
}

func (*QueueDelete) Kind() Kind { return KindQueueDelete }
func (x *QueueDelete) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.bool(&x.IfEmpty)
	f.bool(&x.IfUnused)
	if x.OnlyReady || x.Force || x.IfNoneWaiting || (f.reads && f.in.Left() > 0) {
		f.bool(&x.OnlyReady)
		f.bool(&x.Force)
	}
	if x.IfNoneWaiting || (f.reads && f.in.Left() > 0) {
		f.bool(&x.IfNoneWaiting)
	}
}

// VersionPurgeIDs is the first version with QueuePurge.DedupIDs.
const VersionPurgeIDs Version = 4

// PurgesIDs reports whether a purge can empty the deduplication window.
func (v Version) PurgesIDs() bool { return v >= VersionPurgeIDs }

// QueuePurge deletes the messages of a queue that no consumer holds.
type QueuePurge struct {
	OpHeader
	Queue string
	Taken bool // also messages that a Take has leased; from machine version 3 on

	DedupIDs bool // also the deduplication window; from VersionPurgeIDs on
}

func (*QueuePurge) Kind() Kind { return KindQueuePurge }
func (x *QueuePurge) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	if x.Taken || x.DedupIDs || (f.reads && f.in.Left() > 0) {
		f.bool(&x.Taken)
	}
	if x.DedupIDs || (f.reads && f.in.Left() > 0) {
		f.bool(&x.DedupIDs)
	}
}

// QueuePause stops deliveries from a queue, or starts them again.
type QueuePause struct {
	OpHeader
	Queue  string
	Paused bool
}

func (*QueuePause) Kind() Kind { return KindQueuePause }
func (x *QueuePause) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Queue)
	f.bool(&x.Paused)
}

// TopicCreate makes a topic.
type TopicCreate struct {
	OpHeader
	Topic      string
	Settings   api.TopicSettings
	IfMissing  bool           // as in QueueCreate
	Durability api.Durability // only with a Connection, from machine version 3 on
}

func (*TopicCreate) Kind() Kind { return KindTopicCreate }
func (x *TopicCreate) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Topic)
	f.topicSettings(&x.Settings)
	f.creation(&x.IfMissing, &x.Durability)
}

// TopicDelete deletes the topic and its subscriptions with their messages.
type TopicDelete struct {
	OpHeader
	Topic    string
	IfUnused bool // only without subscriptions
}

func (*TopicDelete) Kind() Kind { return KindTopicDelete }
func (x *TopicDelete) fields(f *codec) {
	f.header(&x.OpHeader)
	f.text(&x.Topic)
	f.bool(&x.IfUnused)
}

// Subscribe creates a subscription: a queue that gets the messages of the topic whose
// subject matches its filter.
type Subscribe struct {
	OpHeader
	Topic    string
	Queue    string
	Filter   string
	Required bool // a publish is refused while this subscription is full
	Session  bool // deleted when the session ends
	Settings api.QueueSettings

	IfMissing  bool             // as in QueueCreate
	Durability api.Durability   // only with a Connection, from machine version 3 on
	Options    api.QueueOptions // as in QueueCreate
	Escapes    string           // as in QueueCreate
	Room       QueueRoom
}

func (*Subscribe) Kind() Kind { return KindSubscribe }
func (x *Subscribe) fields(f *codec) {
	f.header(&x.OpHeader)
	f.queueRoom(&x.Room)
	f.text(&x.Topic)
	f.text(&x.Queue)
	f.text(&x.Filter)
	f.bool(&x.Required)
	f.bool(&x.Session)
	f.settings(&x.Settings)
	f.escapes(&x.Escapes)
	f.queueCreation(&x.IfMissing, &x.Durability, &x.Options)
}
