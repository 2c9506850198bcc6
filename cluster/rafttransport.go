package cluster

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/internal/hclogger"
)

const (
	raftPoolMax     = 3
	raftInFlightMax = 16 // has no cost on loopback, and helps on a slow network
	raftIOTimeout   = 10 * time.Second
	raftDialTimeout = 3 * time.Second
)

// NewRaftTransport returns raft's transport for one group. If dir has an address for a
// server, the transport uses it instead of the one in raft's configuration.
func NewRaftTransport(layer raft.StreamLayer, dir Directory, logger *slog.Logger) raft.Transport {
	if dir == nil {
		dir = unknownDirectory{}
	}
	c := raft.NetworkTransportConfig{
		Stream:          layer,
		MaxPool:         raftPoolMax,
		MaxRPCsInFlight: raftInFlightMax,
		Timeout:         raftIOTimeout,
		Logger:          hclogger.New(logger, "raft-net"),
	}
	inner := newStreamingTransport(c)
	return &networkTransport{wrapTransport: wrapTransport{innerTransport: inner, dir: dir}, net: inner, snapshots: newSnapshotSender(layer, c)}
}

// WrapTransport adds two changes that every group needs to a transport: heartbeats take
// no fast path, and AppendEntries requests have a size limit.
func WrapTransport(inner innerTransport) raft.Transport {
	if t, wrapped := inner.(*networkTransport); wrapped {
		return t
	}
	return &wrapTransport{innerTransport: inner, dir: unknownDirectory{}}
}

type innerTransport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

type networkTransport struct {
	wrapTransport
	net       *streamingTransport
	snapshots *raft.NetworkTransport // sends snapshots only
	receivers sync.Map               // raft.ServerID of each server that is receiving a snapshot
}

func (t *networkTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	t.receivers.Store(id, true)
	err := t.snapshots.InstallSnapshot(id, t.currentAddr(id, to), req, resp, data)
	t.receivers.Delete(id)
	return t.snapshotSent(id, req.Term, data, err)
}

// Close also closes the connections that are pooled or in use.
func (t *networkTransport) Close() error {
	err := errors.Join(t.snapshots.Close(), t.net.Close())
	t.net.CloseStreams()
	return err
}

type wrapTransport struct {
	innerTransport
	dir Directory

	addressChanges addressChanges
	silent         silentServers
}

// SetHeartbeatHandler does nothing. With a handler, raft would run appendEntries on the
// transport's goroutine, concurrently with its main loop. If the term rises there while
// the main loop appends an entry as the leader of the old term, the entry gets the new
// term, and two logs differ under one term (raft#695). Without a handler, heartbeats
// arrive through Consumer like all other requests.
func (t *wrapTransport) SetHeartbeatHandler(func(raft.RPC)) {}

func (t *wrapTransport) currentAddr(id raft.ServerID, addr raft.ServerAddress) raft.ServerAddress {
	if now := t.dir.PeerAddr(string(id)); now != "" {
		return RaftAddr(string(id), now)
	}
	return addr
}

func (t *wrapTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	boundEntries(req)
	began := time.Now()
	err := t.innerTransport.AppendEntries(id, t.currentAddr(id, to), req, resp)
	switch {
	case req.PrevLogEntry == 0 && len(req.Entries) == 0:
		t.silent.heartbeat(id, began, err)
	case err != nil:
		t.silent.wait(id, req.Term)
	case len(req.Entries) > 0:
		return t.addressChanges.check(id, to)
	}
	return err
}

func (t *wrapTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return t.innerTransport.RequestVote(id, t.currentAddr(id, to), req, resp)
}

func (t *wrapTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.innerTransport.RequestPreVote(id, t.currentAddr(id, to), req, resp)
}

func (t *wrapTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	return t.snapshotSent(id, req.Term, data, t.innerTransport.InstallSnapshot(id, t.currentAddr(id, to), req, resp, data))
}

// snapshotSent returns err. After a failure, it first closes the file of the snapshot, so
// that the space of a deleted snapshot becomes free, and then waits until the server
// answers heartbeats again.
func (t *wrapTransport) snapshotSent(id raft.ServerID, term uint64, data io.Reader, err error) error {
	if err == nil {
		return nil
	}
	if file, ok := data.(io.Closer); ok {
		_ = file.Close() // raft closes it again, and ignores the error
	}
	t.silent.wait(id, term)
	return err
}

func (t *wrapTransport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return t.innerTransport.TimeoutNow(id, t.currentAddr(id, to), req, resp)
}

func (t *wrapTransport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	inner, err := t.innerTransport.AppendEntriesPipeline(id, t.currentAddr(id, to))
	if err != nil {
		return nil, err
	}
	p := &pipeline{AppendPipeline: inner, trans: t, id: id, ended: make(chan struct{})}
	if !t.addressChanges.open(p, to) {
		inner.Close()
		return nil, raft.ErrPipelineReplicationNotSupported // raft compares it with ==
	}
	return p, nil
}

// pipeline limits the size of its requests like AppendEntries.
type pipeline struct {
	raft.AppendPipeline
	trans *wrapTransport
	id    raft.ServerID
	ended chan struct{} // closed when raft no longer uses the pipeline
}

func (p *pipeline) Close() error {
	defer p.trans.addressChanges.closed(p)
	return p.AppendPipeline.Close()
}

func (p *pipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	boundEntries(req)
	return p.AppendPipeline.AppendEntries(req, resp)
}

// boundEntries shortens the request to appendEntriesBytesMax, but to no less than one
// entry. Raft reads req.Entries after the call and continues after the last entry that
// was sent.
func boundEntries(req *raft.AppendEntriesRequest) {
	bytes := 0
	for i, e := range req.Entries {
		bytes += len(e.Data)
		if bytes > appendEntriesBytesMax && i > 0 {
			req.Entries = req.Entries[:i]
			return
		}
	}
}

// The address of a server in raft's configuration is "<server id>@<host:port>".
// hashicorp/raft allows an address only once in a configuration, and stores votes by
// address. With the server ID in the address, a rebuilt node can join beside its old
// server at the same host and port, and does not get the old server's votes.

// RaftAddr returns the address of a server for raft's configuration.
func RaftAddr(serverID, hostPort string) raft.ServerAddress {
	return raft.ServerAddress(serverID + "@" + hostPort)
}

// hostPort returns the host and port of an address.
func hostPort(addr raft.ServerAddress) string {
	if _, at, found := strings.Cut(string(addr), "@"); found {
		return at
	}
	return string(addr)
}

// serverOf returns the server ID in an address, or "" if there is none.
func serverOf(addr raft.ServerAddress) string {
	id, _, found := strings.Cut(string(addr), "@")
	if !found {
		return ""
	}
	return id
}

// changeAddress changes the address of a member in raft's configuration.
//
// hashicorp/raft has a data race here: it reads its record of a server without the lock
// when the server acknowledges entries, and when a pipeline fails (raft#681). So
// changeAddress first closes the leader's pipeline to the server, and no entries are
// acknowledged until raft has the new address.
func (g *Group) changeAddress(s raft.Server, addr raft.ServerAddress) error {
	if s.Address == addr {
		return nil
	}
	g.addressChanges.begin(s.ID, addr)
	defer g.addressChanges.end(s.ID)
	if s.Suffrage == raft.Voter {
		return configError(g.raft.AddVoter(s.ID, addr, 0, requestTimeout))
	}
	return configError(g.raft.AddNonvoter(s.ID, addr, 0, requestTimeout))
}

// addressChanges has the servers whose address is being changed, and all open
// pipelines.
type addressChanges struct {
	mu        sync.Mutex
	addresses map[raft.ServerID]raft.ServerAddress // new addresses
	pipelines map[*pipeline]struct{}
}

// begin waits until raft has closed its pipelines to the server. For an idle pipeline,
// this takes up to raft's CommitTimeout.
func (r *addressChanges) begin(id raft.ServerID, addr raft.ServerAddress) {
	r.mu.Lock()
	if r.addresses == nil {
		r.addresses = make(map[raft.ServerID]raft.ServerAddress)
	}
	r.addresses[id] = addr
	var open []*pipeline
	for p := range r.pipelines {
		if p.id == id {
			open = append(open, p)
		}
	}
	r.mu.Unlock()
	for _, p := range open {
		p.AppendPipeline.Close()
		<-p.ended
	}
}

func (r *addressChanges) end(id raft.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.addresses, id)
}

// check returns an error if raft still uses the old address of a server whose address
// is being changed. Raft then tries again and uses the new one.
func (r *addressChanges) check(id raft.ServerID, to raft.ServerAddress) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.checkLocked(id, to)
}

func (r *addressChanges) checkLocked(id raft.ServerID, to raft.ServerAddress) error {
	if addr, changes := r.addresses[id]; changes && addr != to {
		return fmt.Errorf("the address of server %s changes to %s", id, hostPort(addr))
	}
	return nil
}

// open adds a pipeline. It returns false if raft has to continue without a pipeline for
// now.
func (r *addressChanges) open(p *pipeline, to raft.ServerAddress) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.checkLocked(p.id, to) != nil {
		return false
	}
	if r.pipelines == nil {
		r.pipelines = make(map[*pipeline]struct{})
	}
	r.pipelines[p] = struct{}{}
	return true
}

func (r *addressChanges) closed(p *pipeline) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, open := r.pipelines[p]; open {
		delete(r.pipelines, p)
		close(p.ended)
	}
}

// silentServers has the servers that do not answer the heartbeats of this leader.
type silentServers struct {
	replicates func(id raft.ServerID, term uint64) bool // reports whether raft still sends entries to the server in this term

	mu    sync.Mutex
	since map[raft.ServerID]time.Time // start of the first heartbeat without an answer
}

const silentCheckEvery = 100 * time.Millisecond

func (x *silentServers) heartbeat(id raft.ServerID, began time.Time, err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.since == nil {
		x.since = make(map[raft.ServerID]time.Time)
	}
	if err == nil {
		delete(x.since, id)
	} else if x.since[id].IsZero() {
		x.since[id] = began
	}
}

// reset clears the map at the start of a leadership.
func (x *silentServers) reset() {
	x.mu.Lock()
	defer x.mu.Unlock()
	clear(x.since)
}

// silentFor returns 0 for a server that answers.
func (x *silentServers) silentFor(id raft.ServerID) time.Duration {
	x.mu.Lock()
	defer x.mu.Unlock()
	if since, silent := x.since[id]; silent {
		return time.Since(since)
	}
	return 0
}

// wait returns when a server to which a request has failed answers heartbeats.
//
// After each failed request, hashicorp/raft pauses twice as long before the next one, up
// to 10 s, and does not end the pause when the server is back (raft#494 changed this only
// for heartbeats). While a request waits here, it does not fail, and the pause stays
// short.
func (x *silentServers) wait(id raft.ServerID, term uint64) {
	for x.silentFor(id) > 0 && x.replicates(id, term) {
		time.Sleep(silentCheckEvery)
	}
}
