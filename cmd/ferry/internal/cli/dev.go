package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/server/secure"
	"github.com/ferrymq/ferrymq/transport/certs"
)

const (
	devNodes      = 3
	devPort       = 7700
	devPortStep   = 10
	devReadyLimit = time.Minute
	devShardLimit = 30 * time.Second // a memory shard may have to recover first
	devReadyPoll  = 20 * time.Millisecond
)

// devFlags are the flags of `ferry dev`.
type devFlags struct {
	data        string
	port        int
	logLevel    string
	logStore    string
	definitions string
}

func (a *app) dev() *cobra.Command {
	f := &devFlags{}
	c := &cobra.Command{
		Use:   "dev",
		Short: "Run three nodes on this machine, in one process",
		Long: "Run three nodes on this machine, in one process, and print how to connect.\n" +
			"Without --data everything is gone when it ends.\n\n" +
			"In the container image it runs one node that other machines can reach, also at the ports of\n" +
			"RabbitMQ and ElasticMQ, and keeps its data in /data. FERRY_USER and FERRY_PASSWORD close it.",
	}
	flags := c.Flags()
	flags.StringVar(&f.data, "data", "", "directory to keep data in (default: a temporary one)")
	flags.IntVar(&f.port, "port", devPort, "first node's port; the next are 10 and 20 above; 0: free ones")
	flags.StringVar(&f.logLevel, "log-level", "error", "debug, info, warn or error")
	flags.StringVar(&f.logStore, "log-store", config.LogStoreWAL, "store of the Raft log: wal or boltdb")
	flags.StringVar(&f.definitions, "definitions", "", "`file` of definitions, ours or RabbitMQ's, to apply at the start; --log-level warn shows notes on it")
	c.PersistentPreRunE = outliveReaders
	c.RunE = func(cmd *cobra.Command, _ []string) error { return a.runDev(cmd.Context(), f, flags) }
	return c
}

func (a *app) runDev(ctx context.Context, f *devFlags, given *pflag.FlagSet) (err error) {
	if a.image().InContainer() {
		f.data = cmp.Or(f.data, a.image().DevData())
	}
	dir := f.data
	if dir == "" {
		if dir, err = os.MkdirTemp("", "ferry-dev-"); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	}
	settings, err := a.devSettings(f, given, dir)
	if err != nil {
		return err
	}
	if err := secure.EnsureKey(settings[0].SQSKeyFile); err != nil {
		return fmt.Errorf("make the SQS key: %w", err)
	}
	began := time.Now()
	nodes := &devCluster{ended: make(chan struct{}, devNodes)}
	log := &muteable{to: a.Err}
	defer log.mute() // some goroutines of memberlist log after its shutdown
	defer func() { err = errors.Join(err, nodes.stop()) }()
	for _, s := range settings {
		if err := nodes.start(s, server.NewLogger(s, log)); err != nil {
			return err
		}
	}
	limit := devReadyLimit
	if len(settings) == 1 {
		limit = math.MaxInt64 // a container has a health check, and its volume may have a long log
	}
	if ready, err := nodes.await(ctx, limit, func(n *server.Supervisor) error { return n.Ready(false) }); err != nil || !ready {
		return err
	}
	switch ready, err := nodes.await(ctx, devShardLimit, (*server.Supervisor).ShardsReady); {
	case err != nil && ctx.Err() == nil: // the other shards work, and a repair needs the nodes
		fmt.Fprintf(log, "Warning: %v. `ferry cluster status` says what it waits for.\n", err)
	case !ready:
		return err
	}
	if len(settings) == 1 {
		err = a.containerBanner(settings[0], dir, time.Since(began))
	} else {
		err = a.devBanner(settings, nodes.nodes[0].ConsoleURL(), dir, f.data == "", time.Since(began))
	}
	if err != nil && !errors.Is(err, syscall.EPIPE) { // the nodes are of use without a reader
		return err
	}
	select {
	case <-ctx.Done():
		// The last nodes log that the first ones are gone, which is expected.
		// Errors of the nodes are returned by stop.
		log.mute()
		fmt.Fprintln(a.Out, "\nstopping")
		return nil
	case <-nodes.ended:
		return nil // stop returns the reason
	}
}

// devSettings returns the settings of the nodes. The data of three nodes needs three in a container, too.
func (a *app) devSettings(f *devFlags, given *pflag.FlagSet, dir string) ([]*config.Config, error) {
	if !a.image().InContainer() || pathExists(dir, "n2") {
		return f.settings(dir, a.image().Founding(f.definitions, false))
	}
	c, err := a.image().DevSettings(f.port, given, dir)
	if err != nil {
		return nil, usageError{err}
	}
	return []*config.Config{c}, secure.EnsureKey(c.ClusterKeyFile)
}

// settings returns the settings of the three nodes. It checks the flags before it
// looks for ports.
func (f *devFlags) settings(dir string, founding config.Founding) ([]*config.Config, error) {
	common := config.Default()
	common.Node, common.LogLevel, common.LogStore = "n1", f.logLevel, f.logStore
	common.Nodes, common.SQSKeyFile = devNodes, filepath.Join(dir, certs.SQSKeyFile)
	common.Definitions, common.Founding = f.definitions, founding
	common.EncryptedDisks = true // so that the Terraform files of production work
	if err := common.Validate(); err != nil {
		return nil, usageError{err}
	}
	common.SizeMemoryLimit()
	if err := within("port", f.port, 0, math.MaxUint16-devNodes*devPortStep); err != nil {
		return nil, err
	}
	addrs, err := f.addresses()
	if err != nil {
		return nil, err
	}
	var gossip []string
	for i := range devNodes {
		gossip = append(gossip, addrs[i].gossip)
	}
	var all []*config.Config
	for i := range devNodes {
		c := *common
		c.Node = fmt.Sprintf("n%d", i+1)
		c.Data = filepath.Join(dir, c.Node)
		c.Listen, c.Gossip, c.HTTP, c.API = addrs[i].clients, addrs[i].gossip, addrs[i].http, addrs[i].api
		c.AMQP = addrs[i].amqp
		c.Advertise, c.AdvertiseClient, c.AdvertiseGossip = c.Listen, c.Listen, c.Gossip
		c.Join, c.BootstrapExpect = gossip, devNodes
		c.Console = config.ConsoleWrite
		all = append(all, &c)
	}
	if f.definitions != "" || founding.Login != "" { // users may close the cluster
		all[0].Dev.Credentials = filepath.Join(dir, server.CredentialsFile)
	}
	return all, nil
}

// devAddresses are the addresses of one node, in the order of their ports.
type devAddresses struct{ clients, gossip, http, api, amqp string }

// addresses returns the addresses of the nodes. It reports a port in use before any node starts. Only
// the doors take free ports instead, so that they are in the way of no other program.
func (f *devFlags) addresses() (all [devNodes]devAddresses, _ error) {
	listen := func(port int) (net.Listener, error) {
		return net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	}
	for i := range all {
		a := &all[i]
		for j, addr := range []*string{&a.clients, &a.gossip, &a.http, &a.api, &a.amqp} {
			port := 0
			if f.port != 0 {
				port = f.port + i*devPortStep + j
			}
			l, err := listen(port)
			if err != nil && (addr == &a.api || addr == &a.amqp) {
				l, err = listen(0)
			}
			if err != nil {
				return all, fmt.Errorf("port %d is not free (choose others with --port, 0 for free ones): %w", port, err)
			}
			defer l.Close() // all stay open until the end, so that free ports differ
			*addr = l.Addr().String()
		}
	}
	return all, nil
}

// devCluster are the nodes of `ferry dev`.
type devCluster struct {
	nodes []devNode
	ended chan struct{} // gets a value when a node ends by itself
	wg    sync.WaitGroup
}

type devNode struct {
	*server.Supervisor
	name string
}

func (d *devCluster) start(c *config.Config, log *slog.Logger) error {
	n, err := server.Supervise(c, log, buildVersion())
	if err != nil {
		return fmt.Errorf("start %s: %w", c.Node, err)
	}
	d.nodes = append(d.nodes, devNode{n, c.Node})
	d.wg.Go(func() {
		if n.Wait() != nil {
			d.ended <- struct{}{}
		}
	})
	return nil
}

// await waits until ready returns nil for every node. It returns false if a node ended.
func (d *devCluster) await(ctx context.Context, limit time.Duration, ready func(*server.Supervisor) error) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	tick := time.NewTicker(devReadyPoll)
	defer tick.Stop()
	for _, n := range d.nodes {
		for {
			err := ready(n.Supervisor)
			if err == nil {
				break
			}
			select {
			case <-tick.C:
			case <-d.ended:
				return false, nil // stop returns the reason
			case <-ctx.Done():
				if errors.Is(ctx.Err(), context.Canceled) {
					return false, ctx.Err()
				}
				return false, fmt.Errorf("the nodes are not ready after %s: %w", limit, err)
			}
		}
	}
	return true, nil
}

// stop stops all nodes at once: the last ones could not transfer their leadership.
func (d *devCluster) stop() error {
	for _, n := range d.nodes {
		n.Stop()
	}
	d.wg.Wait()
	var errs []error
	for _, n := range d.nodes {
		if err := n.Wait(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", n.name, err))
		}
	}
	return errors.Join(errs...)
}
