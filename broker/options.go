package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	frameSlack       = 64 << 10 // bytes that a frame needs beside a message of the largest size
	heartbeatsMissed = 3        // a connection may be silent for this many heartbeats
)

// Options are the options of a broker. Zero fields have the default.
type Options struct {
	// Node is the name of this node. Required.
	Node string

	// Boot is the number by which other nodes recognize this process. AMQP sessions are tied to it.
	Boot uint64

	// ClusterID returns the ID of the cluster, or zero while it is unknown.
	ClusterID func() [16]byte

	// Groups are the replicas that this node has at first. With a Catalog there may be none.
	Groups []Group

	// Catalog has the layout of the shards and the users. Nil: the cluster never has shards.
	Catalog Catalog

	// Peers is the connection to the other nodes. Required.
	Peers Peers

	// Admin answers queries about the cluster and performs changes. Required.
	Admin Admin

	// Logger is used for events. By default nothing is logged.
	Logger *slog.Logger

	// Refusals logs events that other nodes and clients can cause without limit: refused
	// frames of other nodes, and messages whose body cannot be read. Default: Logger.
	Refusals *transport.LimitedLog

	// Audit gets the lines of the audit log, at level info. By default there are none.
	Audit *slog.Logger

	// ExpectUsers may be nil. It reports whether the cluster may have users although this node's state has none yet.
	// The node then lets in only the built-in administrator until it has caught up with a leader.
	ExpectUsers func() bool

	// Paused reports whether this node's replica of a group takes no entries for now, although it has a
	// leader. The node then asks other nodes instead of reading that replica. It must return at once.
	Paused func(group uint32) bool

	// PasswordsWithoutTLS accepts passwords that other machines can have read.
	PasswordsWithoutTLS bool
	// TokensWithoutTLS does the same for a token that is sent as a password.
	TokensWithoutTLS bool

	// VerifyJWT returns the principal of a JWT, whose user need not exist. Its error is a *transport.Error if it
	// cannot judge the JWT now. Any goroutine calls it. Nil: the node has no single sign-on.
	VerifyJWT func(context.Context, access.Secret) (access.Principal, error)

	// OnRules is called by one goroutine, after a change of users and several times a second. It gets the rules
	// that this node uses now, whether the cluster has users, and in open the result of Broker.OpenToAll.
	OnRules func(applied *access.Rules, hasUsers, open bool)

	// LoginKeys returns the keys for a principal's console login by single sign-on. The first signs, and all are
	// accepted. Any goroutine calls it. Without it, such logins are refused.
	LoginKeys func(access.Principal) [][]byte

	// SQSKey returns the current SQS key. Any goroutine calls it. Without it, the node has none.
	SQSKey func() SQSKey

	// QueueType is the node's default for the virtual hosts that have none. Clients that import queues ask for it.
	QueueType string

	// Limits. The last value in each comment is the default.

	MessageMax     int           // bytes of a message that is accepted, headers included; 1 MiB
	FrameMax       int           // bytes of a payload that is accepted; 1 MiB above MessageMax, from 2 to 17 MiB
	MessagesMax    int           // messages or settles in a frame; 1,000
	WindowMax      int           // unanswered operations of a session; 1,024
	HelloTimeout   time.Duration // from the preface to Hello; 5 s
	Heartbeat      time.Duration // if the client proposes none; 10 s
	ConnectionsMax int           // 10,000
	HandlesMax     int           // sessions attached through one connection; 64
	QueriesMax     int           // concurrent reads of one connection; 16

	EntryBytes        int   // size of a full entry; one with few messages may have up to four times as much; 256 KiB
	EntriesInFlight   int   // concurrent proposals of a group; more while round trips or fsyncs are the limit; 2
	SubmitQueueBytes  int   // waiting commands of a group; at the limit the readers wait; 8 MiB
	SessionQueueBytes int   // waiting commands of a session; at the limit its reader waits; 512 KiB
	ForwardBytes      int   // unanswered commands sent to a group's leader; 8 MiB
	OutboxBytes       int   // frames that wait to be written to a connection; 4 MiB
	RequestsMax       int   // operations of a connection whose answers are not written yet; 8,192
	RequestBytes      int   // bytes of those operations; 16 MiB
	PublishRate       int   // messages per second that one connection may publish; 0: no limit
	PublishBurst      int   // messages that a connection may publish at once; the rate
	LagMax            int   // entries that a state may be behind its log before messages are refused; 4,096
	MemoryLimit       int64 // bytes of message bodies in a group before messages are refused; 0: no limit
	BacklogLimit      int64 // the same for the memory that messages take besides their bodies
	QueuesLimit       int64 // memory of the queues of all groups, without messages, at which new ones are refused; 0: no limit

	// Heap returns the live heap of the process, and its limit. counted is the memory that the states count for
	// messages, histories and deduplication IDs; its growth since the last garbage collection is part of the result.
	// queues is the memory of the queues for whose copies the limit should leave room. Messages are refused at three
	// quarters of the limit, even if something else uses the memory; see Budget.NoteHeap. Nil: no limit.
	Heap func(counted, queues int64) (live, limit int64)

	// Disk returns the free bytes of the file system with the data directory, and the minimum
	// below which messages are refused. Nil: no minimum.
	Disk func() (free, low uint64, err error)

	// Budget is that of the node's replicas. It divides SubmitQueueBytes and ForwardBytes among the shards,
	// and says when a shard, here or on other nodes, is short of memory or disk space. Messages are then
	// refused. Nil: never.
	Budget *budget.Budget

	// Files returns how many more files the process can open, and the minimum below which
	// another node should lead. Nil: no minimum.
	Files func() (left, low int, err error)

	// Trace returns the message history of a group, or nil if none is kept. Nil: none for
	// any group.
	Trace func(group uint32) *Trace

	// SendTimeout limits how long the outbox of a client may stay full; 30 s.
	SendTimeout time.Duration

	// MetricQueues is the number of queues in a group with ferry_queue metrics, see
	// queueMetrics; 1,000.
	MetricQueues int
}

// smallMax returns the size of the largest message that the node accepts from every client. A message above
// api.MaxMessageBytes (1 MiB) is large, and needs a client that supports that.
func (o *Options) smallMax() int { return min(o.MessageMax, api.MaxMessageBytes) }

// withDefaults fills in the zero fields. A missing logger or callback gets one that does nothing, except Heap,
// Disk, Files and ExpectUsers, which stay nil.
func withDefaults(o Options) Options {
	o.MessageMax = cmp.Or(o.MessageMax, api.MaxMessageBytes)
	// The default frame grows by as much as MessageMax is above its own default, up to the protocol's limit.
	o.FrameMax = cmp.Or(o.FrameMax, min(transport.FrameMax+max(0, o.MessageMax-api.MaxMessageBytes), transport.LargeFrameMax))
	o.MessagesMax = cmp.Or(o.MessagesMax, api.MaxItems)
	o.WindowMax = cmp.Or(o.WindowMax, api.WindowOperations)
	o.ConnectionsMax = cmp.Or(o.ConnectionsMax, 10_000)
	o.HandlesMax = cmp.Or(o.HandlesMax, 64)
	o.QueriesMax = cmp.Or(o.QueriesMax, 16)
	o.EntryBytes = cmp.Or(o.EntryBytes, 256<<10)
	o.EntriesInFlight = cmp.Or(o.EntriesInFlight, 2)
	o.SubmitQueueBytes = cmp.Or(o.SubmitQueueBytes, 8<<20)
	o.SessionQueueBytes = cmp.Or(o.SessionQueueBytes, 512<<10)
	o.ForwardBytes = cmp.Or(o.ForwardBytes, 8<<20)
	o.OutboxBytes = cmp.Or(o.OutboxBytes, 4<<20)
	o.RequestsMax = cmp.Or(o.RequestsMax, 8192)
	o.RequestBytes = cmp.Or(o.RequestBytes, 16<<20)
	o.MetricQueues = cmp.Or(o.MetricQueues, 1000)
	o.LagMax = cmp.Or(o.LagMax, 4096)
	o.PublishBurst = cmp.Or(o.PublishBurst, max(1, o.PublishRate))
	o.HelloTimeout = cmp.Or(o.HelloTimeout, 5*time.Second)
	o.Heartbeat = cmp.Or(o.Heartbeat, 10*time.Second)
	o.SendTimeout = cmp.Or(o.SendTimeout, 30*time.Second)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Refusals == nil {
		o.Refusals = transport.NewLimitedLog(o.Logger)
	}
	if o.Audit == nil {
		o.Audit = slog.New(slog.DiscardHandler)
	}
	if o.Budget == nil {
		o.Budget = budget.New(budget.Options{})
	}
	if o.Paused == nil {
		o.Paused = func(uint32) bool { return false }
	}
	if o.LoginKeys == nil {
		o.LoginKeys = func(access.Principal) [][]byte { return nil }
	}
	if o.OnRules == nil {
		o.OnRules = func(*access.Rules, bool, bool) {}
	}
	if o.SQSKey == nil {
		o.SQSKey = func() SQSKey { return SQSKey{} }
	}
	if o.Trace == nil {
		o.Trace = func(uint32) *Trace { return nil }
	}
	if o.ClusterID == nil {
		o.ClusterID = func() [16]byte { return [16]byte{} }
	}
	return o
}

// Validate returns all errors in the options after the defaults are filled in.
func (o Options) Validate() error {
	o = withDefaults(o)
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf("broker: "+format, args...)) }
	if o.Node == "" {
		bad("Node is empty")
	}
	if len(o.Groups) == 0 && o.Catalog == nil {
		bad("no Groups and no Catalog")
	}
	seen := map[uint32]bool{}
	for _, g := range o.Groups {
		if g == nil {
			bad("a group is nil")
			continue
		}
		if seen[g.ID()] {
			bad("group %d is listed twice", g.ID())
		}
		seen[g.ID()] = true
	}
	if o.Peers == nil {
		bad("Peers is nil")
	}
	if o.Admin == nil {
		bad("Admin is nil")
	}
	for _, v := range []struct {
		name string
		v    int
	}{
		{"MessagesMax", o.MessagesMax}, {"WindowMax", o.WindowMax},
		{"ConnectionsMax", o.ConnectionsMax}, {"HandlesMax", o.HandlesMax}, {"QueriesMax", o.QueriesMax},
		{"EntriesInFlight", o.EntriesInFlight}, {"LagMax", o.LagMax}, {"PublishBurst", o.PublishBurst}, {"RequestsMax", o.RequestsMax}, {"MetricQueues", o.MetricQueues},
		{"MessageMax", o.MessageMax}, {"EntryBytes", o.EntryBytes}, {"SubmitQueueBytes", o.SubmitQueueBytes},
		{"SessionQueueBytes", o.SessionQueueBytes},
		{"ForwardBytes", o.ForwardBytes}, {"OutboxBytes", o.OutboxBytes}, {"RequestBytes", o.RequestBytes},
	} {
		if v.v < 1 {
			bad("%s is %d, it must be positive", v.name, v.v)
		}
	}
	if o.FrameMax < o.MessageMax+frameSlack {
		bad("FrameMax %d leaves less than %d bytes beside a message of MessageMax %d", o.FrameMax, frameSlack, o.MessageMax)
	}
	if o.PublishRate < 0 {
		bad("PublishRate is %d", o.PublishRate)
	}
	if o.MemoryLimit < 0 {
		bad("MemoryLimit is %d", o.MemoryLimit)
	}
	if o.QueuesLimit < 0 {
		bad("QueuesLimit is %d", o.QueuesLimit)
	}
	if o.BacklogLimit < 0 {
		bad("BacklogLimit is %d", o.BacklogLimit)
	}
	for _, v := range []struct {
		name string
		v    time.Duration
	}{{"HelloTimeout", o.HelloTimeout}, {"Heartbeat", o.Heartbeat}, {"SendTimeout", o.SendTimeout}} {
		if v.v < 10*time.Millisecond {
			bad("%s is %v, it must be at least 10ms", v.name, v.v)
		}
	}
	return errors.Join(errs...)
}
