package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v7"
	"github.com/hashicorp/memberlist"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/transport"
)

const (
	updateTimeout = 2 * time.Second // how long UpdateMeta waits until another node has the metadata
	leaveTimeout  = 5 * time.Second // the same for Leave without a deadline

	joinBackoffMin = 200 * time.Millisecond // between attempts while this node is alone
	joinBackoffMax = 5 * time.Second

	// rejoinEvery is the interval in which a node tries to reach missing nodes. memberlist
	// does not try it again after a restart of all nodes, or after a long network failure.
	rejoinEvery = 15 * time.Second
	rejoinMax   = joinMax + 64 // addresses in one round
)

var _ cluster.Discovery = (*Gossip)(nil)

// Gossip runs memberlist and implements cluster.Discovery. Its methods may be called from
// any goroutine.
type Gossip struct {
	opts        Options
	addr        string // at which the other nodes reach this one
	list        *memberlist.Memberlist
	keyring     *memberlist.Keyring // nil without encryption
	table       *table              // the nodes that memberlist has reported (members.go)
	delegate    *delegate
	rejoinEvery time.Duration // the constant, or a shorter time in tests
	changed     chan struct{} // capacity 1: the result of Changed

	// busy is a mutex as a channel, because it is held while UpdateMeta and Leave wait for
	// the network.
	busy chan struct{}

	ctx       context.Context
	stop      context.CancelFunc
	wg        sync.WaitGroup
	stopJoin  context.CancelFunc // ends only joinLoop, so that a node that leaves does not join again
	closeOnce sync.Once
	closeErr  error
}

// Start listens on the port and looks for the other nodes.
func Start(opts Options) (*Gossip, error) { return start(opts, rejoinEvery) }

func start(opts Options, rejoin time.Duration) (*Gossip, error) {
	opts = opts.withDefaults()
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	conf, err := opts.config()
	if err != nil {
		return nil, err
	}
	t := newTable()
	d := &delegate{table: t, logger: opts.Logger}
	meta := bytes.Clone(opts.Meta)
	d.meta.Store(&meta)
	conf.Delegate, conf.Events, conf.Conflict = d, d, d
	network, err := listen(conf, opts.StreamsMax)
	if err != nil {
		return nil, fmt.Errorf("start gossip on %s: %w", opts.BindAddr, err)
	}
	conf.Transport = network
	list, err := memberlist.Create(conf)
	if err != nil {
		return nil, fmt.Errorf("start gossip on %s: %w", opts.BindAddr, errors.Join(err, network.Shutdown()))
	}
	local := list.LocalNode()
	g := &Gossip{
		opts: opts, addr: hostPort(local.Addr, local.Port), list: list, table: t, delegate: d, rejoinEvery: rejoin,
		changed: make(chan struct{}, 1), busy: make(chan struct{}, 1), keyring: conf.Keyring,
	}
	g.ctx, g.stop = context.WithCancel(context.Background())
	var joining context.Context
	joining, g.stopJoin = context.WithCancel(g.ctx)
	g.wg.Go(func() { g.joinLoop(joining) })
	g.wg.Go(g.watch)
	return g, nil
}

// watch logs when nodes join and leave, and reports changes to the reader of Changed.
func (g *Gossip) watch() {
	alive := map[string]bool{} // the nodes that were alive at the last change
	for {
		select {
		case <-g.ctx.Done():
			return
		case <-g.table.changed:
		}
		next := map[string]bool{}
		for _, m := range g.table.list() {
			if m.alive {
				next[m.id] = true
			}
			switch {
			case m.alive && !alive[m.id]:
				g.opts.Logger.Info("node joined", "name", m.id, "addr", m.addr)
			case !m.alive && alive[m.id]:
				g.opts.Logger.Info("node left or is dead", "name", m.id, "addr", m.addr)
			}
		}
		alive = next
		signal(g.changed)
	}
}

// Members implements cluster.Discovery. Dead nodes stay in the list.
func (g *Gossip) Members() []cluster.Found {
	var found []cluster.Found
	for _, m := range g.table.list() {
		found = append(found, cluster.Found{Meta: m.meta, Alive: m.alive})
	}
	return found
}

// Changed implements cluster.Discovery.
func (g *Gossip) Changed() <-chan struct{} { return g.changed }

// UpdateMeta implements cluster.Discovery. After an error, the metadata still spreads with
// the regular exchanges.
func (g *Gossip) UpdateMeta(meta []byte) error {
	if len(meta) > MetaBytesMax {
		return fmt.Errorf("%w: %d bytes, at most %d", ErrMetaTooLong, len(meta), MetaBytesMax)
	}
	g.busy <- struct{}{}
	defer func() { <-g.busy }()
	if g.ctx.Err() != nil {
		return ErrClosed
	}
	own := bytes.Clone(meta)
	g.delegate.meta.Store(&own)
	if err := g.list.UpdateNode(updateTimeout); err != nil {
		return fmt.Errorf("update meta: %w", err)
	}
	return nil
}

// SetKeys replaces Options.Keys. It cannot turn encryption on or off.
func (g *Gossip) SetKeys(keys [][]byte) error {
	if g.keyring == nil || len(keys) == 0 {
		return errors.New("gossip: encryption cannot be turned on or off without a restart")
	}
	// The first key is the one to send with. It is set first, because the key in use cannot be removed.
	errs := []error{g.keyring.AddKey(keys[0]), g.keyring.UseKey(keys[0])}
	// From the end, because RemoveKey shifts the rest of a list that receivers read without a lock.
	for _, old := range slices.Backward(g.keyring.GetKeys()) {
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			errs = append(errs, g.keyring.RemoveKey(old))
		}
	}
	for _, key := range keys[1:] {
		errs = append(errs, g.keyring.AddKey(key))
	}
	return errors.Join(errs...)
}

// Leave informs the other nodes that this one stops, so that they do not have to detect it.
// Close is still necessary.
func (g *Gossip) Leave(ctx context.Context) error {
	g.busy <- struct{}{}
	defer func() { <-g.busy }()
	if g.ctx.Err() != nil {
		return ErrClosed
	}
	g.stopJoin()
	timeout := leaveTimeout
	if deadline, ok := ctx.Deadline(); ok {
		// At least a millisecond, because memberlist takes 0 as no timeout.
		timeout = min(timeout, max(time.Until(deadline), time.Millisecond))
	}
	if err := g.list.Leave(timeout); err != nil {
		return fmt.Errorf("leave gossip: %w", err)
	}
	return nil
}

// Close stops gossip. Without Leave, the other nodes detect it after some seconds.
func (g *Gossip) Close() error {
	g.closeOnce.Do(func() {
		g.busy <- struct{}{}
		defer func() { <-g.busy }()
		g.stop()
		g.closeErr = g.list.Shutdown()
		g.wg.Wait()
	})
	return g.closeErr
}

// delegate receives the events of memberlist. memberlist holds its lock during the calls,
// so the methods must not wait and must not call memberlist.
type delegate struct {
	table  *table
	logger *slog.Logger
	meta   atomic.Pointer[[]byte]
}

// NodeMeta implements memberlist.Delegate.
func (d *delegate) NodeMeta(int) []byte { return *d.meta.Load() }

// The other methods of memberlist.Delegate are not used.
func (d *delegate) NotifyMsg([]byte)                {}
func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (d *delegate) LocalState(bool) []byte          { return nil }
func (d *delegate) MergeRemoteState([]byte, bool)   {}

// NotifyJoin implements memberlist.EventDelegate.
func (d *delegate) NotifyJoin(n *memberlist.Node) { d.table.update(n, true) }

// NotifyLeave implements memberlist.EventDelegate.
func (d *delegate) NotifyLeave(n *memberlist.Node) { d.table.update(n, false) }

// NotifyUpdate implements memberlist.EventDelegate.
func (d *delegate) NotifyUpdate(n *memberlist.Node) { d.table.update(n, true) }

// NotifyConflict implements memberlist.ConflictDelegate.
func (d *delegate) NotifyConflict(existing, other *memberlist.Node) {
	if d.table.conflict(existing.Name, other.Address()) {
		d.logger.Info("gossip found a node at a second address: it has moved, or two nodes have the same name",
			"name", existing.Name, "known_at", existing.Address(), "also_at", other.Address())
	}
}

// joinLoop joins the configured nodes, and later those that are missing, until ctx ends.
func (g *Gossip) joinLoop(ctx context.Context) {
	retry := backoff.NewExponentialBackOff()
	retry.InitialInterval, retry.MaxInterval = joinBackoffMin, joinBackoffMax
	for {
		var errs []error
		for _, addr := range g.missing() { // one by one, so that Close does not wait for all
			if ctx.Err() != nil {
				return
			}
			if err := g.join(ctx, addr); err != nil {
				errs = append(errs, err)
			}
		}
		pause := g.rejoinEvery
		// A node that should have others but has found none tries again sooner.
		if len(g.opts.Join) > 0 && g.alone() {
			pause = min(pause, retry.NextBackOff())
			g.opts.Logger.Info("no other node found yet", "error", errors.Join(errs...), "again_in", pause)
		} else {
			retry.Reset()
		}
		timer := time.NewTimer(pause)
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-timer.C:
		}
	}
}

// joinGrace is how long a node that stops waits for a running join.
const joinGrace = time.Second

// join contacts one address. memberlist cannot cancel its lookup, which may wait a minute for a silent
// name server. So a node that stops leaves such a join behind.
func (g *Gossip) join(ctx context.Context, addr string) error {
	done := make(chan error, 1)
	go func() {
		_, err := g.list.Join([]string{addr})
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	case <-time.After(joinGrace):
		return ctx.Err()
	}
}

// missing returns the addresses at which there should be a node but no node is alive. A node whose
// metadata has not arrived counts too: a broadcast can miss this node, and no cluster forms without it.
func (g *Gossip) missing() []string {
	seen := map[string]bool{g.addr: true} // addresses to skip: this node, live nodes, and duplicates
	addrs := slices.Clone(g.opts.Join)
	for _, m := range g.table.list() {
		if m.alive && len(m.meta) > 0 {
			seen[m.addr] = true
		} else {
			addrs = append(addrs, m.addr)
		}
	}
	var missing []string
	for _, addr := range addrs {
		if !seen[addr] && len(missing) < rejoinMax {
			seen[addr] = true
			missing = append(missing, addr)
		}
	}
	return missing
}

// alone reports whether no other node is alive.
func (g *Gossip) alone() bool {
	return !slices.ContainsFunc(g.table.list(), func(m member) bool { return m.alive && m.id != g.opts.NodeID })
}

func hostPort(ip net.IP, port uint16) string {
	return net.JoinHostPort(ip.String(), strconv.Itoa(int(port)))
}

// bridge returns a logger for memberlist. It writes each line to slog with the level in its
// prefix ("[WARN] memberlist: ..."). Warnings and errors go to limited, because every client
// that can reach the port can cause them at any rate.
func bridge(to *slog.Logger, limited *transport.LimitedLog) *log.Logger {
	return log.New(&lines{to, limited}, "", 0)
}

// lines is the io.Writer of the logger that bridge returns. Each Write is one line.
type lines struct {
	to      *slog.Logger
	limited *transport.LimitedLog // nil: use to for all lines
}

var levels = map[string]slog.Level{
	"DEBUG": slog.LevelDebug,
	"INFO":  slog.LevelInfo,
	"WARN":  slog.LevelWarn,
	"ERR":   slog.LevelError,
	"ERROR": slog.LevelError,
}

// conflictLine is the beginning of memberlist's error for a node at a second address.
const conflictLine = "Conflicting address for "

func (l *lines) Write(p []byte) (int, error) {
	line := strings.TrimSpace(string(p))
	level := slog.LevelInfo
	if rest, ok := strings.CutPrefix(line, "["); ok {
		if name, text, ok := strings.Cut(rest, "]"); ok {
			if known, ok := levels[name]; ok {
				level, line = known, strings.TrimSpace(text)
			}
		}
	}
	line = strings.TrimPrefix(line, "memberlist: ")
	if strings.HasPrefix(line, conflictLine) {
		level = slog.LevelDebug // repeated every few seconds, while NotifyConflict logs it once
	}
	if level < slog.LevelWarn || l.limited == nil {
		l.to.Log(context.Background(), level, line)
		return len(p), nil
	}
	// The arguments of Log are the level, the counter to raise ("": none), the text, and the sender ("": unknown).
	if text, rest, ok := strings.Cut(line, "from="); ok { // a refused packet or stream
		remote, _, _ := strings.Cut(rest, " ")
		l.limited.Log(slog.LevelWarn, "gossip", "gossip refused: "+strings.TrimRight(text, ": "), remote)
	} else {
		l.limited.Log(level, "", line, "")
	}
	return len(p), nil
}

// bindTries is the number of attempts to find a port that is free for both TCP and UDP.
const bindTries = 10

// network is memberlist's own transport with a limit for accepted streams. memberlist has no
// limit, and each stream needs a file descriptor.
type network struct {
	*memberlist.NetTransport
	limit   *transport.ConnLimit
	streams chan net.Conn // accepted streams, on their way to memberlist
	once    sync.Once
	stop    chan struct{} // closed to end run
	done    chan struct{} // closed when run has ended
}

// listen listens on the port in conf. For port 0, it stores the chosen port in conf.
func listen(conf *memberlist.Config, streamsMax int) (*network, error) {
	var inner *memberlist.NetTransport
	var err error
	for range bindTries {
		inner, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{conf.BindAddr}, BindPort: conf.BindPort, Logger: conf.Logger,
		})
		// With port 0, the system picks a free TCP port, which may be taken for UDP. Only then does another attempt
		// help.
		if err == nil || conf.BindPort != 0 || !strings.Contains(err.Error(), "address already in use") {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("listen: %w", err)
	}
	if conf.BindPort == 0 {
		conf.BindPort = inner.GetAutoBindPort()
		conf.AdvertisePort = conf.BindPort
	}
	n := &network{
		NetTransport: inner, limit: transport.NewConnLimit(streamsMax),
		streams: make(chan net.Conn), stop: make(chan struct{}), done: make(chan struct{}),
	}
	go n.run()
	return n, nil
}

// run passes the accepted streams to memberlist.
func (n *network) run() {
	defer close(n.done)
	for {
		select {
		case nc := <-n.NetTransport.StreamCh():
			nc = n.limit.Add(nc) // closes the oldest stream if there are too many
			select {
			case n.streams <- nc:
			case <-n.stop:
				nc.Close()
				return
			}
		case <-n.stop:
			return
		}
	}
}

// StreamCh implements memberlist.Transport.
func (n *network) StreamCh() <-chan net.Conn { return n.streams }

// Shutdown implements memberlist.Transport. The inner transport may hand over streams until its
// Shutdown returns, so run is stopped only afterwards.
func (n *network) Shutdown() (err error) {
	n.once.Do(func() {
		err = n.NetTransport.Shutdown()
		close(n.stop)
		<-n.done
	})
	return err
}
