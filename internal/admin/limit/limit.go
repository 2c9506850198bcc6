// Package limit names the counts at which a node or shard refuses clients, so that the operator hears of
// each before a client does. The owner of a count enforces it, and reports it as a Use. The node warns
// (server/nearlimits.go). The limits in the settings of a queue are not here: see api.QueueLimits.
package limit

import (
	"fmt"

	"github.com/ferrymq/ferrymq/internal/text/bytesize"
)

// Kind is one limit.
type Kind uint8

// The limits of a node, and then those of a shard.
const (
	Connections Kind = iota
	AMQPConnections
	APIConnections
	UserConnections
	ConnectionMemory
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
)

const (
	raiseConnections = "close idle connections (ferry connection list), use more nodes, or raise --connections and ulimit -n"
	deleteUnused     = "delete unused ones, or add a shard"
	useMoreQueues    = "spread them over more queues"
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
	OpenFiles:        {"open_files", "open files", "raise ulimit -n, or LimitNOFILE of systemd", false},
	Sessions:         {"sessions", "sessions of a shard", "let clients share connections, or add a shard", false},
	Takes:            {"takes", "unsettled takes of a shard", "ack or delete taken messages sooner, or take more at once", false},
	Queues:           {"queues", "queues and dead-letter queues of a shard", deleteUnused, false},
	Topics:           {"topics", "topics of a shard", deleteUnused, false},
	Exchanges:        {"exchanges", "exchanges of a shard", deleteUnused, false},
	Bindings:         {"bindings", "bindings of a shard", deleteUnused, false},
	BindingBytes:     {"binding_bytes", "for the arguments of a shard's bindings and exchanges", deleteUnused, true},
	Schedules:        {"schedules", "schedules of a shard", deleteUnused, false},
	ScheduleBytes:    {"schedule_bytes", "for the messages of a shard's schedules", deleteUnused, true},
	Consumers:        {"consumers", "consumers of one queue", useMoreQueues, false},
	Groups:           {"groups", "message groups of one queue", useMoreQueues, false},
	Tenants:          {"tenants", "tenants of one queue", useMoreQueues, false},
	Subscriptions:    {"subscriptions", "subscriptions of one topic", "delete unused ones, or use more topics", false},
}

// String returns the name in metrics and logs.
func (k Kind) String() string { return kinds[k].name }

// Remedy says what an operator can do near the limit.
func (k Kind) Remedy() string { return kinds[k].remedy }

// Use is how much of a limit is used.
type Use struct {
	Used, Max int64  // Max is 0 if the limit does not apply
	Of        string // name of the shard, queue, topic or user; "" for the node
}

// Part returns the used part of the limit.
func (u Use) Part() float64 { return float64(u.Used) / float64(max(1, u.Max)) }

// Uses has the highest use of each limit, by Kind. So its size does not depend on the number of shards,
// queues and users.
type Uses [len(kinds)]Use

// Note keeps a use if it is the highest of its kind. It ignores a limit of 0.
func Note[N int | int64](all *Uses, k Kind, used, most N, of string) {
	if u := (Use{int64(used), int64(most), of}); most > 0 && (all[k].Max == 0 || u.Part() > all[k].Part()) {
		all[k] = u
	}
}

// Text returns a text such as "80 of 100 connections". It leaves out Of, which not every user may see.
func (all *Uses) Text(k Kind) string {
	u := all[k]
	if kinds[k].bytes {
		return fmt.Sprintf("%s of %s %s", bytesize.Bytes(u.Used).Rounded(), bytesize.Bytes(u.Max).Rounded(), kinds[k].counted)
	}
	return fmt.Sprintf("%d of %d %s", u.Used, u.Max, kinds[k].counted)
}
