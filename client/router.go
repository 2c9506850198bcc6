package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// In a cluster with shards, each name of a queue, topic or exchange belongs to one shard, and the
// client must send each operation there. The cluster's layout says which shard owns which names. It can
// change at any time, and each change raises its revision. The routes are the Conn's copy of it.
//
// The routes may be old. That is safe, because a shard refuses a name that it does not own, and applies
// nothing. For example, the routes have revision 4 and send "tax.eu" to main. Main refuses it with
// revision 5. The router loads revision 5, and Conn.routed repeats the call in the new shard.

// routes say which shard owns a name. A value never changes: the router replaces it. nil stands for a
// cluster without a layout, in which the shard main owns all names.
type routes struct {
	cluster  [16]byte // the ID of the cluster that the layout belongs to
	revision uint64
	table    route.Table
	shards   map[uint32]routedShard // by group, the number of a shard's Raft group
}

type routedShard struct {
	name       string
	durability Durability
}

// newRoutes returns the routes of a layout. Revision 0 means that the cluster has no layout, and gives nil.
func newRoutes(cluster [16]byte, list *transport.ShardList) *routes {
	if list.Revision == 0 {
		return nil
	}
	r := &routes{cluster: cluster, revision: list.Revision, table: route.NewTable(list.Routes), shards: map[uint32]routedShard{}}
	for _, s := range list.Shards[:min(len(list.Shards), maxShardConns)] {
		r.shards[s.Group] = routedShard{s.Name, s.Durability}
	}
	return r
}

// maxShardConns limits the shards that the client accepts from a node. Later versions may allow more
// than this one.
const maxShardConns = 16 * api.MaxShards

// reaches reports whether the routes have a revision of the layout, or a later one.
func (r *routes) reaches(revision uint64) bool {
	return revision == 0 || (r != nil && r.revision >= revision)
}

// owner returns the group that owns a name.
func (r *routes) owner(name string) uint32 {
	if r == nil {
		return route.Main
	}
	return r.table.Owner(name)
}

func (r *routes) shard(group uint32) (s routedShard, exists bool) {
	if r == nil {
		return routedShard{name: api.MainShard}, group == route.Main
	}
	s, exists = r.shards[group]
	return s, exists
}

// shardOf returns the shard that owns a name.
func (r *routes) shardOf(name string) routedShard {
	s, _ := r.shard(r.owner(name))
	return s
}

// isImplicit reports whether the cluster has assigned a name to the memory shard by itself, because a client wanted
// a memory queue, topic or exchange with that name. Unlike that of an operator, such an assignment is removed when
// the name is unused.
func (r *routes) isImplicit(name string) bool {
	if r == nil {
		return false
	}
	a := r.table.Match(name)
	return a != nil && a.Implicit
}

const (
	// loadTimeout limits a load of the routes. The next one asks another node.
	loadTimeout = 3 * time.Second
	// reloadRetry is the pause after a load has failed.
	reloadRetry = time.Second
)

// router keeps the routes of a Conn up to date. A goroutine loads them when a node announces a new
// revision or a shard refuses a name, one query at a time. Any node answers without a leader.
type router struct {
	conn    *Conn
	routes  atomic.Pointer[routes]
	answers atomic.Uint64 // counts the loads that a node has answered

	mu      sync.Mutex
	cluster [16]byte      // the ID of the cluster, from the last handshake
	wanted  uint64        // the highest revision that a node has named
	source  *shardConn    // the connection to ask: its node has named the revision, and main may have no link
	next    chan struct{} // closed when the load that begins next has ended; nil: none is requested
	running chan struct{} // the same for the load that has begun
	loading bool          // the goroutine runs
}

func (r *router) current() *routes { return r.routes.Load() }

// clusterID returns the ID of the cluster, or zero if no node has named one.
func (r *router) clusterID() [16]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.cluster
}

// greeted handles the handshake of a shard connection.
func (r *router) greeted(sc *shardConn, hello *transport.HelloOK) {
	if hello.ClusterID == [16]byte{} && hello.Layout == 0 {
		return // the node has joined no cluster yet, and says nothing about the shards
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cluster != hello.ClusterID { // a new cluster at the same addresses counts revisions from 0
		r.cluster, r.wanted = hello.ClusterID, 0
	}
	r.note(sc, hello.Layout)
}

// announced handles a revision that the node of a shard connection has.
func (r *router) announced(sc *shardConn, revision uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.note(sc, revision)
}

// note records that the node of sc has a revision, and requests a load if the routes are older. If a
// load is running, only a revision above all known ones requests another. The mutex is held.
func (r *router) note(sc *shardConn, revision uint64) {
	news := revision > r.wanted
	if revision >= r.wanted {
		r.wanted, r.source = revision, sc
	}
	if r.isBehind() && (news || r.running == nil || isClosed(r.running)) {
		r.request()
	}
}

// refused handles the refusal of a name by the shard of a shard connection. Even the same revision may have
// other routes now, because the user may have got further rights.
func (r *router) refused(sc *shardConn, revision uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wanted, r.source = max(r.wanted, revision), sc
	r.request()
}

// isBehind reports whether a node has newer routes. The mutex is held.
func (r *router) isBehind() bool {
	now := r.current()
	if now == nil {
		return r.wanted > 0
	}
	return now.revision < r.wanted || now.cluster != r.cluster
}

// lags is isBehind for a caller without the mutex.
func (r *router) lags() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.isBehind()
}

// request returns a channel that is closed after the next load. The mutex is held.
func (r *router) request() <-chan struct{} {
	if r.next == nil {
		r.next = make(chan struct{})
	}
	// Start the goroutine unless it runs. A closed Conn starts none, and await then ends with the Conn's context.
	r.loading = r.loading || r.conn.shardConns.spawn(r.run)
	return r.next
}

// reload waits for a load that begins after the call, or until ctx ends. If the load fails, the
// routes stay as they are. It reports whether a node has answered.
func (r *router) reload(ctx context.Context) bool {
	before := r.answers.Load()
	r.mu.Lock()
	loaded := r.request()
	r.mu.Unlock()
	r.await(ctx, loaded)
	return r.answers.Load() > before
}

// catchUp is like reload, but only if the routes are older than revision, or than one that a node
// has named. The load that has begun is usually enough.
func (r *router) catchUp(ctx context.Context, revision uint64) {
	r.mu.Lock()
	// No node has named this revision, so the load begins with the connection to main.
	if revision > r.wanted {
		r.wanted, r.source = revision, r.conn.main
	}
	running, behind := r.running, r.isBehind()
	r.mu.Unlock()
	if behind && running != nil {
		r.await(ctx, running)
	}
	// The running load may have begun too early to get the revision. Then one more is needed.
	var loaded <-chan struct{}
	r.mu.Lock()
	if r.isBehind() {
		loaded = r.request()
	}
	r.mu.Unlock()
	if loaded != nil {
		r.await(ctx, loaded)
	}
}

func (r *router) await(ctx context.Context, loaded <-chan struct{}) {
	select {
	case <-loaded:
	case <-ctx.Done():
	case <-r.conn.ctx.Done():
	}
}

// run loads the routes as long as that is requested, or a node has newer ones.
func (r *router) run() {
	c := r.conn
	avoid := "" // the node that gave no new routes last
	for {
		loaded, source, cluster, wanted := r.begin()
		if loaded == nil {
			return
		}
		source = c.shardConns.linked(source, avoid) // prefers a connection that has a link to another node than avoid
		// The next load asks another node, unless this one brings the routes up to date.
		avoid = source.nodeName()
		err := r.load(source, cluster, wanted)
		// A load that succeeds may leave the routes behind: the node lags, or the layout has changed again.
		pause := rpcRetry
		if err == nil {
			r.answers.Add(1)
		}
		close(loaded)
		switch {
		case err == nil && !r.lags():
			avoid, pause = "", 0
		case err != nil:
			c.opts.logger.Debug("routes not loaded", "error", err)
			pause = reloadRetry
		}
		if pause > 0 && !sleep(c.ctx, pause) {
			return
		}
		r.announced(c.main, 0) // revision 0 is no news: this only requests a load if the routes are still behind
	}
}

// load asks the node of source for the layout, and installs its routes. The node waits a moment for the
// revision wanted.
func (r *router) load(source *shardConn, cluster [16]byte, wanted uint64) error {
	ctx, cancel := context.WithTimeout(r.conn.ctx, loadTimeout)
	defer cancel()
	var list transport.ShardList
	_, err := source.query(ctx, "read shards", shardsQuery(wanted), &list, &readOptions{stale: true})
	if err == nil {
		r.install(cluster, &list)
	}
	return err
}

// begin takes the request for a load. Without one, loaded is nil and the goroutine must end.
func (r *router) begin() (loaded chan struct{}, source *shardConn, cluster [16]byte, wanted uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	loaded, r.next = r.next, nil
	r.running, r.loading = loaded, loaded != nil
	return loaded, r.source, r.cluster, r.wanted
}

// install replaces the routes, unless a node that lags behind has sent older ones.
func (r *router) install(cluster [16]byte, list *transport.ShardList) {
	if now := r.current(); now != nil && now.cluster == cluster && list.Revision < now.revision {
		return
	}
	next := newRoutes(cluster, list)
	r.routes.Store(next)
	r.conn.shardConns.follow(next) // ends the connections to deleted shards
}

// shardConnOf returns the shard connection of the shard that owns a name, as far as the Conn knows.
func (c *Conn) shardConnOf(name string) *shardConn {
	r := c.router.current()
	if r == nil {
		return c.main
	}
	return c.shardConnTo(r.owner(name))
}

// shardConnTo returns the shard connection of a shard. If there is none, it returns that of main, which
// refuses the names that it does not own.
func (c *Conn) shardConnTo(group uint32) *shardConn {
	if sc := c.shardConns.get(group); sc != nil {
		return sc
	}
	return c.main
}

// misrouted reports whether an operation went to a shard that does not own its name. It was not
// applied, and may succeed with newer routes.
// A call that names several shards (spans) has the same cause, but the client itself has refused it.
func (e *Error) misrouted() bool { return e.Cause == api.CauseOtherShard && !e.spans }

// detour is the state of a call that has met a change of the layout.
type detour struct {
	tries int
	pause busyPause
	last  time.Time // no repeat begins later; zero: no limit
}

// wait reloads the routes for the next attempt, and reports whether that may begin. The first repeat
// follows at once. Later ones pause, because the owner of the name may not have applied the layout yet.
func (d *detour) wait(ctx context.Context, c *Conn) bool {
	if d.tries++; d.tries == 1 {
		d.last = lastAttempt(ctx) // shortly before the deadline of ctx, so that an answer can still arrive
	} else if !sleepBefore(ctx, d.pause.next(false, 0), d.last) {
		return false
	}
	c.router.reload(ctx)
	return ctx.Err() == nil
}

// agreedTries is how many refusals in a row with the revision of the routes are final. One is not
// enough: a reload may bring more routes of the same revision, if the user has got further rights.
const agreedTries = 4

// routed calls try, and repeats it with new routes while it fails because the layout has changed or is
// changing, until ctx ends. It gives up earlier if the shard keeps refusing although it has the same
// revision as the routes: then neither side lags behind, and waiting would not help.
func (c *Conn) routed(ctx context.Context, try func() error) error {
	var d detour
	for agreed := 0; ; {
		used := c.router.current()
		err := try()
		e, _ := err.(*Error)
		// CauseLayout means that the shard is not open yet, or that the name is being given to another shard.
		if e == nil || (!e.misrouted() && e.Cause != api.CauseLayout) {
			return err
		}
		// agreed counts the refusals in a row in which the shard had the same revision as the routes.
		if used == nil || used.revision != e.revision {
			agreed = 0
		} else if agreed++; agreed == agreedTries {
			return err
		}
		if !d.wait(ctx, c) {
			e = e.about(e.Op, e.Resource) // a copy
			e.wrapped = ctxError(ctx)
			return e
		}
	}
}

// operate runs the operation that newControl returns in the shard that owns a name, and returns the
// group of that shard.
func (c *Conn) operate(ctx context.Context, name string, newControl func() *control) (r transport.Result, group uint32, err error) {
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	err = c.routed(ctx, func() (err error) {
		ctl := newControl()
		if r, err = c.shardConnOf(name).operate(ctx, ctl, nil); err == nil {
			group = ctl.group
		}
		return err
	})
	return r, group, err
}
