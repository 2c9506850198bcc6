package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// This file has the options of Dial with their defaults and checks, and at its end the limits of the
// arguments of all calls.

// Defaults and limits of a Conn.
const (
	defaultRequestTimeout = 30 * time.Second
	defaultHeartbeat      = 2 * time.Second
	defaultInFlight       = 8192
	defaultInFlightBytes  = 32 << 20
	// maxInFlight is lower than the 16,384 messages and settles whose results a group keeps
	// for a session. The difference is for settles.
	maxInFlight  = 12000
	minHeartbeat = 50 * time.Millisecond
)

// Limits of WithSessionExpiry.
const (
	MinSessionExpiry = api.MinIdleExpiryMillis * time.Millisecond // 1 s
	MaxSessionExpiry = api.MaxIdleExpiryMillis * time.Millisecond // 7 days
)

// Option is an option of Dial.
type Option func(*options)

type options struct {
	name           string
	credentials    string // path of the file
	encrypted      bool   // the URL asks for TLS
	logger         *slog.Logger
	dialer         func(ctx context.Context, addr string) (net.Conn, error)
	requestTimeout time.Duration
	inFlight       int // messages; see WithMaxInFlight
	inFlightBytes  int
	retryBusy      bool     // PublishAsync repeats after every ErrBusy
	repeats        api.Stop // after which kinds of ErrBusy a waiting call tries again
	stay           bool     // use only the nodes in the URL: see WithFollowLeader
	envelopes      bool     // see WithEnvelopes
	heartbeat      time.Duration
	session        *identity     // to take over, from WithSession; nil: a new one
	sessionExpiry  time.Duration // 0: the default of the group
	stateFunc      func(State, error)
	reportsState   bool // the program has set stateFunc
	answerFunc     func(Answer)
	fixed          bool         // the session is never replaced
	blockedFunc    func(string) // the onBlocked of WithFixedSession
	publishHooks   publishHooks
	handlerHooks   handlerHooks
}

// WithName sets the name of the program, which operators see in the lists of connections
// and consumers. Nodes keep its first 128 bytes and replace control characters.
func WithName(name string) Option { return func(o *options) { o.name = name } }

// WithCredentials sets the path of a credentials file (see Credentials), or "" for none. The
// client reads the file for each connection to a node, so a new token, certificate or CA needs
// no restart. The URL in it is read only by Dial.
//
// Except for loopback addresses, the client sends a token only with TLS, and refuses a file with
// a secret that all users of the machine can read. It sends a password also without TLS.
func WithCredentials(path string) Option { return func(o *options) { o.credentials = path } }

var noLogger = slog.New(slog.DiscardHandler)

// WithLogger sets a logger for events of the connection. By default nothing is logged, except for
// ErrStalled.
func WithLogger(l *slog.Logger) Option { return func(o *options) { o.logger = l } }

// WithDialer replaces the function that opens TCP connections. For ferrys:// the client adds TLS.
// Several calls may run at once, for different nodes or shards. Each must return when ctx ends.
func WithDialer(d func(ctx context.Context, addr string) (net.Conn, error)) Option {
	return func(o *options) { o.dialer = d }
}

// WithRequestTimeout sets the timeout of calls whose context has no deadline, and of all
// asynchronous publishes and acks. The default is 30 s. It does not apply to the acks and
// nacks that a consumer sends for its handlers. They are sent as long as the lease holds.
func WithRequestTimeout(d time.Duration) Option { return func(o *options) { o.requestTimeout = d } }

// WithMaxInFlight limits the published messages that are not confirmed yet, by number and
// total size. The defaults are 8,192 messages and 32 MiB, the maximum is 12,000 messages.
// Publish, PublishBatch, PublishAsync and PublishUnconfirmed block when the limit is
// reached.
//
// The limit is for all shards together. But the messages for a shard that cannot be reached do
// not count against the others, so each such shard may hold up to the limit by itself.
func WithMaxInFlight(messages, bytes int) Option {
	return func(o *options) { o.inFlight, o.inFlightBytes = messages, bytes }
}

// WithRetryBusy makes PublishAsync wait for a busy queue like Publish: the client publishes a
// refused message again, before any later one. Waiting messages stay in the window
// (WithMaxInFlight), so one full or held queue can block the publishes to all others.
//
// When a queue has taken no message for the request timeout, those that have waited so long get
// an error that Is ErrBusy. Later ones are tried only once, until the queue takes one.
func WithRetryBusy() Option { return func(o *options) { o.retryBusy = true } }

// WithoutRetryBusy is for a Conn that serves many independent callers, such as those of a gateway.
// Publish, PublishBatch and Tx.Commit then return an error that Is ErrBusy at once if a queue is
// full or held, or a rate or an alarm refuses them. They still repeat after ErrEntryFull and ErrMakingRoom.
// Each message of a batch has its own result, so one may be stored behind a refused one. Dial
// returns ErrLimit at once if the user or the node has too many connections.
func WithoutRetryBusy() Option { return func(o *options) { o.repeats = api.StopBrief } }

// WithFollowLeader sets whether the client may connect to the leader, and to nodes that are
// not in the URL. This is the default. With false it uses only the nodes in the URL, which
// forward operations to the leader.
func WithFollowLeader(follow bool) Option { return func(o *options) { o.stay = !follow } }

// WithHeartbeat sets the interval of pings. The default is 2 s. The client replaces a
// connection that was silent for three intervals. It leaves a silent leader sooner, once another
// node names a new one.
func WithHeartbeat(d time.Duration) Option { return func(o *options) { o.heartbeat = d } }

// WithSession takes over a session that another process used, with the ID and secret from
// Conn.Session. The other process gets ErrFenced. If the session does not exist, it is
// created. Close does not end a session that was set in this way. With shards, the Conn
// connects to all of them, and takes the session over in each. Of several processes that do so
// at the same time, one keeps it in all shards. Their clocks should agree: if the shard that
// answers first does not know the former process, the later time decides.
func WithSession(id, secret [16]byte) Option {
	return func(o *options) { o.session = &identity{id: id, secret: secret} }
}

// WithSessionExpiry sets how long the cluster keeps the session after the connection is
// lost, from 1 s to 7 days. The default is one hour. Time without a leader does not count.
// When the session expires, its unanswered operations have an unknown outcome, and its
// consumers and the subscriptions with Session are deleted. If a process crashes, its
// subscriptions continue to receive messages until then, and no other session can create
// them. The option has no effect on an existing session that WithSession takes over.
func WithSessionExpiry(d time.Duration) Option { return func(o *options) { o.sessionExpiry = d } }

// WithStateFunc sets a function that is called when the state of the connection changes,
// with the reason if there is one. The function must not block and must not call the Conn,
// because it runs on a goroutine that manages the connection. Its calls never overlap.
func WithStateFunc(f func(State, error)) Option {
	return func(o *options) { o.stateFunc, o.reportsState = f, f != nil }
}

func (o *options) fillDefaults() {
	if o.logger == nil {
		o.logger = noLogger
	}
	if o.dialer == nil {
		var d net.Dialer
		o.dialer = func(ctx context.Context, addr string) (net.Conn, error) {
			return d.DialContext(ctx, "tcp", addr)
		}
	}
	if o.requestTimeout == 0 && o.fixed {
		o.requestTimeout = forever
	}
	if o.requestTimeout == 0 {
		o.requestTimeout = defaultRequestTimeout
	}
	if o.repeats == api.StopNever { // the zero value: WithoutRetryBusy was not given
		o.repeats = api.StopBusy // repeat after every kind of ErrBusy
	}
	if o.heartbeat == 0 {
		o.heartbeat = defaultHeartbeat
	}
	if o.inFlight == 0 {
		o.inFlight = defaultInFlight
	}
	if o.inFlightBytes == 0 {
		o.inFlightBytes = defaultInFlightBytes
	}
	if o.stateFunc == nil {
		o.stateFunc = func(State, error) {}
	}
}

func (o *options) validate() error {
	var p problems
	p.check(o.requestTimeout > 0, "request timeout %v: must be positive", o.requestTimeout)
	p.check(o.heartbeat >= minHeartbeat, "heartbeat %v: must be at least %v", o.heartbeat, minHeartbeat)
	p.number("messages in flight", o.inFlight, 1, maxInFlight)
	p.check(o.inFlightBytes > 0, "bytes in flight %d: must be positive", o.inFlightBytes)
	p.duration("session expiry", o.sessionExpiry, MinSessionExpiry, MaxSessionExpiry)
	return errors.Join(p...)
}

// problems lists everything that is wrong with options or settings.
type problems []error

func (p *problems) check(ok bool, format string, args ...any) {
	if !ok {
		*p = append(*p, fmt.Errorf(format, args...))
	}
}

// invalid returns an error that Is ErrInvalid, or nil if there is no problem.
func (p problems) invalid() error {
	if len(p) == 0 {
		return nil
	}
	return localError(api.CodeInvalid, "settings", "", "", errors.Join(p...))
}

// number records a problem unless n is from least to most. It returns n.
func (p *problems) number(what string, n, least, most int) int {
	p.check(n >= least && n <= most, "%s %d: must be %d to %d", what, n, least, most)
	return n
}

// duration records a problem unless d is zero, or from least to most. It returns d in milliseconds.
func (p *problems) duration(what string, d, least, most time.Duration) int64 {
	p.check(d == 0 || (d >= least && d <= most), "%s %v: must be %v to %v", what, d, least, most)
	return roundUp(d)
}

// Limits of arguments. If an argument exceeds its limit, the client returns ErrInvalid or
// ErrTooLarge without asking a node.
const (
	MaxNameBytes   = api.MaxNameBytes  // of a queue or topic
	MaxTextBytes   = record.KeyMax     // of each text of a message, and of the names of message groups and tenants
	MaxHeaders     = record.HeadersMax // header values of a message
	MaxHeaderBytes = record.HeaderBytesMax
	MaxPriority    = record.PriorityMax // of a message
	MaxTTL         = api.TenYearsMillis * time.Millisecond
	MaxDelay       = MaxTTL // until a message is delivered

	MinLease         = api.MinLeaseMillis * time.Millisecond // 1 s
	MaxLease         = api.MaxLeaseMillis * time.Millisecond // 24 h
	MaxRetryDelay    = api.MaxRetryMillis * time.Millisecond // of a queue's retry policy; 24 h
	MaxNackDelay     = api.MaxRetryMillis * time.Millisecond // of WithDelay; 24 h
	MaxGroupBatch    = api.MaxGroupBatch
	MinDedup         = api.MinDedupMillis * time.Millisecond // 1 s
	MaxDedup         = api.MaxDedupMillis * time.Millisecond // 7 days
	MaxDedupCapacity = api.MaxDedupCapacity
	MaxTenantWeight  = api.MaxTenantWeight

	MaxPrefetch        = api.MaxCreditMessages
	MaxPrefetchBytes   = api.MaxCreditBytes
	MaxConcurrency     = api.MaxConcurrency
	MaxRequestDeadline = api.MaxRequestMillis * time.Millisecond // 24 h
	MaxRefs            = 100_000                                 // messages in one call of DeleteMessages or similar
)
