package client

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"github.com/ferrymq/ferrymq/transport"
)

// This file sends queries, which read and need no session. paged turns a query into a list of any length.
// The parameter name of a query is the name of the call for error messages.

// ReadOption is an option of methods that read. Reads are linearizable unless Stale is
// given.
type ReadOption func(*readOptions)

type readOptions struct {
	stale     bool
	unapplied *uint64             // see Unapplied
	missing   *[]MissingNode      // see MissingNodes
	shards    *[]string           // see MissingShards
	after     string              // see After
	progress  *func(place uint64) // see BrowseProgress; a pointer keeps the options comparable, as released
}

func readOptionsOf(opts []ReadOption) *readOptions {
	o := &readOptions{}
	for _, opt := range opts {
		opt(o)
	}
	return o
}

// Stale reads from the connected node without asking the leader. The result may be out of
// date, but is available without a leader.
func Stale() ReadOption { return func(o *readOptions) { o.stale = true } }

// Unapplied stores in n how many entries of its log the connected node has not applied. The
// result of a read with Stale does not include them. After a restart without a majority, a
// node applies no entries, so queues that it has on disk may be missing.
func Unapplied(n *uint64) ReadOption { return func(o *readOptions) { o.unapplied = n } }

// MissingShards lets Queues, Topics and Exchanges leave out the shards that do not answer, and adds
// their names to list. Without it, such a shard makes the list fail.
func MissingShards(list *[]string) ReadOption { return func(o *readOptions) { o.shards = list } }

// After lets Queues, Topics, Exchanges and Subscriptions begin behind a name, to continue an earlier list.
func After(name string) ReadOption { return func(o *readOptions) { o.after = name } }

// BrowseProgress lets Browse and BrowseMessages call f before they ask for a further page, also if no message
// has matched. With place as Filter.After, a later call continues from there. To stop, cancel the context.
func BrowseProgress(f func(place uint64)) ReadOption {
	return func(o *readOptions) { o.progress = &f }
}

// query runs a read, and decodes the answer into the value that into points to.
func (c *Conn) query(ctx context.Context, name string, q transport.Query, into any, opts []ReadOption) error {
	_, err := c.queryGroup(ctx, name, q, into, opts)
	return err
}

// queryGroup is like query, and also returns the group that has answered. Any node would pass a query on to the
// right shard. But a query about one name uses the connection to that name's shard, which leads to its leader and
// works also while the shard "main" does not.
func (c *Conn) queryGroup(ctx context.Context, name string, q transport.Query, into any, opts []ReadOption) (group uint32, err error) {
	o := readOptionsOf(opts)
	q.Partial = o.shards != nil // with MissingShards, a list may lack shards
	named := false              // q.Name is the full name of one queue, topic or exchange, not a prefix
	switch q.Kind {
	case transport.QueryQueue, transport.QueryTopic, transport.QueryExplain, transport.QuerySubscriptions,
		transport.QueryTenants, transport.QueryBrowse, transport.QueryLabels, transport.QuerySchedule,
		transport.QueryExchange, transport.QueryBindings, transport.QueryBindingsToQueue, transport.QueryBindingsToExchange, transport.QueryBound,
		transport.QueryKeys, transport.QueryHistoryRoom:
		if err := checkQueue(name, q.Name); err != nil {
			return 0, err
		}
		named = true
	}
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	err = c.routed(ctx, func() (err error) {
		sc := c.main
		switch {
		case o.stale: // the connected node answers, and that is the node of main's connection
		case named, q.Kind == transport.QueryDrops && q.Name != "": // drops without a name concern all shards
			sc = c.shardConnOf(q.Name)
		case q.Kind == transport.QueryTrace, q.Kind == transport.QueryTimeline: // the caller has named the shard in q.Group
			sc = c.shardConnTo(q.Group)
		}
		group, err = sc.query(ctx, name, q, into, o)
		return err
	})
	return group, err
}

// query sends a read over this shard connection. It returns the Raft group of the shard that has answered.
func (sc *shardConn) query(ctx context.Context, name string, q transport.Query, into any, o *readOptions) (group uint32, err error) {
	q.Stale = o.stale
	// A read changes nothing, so it may be repeated after a lost connection.
	payload, err := sc.roundTrip(ctx, &rpc{
		op: transport.OpQuery, name: name, resource: q.Name, repeat: true, local: o.stale,
		body: func(group uint32) []byte {
			if q.Kind != transport.QueryTrace && q.Kind != transport.QueryTimeline { // a message ID names its group itself
				q.Group = group
			}
			return q.AppendTo(nil)
		},
	})
	if err != nil {
		return 0, err
	}
	var reply transport.QueryReply
	if err := reply.Decode(payload); err != nil {
		return 0, about(err, name, q.Name)
	}
	if o.unapplied != nil {
		*o.unapplied = reply.Unapplied
	}
	for _, shard := range reply.Missing {
		if o.shards != nil && !slices.Contains(*o.shards, shard) {
			*o.shards = append(*o.shards, shard)
		}
	}
	if err := transport.Unmarshal(reply.Body, into); err != nil {
		return 0, about(err, name, q.Name)
	}
	if sc.isMain() {
		return cmp.Or(reply.Group, q.Group), nil
	}
	return reply.Group, nil
}

// paged lists items page by page. page reads one page, and reports whether more follow. from converts an item from its
// wire type W, and returns the cursor (usually its name) after which the next page begins.
func paged[W, T any](q transport.Query, page func(transport.Query) ([]W, bool, error),
	from func(W) (T, string)) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		q := q // each range statement starts from the first page
		q.Limit = listPage
		for {
			list, more, err := page(q)
			if err != nil {
				var none T
				yield(none, err)
				return
			}
			for _, each := range list {
				info, name := from(each)
				if !yield(info, nil) {
					return
				}
				q.After = name
			}
			if !more || len(list) == 0 {
				return
			}
		}
	}
}
