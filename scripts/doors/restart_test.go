package doors

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

const bunnyWorker = `
require "bunny"
STDOUT.sync = true
session = Bunny.new(addresses: ARGV, user: "app", password: ENV.fetch("PASSWORD"), network_recovery_interval: 0.2)
session.start
session.create_channel.queue("jobs", durable: true).subscribe { |_, _, body| puts "got #{body}" }
puts "started"
sleep
`

// Bunny takes every refusal of its login for a wrong password, and then never reconnects.
func TestBunnyComesBackAfterARestartOfAllNodes(t *testing.T) {
	t.Parallel()
	s := startServers(t, false)
	credentials, err := client.ReadCredentials(s.cluster.AddUser(t, "app", "--publish", "/>", "--consume", "/>", "--manage", "/>"))
	require.NoError(t, err)
	worker := start(t, []string{"PASSWORD=" + credentials.Token.Reveal()}, "/usr/bin/ruby", append([]string{"-e", bunnyWorker}, s.amqp...)...)
	worker.await(t, "started")

	all := s.cluster.Nodes()
	for _, n := range all {
		require.NoError(t, n.Kill())
	}
	require.NoError(t, all[0].Start())
	require.Eventually(t, func() bool { return strings.Contains(all[0].Tail(), "AMQP connection refused") }, patience, poll, "the worker does not try the first node")
	s.cluster.Rejoin(t, s.admin, all[1:]...)
	s.publish(t, "jobs", "later")
	worker.await(t, "got later")
}

const syslogConfig = `@version: 3.38
options { time-reopen(1); stats-freq(0); };
log {
	source { unix-stream(%q flags(no-parse)); };
	destination { amqp(host(%q) port(%s) username("guest") password("guest") exchange("amq.fanout") body("$MSG") retries(1000)); };
};
`

// syslog-ng uses no confirms and never reads, so only an error of its socket makes it send a line again.
func TestSyslogLosesOnlyAMomentWhenItsNodeRestarts(t *testing.T) {
	const lines, every, lostMax = 250, 20 * time.Millisecond, 25
	s := startServers(t, false)
	all := s.cluster.Nodes()
	follower := (slices.Index(all, s.cluster.SettledLeader(t, s.admin)) + 1) % len(all)
	s.cluster.Ferry(t, "", "queue", "create", "logs")
	s.cluster.Ferry(t, "", "exchange", "bind", "amq.fanout", "logs")

	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	host, port, err := net.SplitHostPort(s.amqp[follower])
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(in("conf"), fmt.Appendf(nil, syslogConfig, in("in"), host, port), 0o600))
	start(t, nil, "/usr/sbin/syslog-ng", "--foreground", "--no-caps", "--stderr",
		"--cfgfile", in("conf"), "--persist-file", in("state"), "--pidfile", in("pid"), "--control", in("control"))
	var source net.Conn
	require.Eventually(t, func() bool {
		source, err = net.Dial("unix", in("in"))
		return err == nil
	}, patience, poll)
	defer source.Close()
	_, err = fmt.Fprintln(source, "first")
	require.NoError(t, err)
	s.awaitMessages(t, "logs", 1)

	stopped := make(chan error, 1)
	for i := range lines {
		if i == lines/10 {
			go func() { stopped <- all[follower].Stop(nodestest.Step(t)) }()
		}
		_, err = fmt.Fprintln(source, "line", i)
		require.NoError(t, err)
		time.Sleep(every)
	}
	require.NoError(t, <-stopped)
	s.cluster.Rejoin(t, s.admin, all[follower])
	s.awaitQueue(t, "logs", "too many lines are lost", func(q client.QueueInfo) bool { return q.Ready > lines-lostMax })
	q, err := s.admin.Queue(t.Context(), "logs")
	require.NoError(t, err)
	t.Logf("%d of %d lines are stored", q.Ready, lines+1)
}
