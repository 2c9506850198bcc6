//go:build e2e

package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// enterOwnNetwork gives the calling goroutine, and the processes that it starts, a network with only
// loopback. Its thread stays locked, and so ends with it.
func enterOwnNetwork(t *testing.T) {
	runtime.LockOSThread()
	require.NoError(t, syscall.Unshare(syscall.CLONE_NEWNET))
	lo, err := netlink.LinkByName("lo")
	require.NoError(t, err)
	require.NoError(t, netlink.LinkSetUp(lo))
}

// The image's command opens the volume of a released container, with the variables that it had or
// without any. The node stays closed, its user gets the message, and commands in the container work.
func TestReleasedVolumeOpens(t *testing.T) {
	t.Parallel()
	for name, variables := range map[string][]string{
		"same variables": {"RABBITMQ_DEFAULT_USER=admin", "RABBITMQ_DEFAULT_PASS=" + recordedPassword, "RABBITMQ_DEFAULT_VHOST=shop", "FERRY_DEFINITIONS=definitions.json"},
		"no variables":   nil,
	} {
		for _, commit := range []string{"0ea65b3a", "0064380b", "d99f8c0c", "88edaa1e", "3226c39e", "f0fe39af", "c39d8892"} {
			t.Run(commit+" "+name, func(t *testing.T) { openReleasedVolume(t, commit, variables) })
		}
	}
}

func openReleasedVolume(t *testing.T, commit string, variables []string) {
	enterOwnNetwork(t) // a container has fixed ports
	directory := untar(t, released(commit, "volume.tar.gz"))
	inContainer := func(args ...string) *exec.Cmd {
		c := exec.CommandContext(t.Context(), itself, args...)
		c.Dir, c.Env = directory, append(os.Environ(), variables...)
		c.Env = append(c.Env, "FERRY_CONTAINER=true", "FERRY_DATA="+filepath.Join(directory, "volume"), "FERRY_TIMEOUT="+patience,
			"FERRY_LISTEN=0.0.0.0:7700", "FERRY_GOSSIP=0.0.0.0:7701", "FERRY_HTTP=0.0.0.0:7702")
		return c
	}
	node := &program{cmd: inContainer("container")}
	node.cmd.Stderr = &node.err
	require.NoError(t, node.cmd.Start())
	defer func() {
		_ = node.cmd.Process.Signal(syscall.SIGTERM) // the exit code says if it has ended before
		require.Equal(t, ExitOK, node.exit(t), node.err.String())
	}()
	for began := time.Now(); inContainer("health").Run() != nil; time.Sleep(200 * time.Millisecond) {
		require.Less(t, time.Since(began), time.Minute, "the node is not ready")
	}

	out, err := inContainer("queue", "show", "orders", "--vhost", "shop").CombinedOutput()
	require.NoError(t, err, string(out))
	conn, err := amqp.Dial("amqp://admin:" + recordedPassword + "@127.0.0.1:5672/shop")
	require.NoError(t, err)
	defer conn.Close()
	order, _, err := amqptest.Channel(t, conn).Get("orders", true)
	require.NoError(t, err)
	require.Equal(t, "two chairs", string(order.Body))
	_, err = amqp.Dial("amqp://guest:guest@127.0.0.1:5672/shop")
	require.ErrorIs(t, err, amqp.ErrCredentials)
}
