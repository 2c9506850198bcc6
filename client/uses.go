package client

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Service identifies a program, which may run several times and have many connections. Connections with
// the same name are one service, and so are those without a name that one user opens from one host.
type Service = api.Service

// Use says that a service has published to a queue, or received from it, within the last 15 minutes.
type Use struct {
	Queue       string
	Service     Service
	Door        string   // the protocol that it uses, as in ConnectionInfo.Door
	Publishes   bool     // otherwise it receives
	Takes       bool     // it receives without a consumer, as with SQS, HTTP and basic.get
	Exchange    string   // to which it publishes; "" for the queue itself, or its topic
	Keys        []string // its routing keys, unless MoreKeys is set
	MoreKeys    bool     // it has used more than three routing keys, or a long one
	First, Last time.Time
}

// Uses has the recent uses of all queues.
type Uses struct {
	Uses    []Use
	More    bool // some are left out: there are too many, or a shard did not answer
	Tracing bool // false if a node keeps no trace (its record of recent events), from which the uses are collected

	// Unroutable has the publishes that have reached no queue. Their Queue is "", Exchange may be a topic, and
	// Keys has the latest keys, also with MoreKeys.
	Unroutable []Use
}

// Uses returns which services use which queues. A node collects that once a second, and forgets it
// when it restarts. It needs the right look on all names.
func (c *Conn) Uses(ctx context.Context, opts ...ReadOption) (Uses, error) {
	var l transport.UseList
	if err := c.query(ctx, "list uses", transport.Query{Kind: transport.QueryUses, Stale: true}, &l, opts); err != nil {
		return Uses{}, err
	}
	return Uses{Uses: usesOf(l.Uses), More: l.More, Tracing: l.Tracing, Unroutable: usesOf(l.Unroutable)}, nil
}

func usesOf(list []transport.Use) (all []Use) {
	for _, u := range list {
		all = append(all, Use{
			Queue: u.Queue, Service: u.Service, Door: u.Door, Publishes: u.Way == transport.UsePublishes, Takes: u.Way == transport.UseTakes,
			Exchange: u.Exchange, Keys: u.Keys, MoreKeys: u.MoreKeys, First: timeOf(u.FirstMs), Last: timeOf(u.LastMs),
		})
	}
	return all
}
