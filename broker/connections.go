package broker

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The queries "connections" and "consumers". A node knows the names, addresses and speeds of
// its own clients only, so it asks the others. What consumers hold is in the replicated
// state.

// Kinds of PeerRequest about the clients of a node. A build that does not know them answers
// CodeUnsupported. That is why they are no "query": it would answer with a list of queues.
const (
	requestConnections     = "connections"      // Query -> ConnectionList of the node's own clients
	requestClients         = "clients"          // ClientsRequest -> ClientsReply
	requestCloseConnection = "close-connection" // Control -> nothing
)

// clientsTimeout limits how long a list waits for the other nodes.
const clientsTimeout = 2 * time.Second

// connectionList answers the query "connections" for all nodes.
func (qs *queries) connectionList(ctx context.Context, rep *replica, q *transport.Query) (transport.QueryReply, error) {
	list, err := qs.ownConnections(rep, q)
	if err != nil {
		return transport.QueryReply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, clientsTimeout)
	defer cancel()
	var mu sync.Mutex
	var asked sync.WaitGroup
	for _, n := range qs.o.Peers.Nodes() {
		if n.Node == qs.o.Node {
			continue
		}
		asked.Go(func() {
			var theirs transport.ConnectionList
			err := askNode(ctx, qs.o.Peers, n.Node, requestConnections, q, &theirs)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				list.Faults = append(list.Faults, nodeFault(n.Node, err))
				return
			}
			list.Connections = append(list.Connections, theirs.Connections...)
			list.More = list.More || theirs.More
		})
	}
	asked.Wait()
	slices.SortFunc(list.Connections, func(a, b transport.ConnectionInfo) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), cmp.Compare(a.Number, b.Number))
	})
	if limit := page(q.Limit); len(list.Connections) > limit {
		list.Connections, list.More = list.Connections[:limit], true
	}
	sortFaults(list.Faults)
	return qs.addUnapplied(rep, transport.QueryReply{Stale: true, Index: indexOf(rep.group), Body: list.AppendTo(nil)}, nil)
}

func nodeFault(node string, err error) transport.NodeFault {
	f := transport.NodeFault{Node: node, Code: transport.AsError(err).Code}
	switch {
	case f.Code == api.CodeUnsupported:
		f.Text = "node " + node + " runs an older build, which cannot list its connections"
	case errors.Is(err, context.DeadlineExceeded):
		f.Text = "node " + node + " did not answer in time"
	default:
		f.Text = "node " + node + " did not answer: " + err.Error()
	}
	return f
}

func sortFaults(list []transport.NodeFault) {
	slices.SortFunc(list, func(a, b transport.NodeFault) int { return strings.Compare(a.Node, b.Node) })
}

// ownConnections returns the connections of this node that belong on the page of a query.
func (qs *queries) ownConnections(rep *replica, q *transport.Query) (list transport.ConnectionList, err error) {
	after, number, ok := transport.SplitConnectionID(q.After)
	if !ok && q.After != "" {
		return list, transport.Errorf(api.CodeInvalid, "connection %q is no node, slash and number", q.After)
	}
	if qs.o.Node < after {
		return list, nil
	}
	if qs.o.Node > after {
		number = 0
	}
	var conns []*conn
	for _, c := range qs.conns.all() {
		if c.identity.number > number && !c.isSampler() && (q.Name == "" || q.Name == c.principal.User) {
			conns = append(conns, c)
		}
	}
	slices.SortFunc(conns, func(a, b *conn) int { return cmp.Compare(a.identity.number, b.identity.number) })
	if limit := page(q.Limit); len(conns) > limit {
		conns, list.More = conns[:limit], true
	}
	handles := map[*conn][]*handle{}
	for _, h := range rep.handles() {
		if h.Attached() { // a refused Attach may name the session of another user
			handles[h.conn] = append(handles[h.conn], h)
		}
	}
	for _, c := range conns {
		list.Connections = append(list.Connections, c.info(rep, handles[c]))
	}
	return list, nil
}

// info describes a connection and what its sessions hold.
func (c *conn) info(rep *replica, handles []*handle) transport.ConnectionInfo {
	now := c.b.now()
	i := transport.ConnectionInfo{
		Node: c.b.o.Node, Number: c.identity.number, Name: c.identity.name, Client: c.identity.library,
		User: c.principal.User, Addr: c.remote, SinceMs: c.identity.since.UnixMilli(), Sessions: uint32(len(handles)),
	}
	c.mu.Lock()
	i.Published, i.PublishedPerKilosecond = c.published.total, c.published.perKilosecond(now)
	c.mu.Unlock()
	oldest := uint64(0)
	rep.group.View(func(s *fsm.View) {
		for _, h := range handles {
			for _, k := range s.Holders(h.Session) {
				i.Consumers++
				i.Held += uint64(k.Held)
				if k.OldestToken != 0 && (oldest == 0 || k.OldestToken < oldest) {
					oldest = k.OldestToken
				}
			}
		}
	})
	i.HeldSinceMs = rep.leases.began(oldest, time.Now().UnixMilli())
	for _, h := range handles {
		h.work.addTo(&i.Work, now)
	}
	return i
}

// clientRef names the messages of one queue that a session handles.
type clientRef struct {
	Session api.SessionID
	Queue   uint64 `body:"required"`
}

type clientsRequest struct {
	Group uint32
	Refs  []clientRef `body:"required"`
}

func (q *clientsRequest) AppendTo(dst []byte) []byte { return append(dst, transport.Marshal(q)...) }

// attachedClient describes the connection of a session. Connection is 0 if the session is not
// attached through the node.
type attachedClient struct {
	Connection uint32
	Name       string
	Addr       string
	Work       transport.Workload `body:"required"`
}

type clientsReply struct {
	Clients []attachedClient `body:"required"` // in the order of the request
}

// ownClients describes clients of this node.
func (qs *queries) ownClients(rep *replica, refs []clientRef) []attachedClient {
	now, list := qs.now(), make([]attachedClient, len(refs))
	for i, r := range refs {
		if bound := rep.dispatcher.HandleOf(r.Session); bound != nil {
			h := ownerOf(bound)
			id := &h.conn.identity
			list[i] = attachedClient{Connection: id.number, Name: id.name, Addr: h.conn.remote, Work: h.work.of(now, r.Queue)}
		}
	}
	return list
}

// consumerList answers the query "consumers".
func (qs *queries) consumerList(ctx context.Context, rep *replica, q *transport.Query) (transport.QueryReply, error) {
	reply := transport.QueryReply{Stale: true}
	after := uint64(0)
	if q.After != "" {
		var err error
		if after, err = strconv.ParseUint(q.After, 10, 64); err != nil {
			return reply, transport.Errorf(api.CodeInvalid, "%q is no ID of a consumer", q.After)
		}
	}
	var infos []fsm.Holder
	var list transport.ConsumerList
	found := true
	rep.group.View(func(s *fsm.View) {
		infos, list.More, found = s.Consumers(q.Name, after, page(q.Limit))
		reply.Index = s.Index()
	})
	if !found {
		return qs.addUnapplied(rep, reply, transport.Errorf(api.CodeNotFound, "queue %q", q.Name))
	}
	wall := time.Now().UnixMilli()
	byNode := map[string][]int{}
	for i := range infos {
		c := &infos[i]
		list.Consumers = append(list.Consumers, transport.ConsumerInfo{
			ID: c.Serial, Queue: c.Queue, Session: c.Session, Consumer: c.Consumer, Node: c.Node,
			CreditMessages: c.CreditMessages, Concurrency: c.Concurrency, NoAck: c.NoAck, Closing: c.Closing,
			Held: uint32(c.Held), HeldBytes: c.HeldBytes, HeldSinceMs: rep.leases.began(c.OldestToken, wall),
		})
		if c.Node != "" {
			byNode[c.Node] = append(byNode[c.Node], i)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, clientsTimeout)
	defer cancel()
	var mu sync.Mutex
	var asked sync.WaitGroup
	for node, indexes := range byNode {
		refs := make([]clientRef, len(indexes))
		for i, at := range indexes {
			refs[i] = clientRef{infos[at].Session, infos[at].Incarnation}
		}
		asked.Go(func() {
			clients, err := qs.clientsAt(ctx, rep, node, refs)
			if err != nil {
				mu.Lock()
				list.Faults = append(list.Faults, nodeFault(node, err))
				mu.Unlock()
				return
			}
			for i, at := range indexes {
				c, x := &list.Consumers[at], &clients[i]
				c.Connection, c.Name, c.Addr, c.Work = x.Connection, x.Name, x.Addr, x.Work
			}
		})
	}
	asked.Wait()
	sortFaults(list.Faults)
	reply.Body = list.AppendTo(nil)
	return qs.addUnapplied(rep, reply, nil)
}

func (qs *queries) clientsAt(ctx context.Context, rep *replica, node string, refs []clientRef) ([]attachedClient, error) {
	if node == qs.o.Node {
		return qs.ownClients(rep, refs), nil
	}
	var reply clientsReply
	err := askNode(ctx, qs.o.Peers, node, requestClients, &clientsRequest{Group: rep.id, Refs: refs}, &reply)
	if err == nil && len(reply.Clients) != len(refs) {
		err = transport.Errorf(api.CodeMalformed, "%d clients for %d sessions", len(reply.Clients), len(refs))
	}
	return reply.Clients, err
}

// onConnections answers requestConnections.
func (qs *queries) onConnections(body []byte) ([]byte, error) {
	var q transport.Query
	if err := q.Decode(body); err != nil {
		return nil, err
	}
	rep, err := qs.replicas.find(q.Group)
	if err != nil {
		return nil, err
	}
	list, err := qs.ownConnections(rep, &q)
	return list.AppendTo(nil), err
}

// onClients answers requestClients.
func (qs *queries) onClients(body []byte) ([]byte, error) {
	var q clientsRequest
	if err := transport.Unmarshal(body, &q); err != nil {
		return nil, err
	}
	rep, err := qs.replicas.find(q.Group)
	if err != nil {
		return nil, err
	}
	if len(q.Refs) > pageMax {
		return nil, transport.Errorf(api.CodeTooLarge, "%d sessions, at most %d", len(q.Refs), pageMax)
	}
	return transport.Marshal(&clientsReply{qs.ownClients(rep, q.Refs)}), nil
}
