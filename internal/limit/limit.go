// Package limit names the counts at which a node or shard refuses clients, so that the operator hears of
// each before a client does. The owner of a count enforces it, and reports it as a Use. The node warns
// (server/nearlimits.go). The limits of a queue's length are not here: see api.QueueLimits.
package limit

import (
	"fmt"

	"github.com/ferrymq/ferrymq/internal/text/bytesize"
)

// Kind is one limit.
type Kind uint8

// The limits of a node, of a shard, of single clients, of the HTTP port, and of the cluster.
const (
	Connections Kind = iota
	AMQPConnections
	APIConnections
	UserConnections
	ConnectionMemory
	QueueMemory
	OpenFiles

	Sessions
	Takes
	Queues
	Topics
	Exchanges
	Bindings
	BindingBytes
	Schedules
	ScheduleBytes
	Consumers
	Groups
	Tenants
	Subscriptions
	Dedup
	LabelBytes
	ShardWatches
	BacklogDisk
	BacklogMemory

	SessionConsumers
	SessionPrefetch
	ExclusiveQueues
	Requests
	Watches
	Channels
	Gets
	Unacked
	UnackedMemory
	UnackedBytes

	LongPolls
	MoveTasks

	Assignments
	MemoryNames
	UserBytes
	Passwords
	Vhosts
	Policies
	PolicyBytes
)

const (
	raiseConnections = "close idle connections (ferry connection list), use more nodes, or raise --connections and ulimit -n"
	deleteUnused     = "delete unused ones, or add a shard"
	useMoreQueues    = "spread them over more queues"
	holdFewer        = "ack sooner, set a lower prefetch, or start more workers (Celery holds each task with a countdown until it is due)"
	removeUnused     = "remove unused ones"
)

var kinds = [...]struct {
	name, counted, remedy string
	bytes                 bool
}{
	Connections:      {"connections", "connections", raiseConnections, false},
	AMQPConnections:  {"amqp_connections", "connections on --amqp", raiseConnections, false},
	APIConnections:   {"api_connections", "connections on --api", raiseConnections, false},
	UserConnections:  {"user_connections", "connections of one user", "close idle connections of the user in this node's log, or raise its limit", false},
	ConnectionMemory: {"connection_memory", "of memory for connections", "raise --memory-limit, use more nodes, or use fewer connections, consumers and unacked messages", true},
	QueueMemory:      {"queue_memory", "of memory for queues", "use fewer queues, or raise --memory-limit", true},
	OpenFiles:        {"open_files", "open files", "raise ulimit -n, or LimitNOFILE of systemd", false},
	Sessions:         {"sessions", "sessions of a shard", "let clients share connections, or add a shard", false},
	Takes:            {"takes", "unsettled takes of a shard", "ack or delete taken messages sooner, or take more at once (queues with few takes have a reserve)", false},
	Queues:           {"queues", "queues and dead-letter queues of a shard", deleteUnused, false},
	Topics:           {"topics", "topics of a shard", deleteUnused, false},
	Exchanges:        {"exchanges", "exchanges of a shard", deleteUnused, false},
	Bindings:         {"bindings", "bindings of a shard", deleteUnused, false},
	BindingBytes:     {"binding_bytes", "for the arguments of a shard's bindings and exchanges", deleteUnused, true},
	Schedules:        {"schedules", "schedules of a shard", deleteUnused, false},
	ScheduleBytes:    {"schedule_bytes", "for the messages of a shard's schedules", deleteUnused, true},
	Consumers:        {"consumers", "consumers of one queue", useMoreQueues, false},
	Groups:           {"groups", "message groups of one queue", useMoreQueues, false},
	Tenants:          {"tenants", "tenants of one queue", useMoreQueues + ", or remove the queue's tenant-max-leased", false},
	Subscriptions:    {"subscriptions", "subscriptions of one topic", "delete unused ones, or use more topics", false},
	Dedup:            {"dedup", "IDs of one deduplication window", "raise its dedup-capacity, or shorten its dedup-window", false},
	LabelBytes:       {"label_bytes", "for the labels, tags and arguments of a shard's queues", deleteUnused, true},
	ShardWatches:     {"shard_watches", "polls that wait in a shard", "poll fewer queues, or add a shard", false},
	BacklogDisk:      {"backlog_disk", "of disk space for the backlog of one queue", "add consumers to that queue, or add disk space", true},
	BacklogMemory:    {"backlog_memory", "of memory for the backlog of one queue", "add consumers to that queue, or raise --memory-limit", true},

	SessionConsumers: {"connection_consumers", "consumers of one connection", "cancel unused consumers, or use more connections", false},
	SessionPrefetch:  {"connection_prefetch", "messages of prefetch of one connection", "set a lower prefetch, or use more connections", false},
	ExclusiveQueues:  {"exclusive_queues", "exclusive queues of one connection", "let the program delete or reuse its reply queues", false},
	Requests:         {"requests", "pending requests of one connection", "start more responders, or use more connections", false},
	Watches:          {"watches", "polled queues of one client", "spread the queues over more clients or nodes", false},
	Channels:         {"channels", "channels of one AMQP connection", "let the program close or reuse its channels (ferry connection list)", false},
	Gets:             {"gets", "unacked gets of one AMQP channel", "let the program ack the messages of basic.get", false},
	Unacked:          {"unacked", "unacked messages of one AMQP consumer", holdFewer, false},
	UnackedMemory:    {"unacked_memory", "unacked messages that the node's memory allows one AMQP consumer", "raise --memory-limit, ack sooner, or set a lower prefetch", false},
	UnackedBytes:     {"unacked_bytes", "for the unacked messages of one AMQP consumer", holdFewer, true},

	LongPolls: {"long_polls", "long polls on --api", "use fewer pollers or more nodes, or raise --connections and --memory-limit", false},
	MoveTasks: {"move_tasks", "SQS move tasks", "wait for tasks or cancel them, or start them at another node", false},

	Assignments: {"assignments", "names and prefixes that are assigned to shards", "assign prefixes in place of names (ferry shard assign)", false},
	MemoryNames: {"memory_names", "memory queues and topics without an assigned prefix", "assign their prefix to a memory shard (ferry shard assign)", false},
	UserBytes:   {"user_bytes", "for users", removeUnused, true},
	Passwords:   {"passwords", "passwords", removeUnused, false},
	Vhosts:      {"vhosts", "vhosts", removeUnused, false},
	Policies:    {"policies", "policies", removeUnused, false},
	PolicyBytes: {"policy_bytes", "for passwords, vhosts and policies", removeUnused, true},
}

// String returns the name in metrics and logs.
func (k Kind) String() string { return kinds[k].name }

// Remedy says what an operator can do near the limit.
func (k Kind) Remedy() string { return kinds[k].remedy }

// Use is how much of a limit is used.
type Use struct {
	Used, Max int64  // Max is 0 if the limit does not apply
	Of        string // name of the shard, queue, topic, user or client; "" for the node or the cluster
	By        string // who uses most of a limit that many share; "" if that is not known
	byUsed    int

	// Remedy replaces that of the Kind, unless it is "". LoggedRemedy is the same with names.
	Remedy, LoggedRemedy string
}

// A warning begins at one part of a limit, and ends below a lower one, so that it does not flicker.
const (
	NearBegins = 0.8 // like the alert FerryLimitNear
	NearEnds   = 0.7
)

// High reports whether the use may have a warning. Only then is it worth the work to find names.
func (u Use) High() bool { return u.Part() >= NearEnds }

// Reached reports whether the limit applies and is used up.
func (u Use) Reached() bool { return u.Max > 0 && u.Used >= u.Max }

// Report takes the use of a limit of one client. queue is that of a consumer whose limit it is, or "".
type Report func(k Kind, used, most int, queue string)

// Part returns the used part of the limit.
func (u Use) Part() float64 { return float64(u.Used) / float64(max(1, u.Max)) }

// Uses has the highest use of each limit, by Kind. So its size does not depend on the number of shards,
// queues and users.
type Uses [len(kinds)]Use

// Note keeps a use if it is the highest of its kind, and reports whether it is. It ignores a limit of 0.
func Note[N int | int64](all *Uses, k Kind, used, most N, of string) bool {
	if u := (Use{Used: int64(used), Max: int64(most), Of: of}); most > 0 && (all[k].Max == 0 || u.Part() > all[k].Part()) {
		all[k] = u
		return true
	}
	return false
}

// NoteShare keeps by as the largest user of a limit, if no other has used more. It follows the Note with the same of.
func (all *Uses) NoteShare(k Kind, of, by string, used int) {
	if u := &all[k]; u.Of == of && (used > u.byUsed || (used == u.byUsed && by < u.By)) {
		u.By, u.byUsed = by, used
	}
}

// NoteShares calls NoteShare for each user of a limit.
func (all *Uses) NoteShares(k Kind, of string, used map[string]int) {
	for by, n := range used {
		all.NoteShare(k, of, by, n)
	}
}

// Text returns a text such as "80 of 100 connections". It leaves out the names, which not every user may see.
func (k Kind) Text(u Use) string {
	if kinds[k].bytes {
		return fmt.Sprintf("%s of %s %s", bytesize.Bytes(u.Used).Rounded(), bytesize.Bytes(u.Max).Rounded(), kinds[k].counted)
	}
	return fmt.Sprintf("%d of %d %s", u.Used, u.Max, kinds[k].counted)
}
