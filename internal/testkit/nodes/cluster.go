// Package nodes runs clusters of real `ferry server` processes: for the
// benchmarks that bring their own cluster, the examples, the fault suite and
// tests.
//
// It owns the processes with their directories, addresses and logs. It reads the
// state of a cluster only through package client and the HTTP health page. A
// Starter decides where a process runs: on loopback, in a cgroup or in a namespace.
//
// Start reading in cluster.go.
package nodes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/server/secure"
)

// Options of a cluster of processes. Binary is required.
type Options struct {
	// Binary is the ferry program to run.
	Binary string
	// Nodes is the number of nodes; 0: three.
	Nodes int
	// Dir holds data and logs; "": a temporary directory, removed by Close.
	Dir string
	// Args are arguments of every node besides its addresses. ArgsOf, which
	// may be nil, returns further ones of one node.
	Args   []string
	ArgsOf func(i int) []string
	// Addresses of the i-th node; nil: Loopback.
	Addresses func(i int) (Addresses, error)
	// Data returns the data directory of a node, which the node itself creates;
	// nil: a directory below Dir, which NewCluster creates.
	Data func(name string) string
	// Start starts a node's process; nil: StartProcess.
	Start Starter
	// Secure runs every node with --secure. Clients then need Cluster.Credentials.
	Secure bool
}

// nodesMax bounds a cluster on one machine.
const nodesMax = 9

func (o Options) withDefaults() Options {
	if o.Nodes == 0 {
		o.Nodes = 3
	}
	if o.Addresses == nil {
		o.Addresses = Loopback
	}
	if o.Start == nil {
		o.Start = StartProcess
	}
	if o.ArgsOf == nil {
		o.ArgsOf = func(int) []string { return nil }
	}
	return o
}

func (o Options) validate() error {
	var wrong []error
	if o.Binary == "" {
		wrong = append(wrong, errors.New("option Binary is empty"))
	}
	if o.Nodes < 1 || o.Nodes > nodesMax {
		wrong = append(wrong, fmt.Errorf("option Nodes is %d, not 1 to %d", o.Nodes, nodesMax))
	}
	return errors.Join(wrong...)
}

// Cluster is a set of nodes. It is used from one goroutine.
type Cluster struct {
	dir     string
	secure  secure.Folder // "" without Options.Secure
	ownsDir bool
	nodes   []*Node
}

// NewCluster chooses directories and addresses. It starts nothing.
func NewCluster(o Options) (*Cluster, error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return nil, err
	}
	c := &Cluster{dir: o.Dir}
	if c.dir == "" {
		dir, err := os.MkdirTemp("", "ferry-nodes-")
		if err != nil {
			return nil, err
		}
		c.dir, c.ownsDir = dir, true
	}
	for i := range o.Nodes {
		n, err := newNode(i, c.dir, o)
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		c.nodes = append(c.nodes, n)
	}
	for i, n := range c.nodes {
		n.join, n.expect, n.extra = c.gossipOfOthers(n), o.Nodes, slices.Concat(o.Args, o.ArgsOf(i))
	}
	if o.Secure {
		if err := c.makeSecure(); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// makeSecure gives each node a directory for --secure. It replaces those of an earlier run in the same
// directory, whose addresses were different.
func (c *Cluster) makeSecure() error {
	c.secure = secure.Folder(filepath.Join(c.dir, "certificates-of-nodes"))
	var all []secure.Node
	for _, n := range c.nodes {
		all = append(all, secure.Node{Name: n.Name, Hosts: []string{n.Addr, n.http}})
		n.Secure = c.secure.Node(n.Name)
	}
	if err := os.RemoveAll(string(c.secure)); err != nil {
		return err
	}
	return c.secure.Init(all, 0)
}

// Secure returns the directory with certificates and keys, "" without Options.Secure.
func (c *Cluster) Secure() secure.Folder { return c.secure }

// Credentials returns the path of the administrator's credentials, for client.WithCredentials. It
// is "" without Options.Secure.
func (c *Cluster) Credentials() string {
	if c.secure == "" {
		return ""
	}
	return c.secure.Admin()
}

func (c *Cluster) gossipOfOthers(self *Node) []string {
	var others []string
	for _, n := range c.nodes {
		if n != self {
			others = append(others, n.gossip)
		}
	}
	return others
}

// Start starts every node and waits until all of them are ready.
func (c *Cluster) Start(ctx context.Context) error {
	for _, n := range c.nodes {
		if err := n.Start(); err != nil {
			return err
		}
	}
	for _, n := range c.nodes { // also those that have ended already: they are an error
		if err := n.Ready(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Stop sends SIGTERM to all running nodes at once and waits until they have
// ended. One after the other, the last node would wait in vain for another one
// to take its leadership.
func (c *Cluster) Stop(ctx context.Context) error {
	errs := make([]error, len(c.nodes))
	var all sync.WaitGroup
	for i, n := range c.nodes {
		if n.Running() {
			all.Go(func() { errs[i] = n.Stop(ctx) })
		}
	}
	all.Wait()
	return errors.Join(errs...)
}

// Ready waits until every running node is ready.
func (c *Cluster) Ready(ctx context.Context) error {
	for _, n := range c.nodes {
		if !n.Running() {
			continue
		}
		if err := n.Ready(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Nodes returns all nodes, running or not.
func (c *Cluster) Nodes() []*Node { return slices.Clone(c.nodes) }

// Node returns the node with a name, nil if there is none.
func (c *Cluster) Node(name string) *Node {
	for _, n := range c.nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// URL returns the addresses of all nodes, the i-th first (modulo their number),
// so that clients with different i connect to different nodes.
func (c *Cluster) URL(i int) string {
	var addresses []string
	for k := range c.nodes {
		addresses = append(addresses, c.nodes[(i+k)%len(c.nodes)].Addr)
	}
	return c.nodes[0].scheme() + strings.Join(addresses, ",")
}

// Close kills all running nodes and removes the directory if NewCluster created it.
func (c *Cluster) Close() error {
	err := c.killAll()
	if c.ownsDir {
		err = errors.Join(err, os.RemoveAll(c.dir))
	}
	return err
}

// CloseKeeping kills all running nodes and returns the directory, which stays for
// the search for an error.
func (c *Cluster) CloseKeeping() (dir string, err error) {
	return c.dir, c.killAll()
}

func (c *Cluster) killAll() error {
	var errs []error
	for _, n := range c.nodes {
		errs = append(errs, n.Kill())
	}
	return errors.Join(errs...)
}

// ErrNoSuchNode is returned when the leader of a group is not in the cluster.
var ErrNoSuchNode = errors.New("the leader is none of the nodes")

// Leader returns the leader of the first group.
func (c *Cluster) Leader(ctx context.Context, conn *client.Conn) (*Node, client.GroupInfo, error) {
	info, err := conn.Cluster(ctx)
	if err != nil {
		return nil, client.GroupInfo{}, fmt.Errorf("ask for the leader: %w", err)
	}
	if len(info.Groups) == 0 {
		return nil, client.GroupInfo{}, fmt.Errorf("%s knows of no group", info.Node)
	}
	g := info.Groups[0]
	n := c.Node(g.Leader)
	if n == nil {
		return nil, g, fmt.Errorf("%w: %q", ErrNoSuchNode, g.Leader)
	}
	return n, g, nil
}

// Settled waits until every node is a healthy voter, so that the cluster can
// lose a node again.
func (c *Cluster) Settled(ctx context.Context, conn *client.Conn) error {
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		_, g, err := c.Leader(ctx, conn)
		if err == nil {
			err = allHealthy(g, len(c.nodes))
		}
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("not every node is a healthy voter: %w: %w", ctx.Err(), err)
		case <-tick.C:
		}
	}
}

func allHealthy(g client.GroupInfo, nodes int) error {
	voters := 0
	for _, m := range g.Members {
		if !m.Healthy {
			return fmt.Errorf("%s is not healthy", m.Node)
		}
		if m.Voter {
			voters++
		}
	}
	if voters != nodes {
		return fmt.Errorf("%d of %d nodes vote", voters, nodes)
	}
	return nil
}
