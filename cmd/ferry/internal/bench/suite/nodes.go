package suite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/access"
)

const (
	// startMax bounds the time until all processes are ready.
	startMax = time.Minute
	// stopMax bounds the time that processes have to end after SIGTERM.
	stopMax = 20 * time.Second
)

// startNodes starts the nodes of this program and waits until they are ready.
func startNodes(ctx context.Context, o Options) (*nodes.Cluster, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	c, err := nodes.NewCluster(nodes.Options{Binary: self, Dir: o.Dir, Nodes: o.nodes, Secure: o.Secure, ArgsOf: o.argsOf, Args: append([]string{"--log-store", o.LogStore}, o.args...)})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, startMax)
	defer cancel()
	if err := c.Start(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// addUser adds the user of a secured run and returns the path of its credentials. It is no
// administrator, so that the nodes compare names with patterns as they do for a service.
func addUser(ctx context.Context, c *nodes.Cluster) (string, error) {
	admin, err := client.ReadCredentials(c.Credentials())
	if err != nil {
		return "", err
	}
	conn, err := client.Dial(ctx, c.URL(0), client.WithCredentials(c.Credentials()))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	const name = "bench"
	token, secret := access.NewToken(name, time.Now(), time.Time{})
	queues := []string{"*", "*.>"}
	_, err = conn.ChangeAccess(ctx, func(d *access.Document) error {
		d.Users = []access.User{{Name: name, Publish: queues, Consume: queues, Manage: queues, Tokens: []access.Token{token}}}
		return nil
	})
	if err != nil {
		return "", err
	}
	path := c.Secure().User(name)
	return path, client.Credentials{Token: secret, CA: admin.CA}.Write(path)
}

func stopNodes(c *nodes.Cluster) error {
	ctx, cancel := context.WithTimeout(context.Background(), stopMax)
	defer cancel()
	return c.Stop(ctx)
}

// errNoCPU is returned on systems without /proc.
var errNoCPU = errors.New("the CPU time of other processes is not available on this system")

// ticksPerSecond of /proc/PID/stat: 100 on every Linux that Go supports.
const ticksPerSecond = 100

// cpuSeconds returns the processor time that all nodes have used so far.
func cpuSeconds(c *nodes.Cluster) (sum float64, err error) {
	for _, n := range c.Nodes() {
		seconds, err := processSeconds(n.Pid())
		if err != nil {
			return 0, err
		}
		sum += seconds
	}
	return sum, nil
}

// processSeconds returns the user and system time of a process.
func processSeconds(pid int) (float64, error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if errors.Is(err, os.ErrNotExist) {
		return 0, errNoCPU
	}
	if err != nil {
		return 0, err
	}
	// The name, in parentheses, may contain spaces: count the fields after it.
	_, rest, ok := strings.Cut(string(data), ") ")
	fields := strings.Fields(rest)
	if !ok || len(fields) < 13 {
		return 0, fmt.Errorf("/proc/%d/stat: unexpected form", pid)
	}
	user, err1 := strconv.ParseUint(fields[11], 10, 64)
	system, err2 := strconv.ParseUint(fields[12], 10, 64)
	return float64(user+system) / ticksPerSecond, errors.Join(err1, err2)
}
