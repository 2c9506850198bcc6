package cli

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHealthChecksOfRabbitMQFollowTheNode(t *testing.T) {
	var failures atomic.Int32
	var alarm atomic.Bool
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if failures.Add(-1) >= 0 || alarm.Load() && r.URL.Query().Has("alarms") {
			http.Error(w, "not ready: why", http.StatusServiceUnavailable)
		}
	}))
	defer node.Close()
	addr := node.Listener.Addr().String()
	_, port, _ := net.SplitHostPort(addr)
	env := imageEnv(t, httpVariable, addr, "FERRY_AMQP", addr)
	run := func(line string) ran { return ferry(t, env, "", strings.Fields(line)...) }
	for _, line := range []string{
		"rabbitmq-diagnostics -q ping", "/usr/sbin/rabbitmqctl status", "rabbitmqctl -n rabbit@127.0.0.1 node_health_check -t 60",
		"rabbitmq-diagnostics check_port_listener " + port, "rabbitmq-diagnostics check_protocol_listener amqp --silent",
		"nc -z 127.0.0.1 " + port, "nc -vzw60 127.0.0.1 " + port,
	} {
		failures.Store(1)
		require.Equal(t, ran{ExitFailed, "", "ferry: not ready: why\n"}, run(line), line)
		require.Equal(t, ExitOK, run(line).code, line)
	}
	failures.Store(1)
	require.Equal(t, ExitOK, run("rabbitmqctl await_startup").code)
	alarm.Store(true)
	require.Equal(t, ExitOK, run("rabbitmq-diagnostics check_running").code)
	require.Equal(t, ExitFailed, run("rabbitmq-diagnostics check_local_alarms").code)
	require.Equal(t, ExitFailed, run("rabbitmq-diagnostics check_protocol_listener nothing").code)
}

func TestOtherCommandsOfRabbitMQAreRefusedWithOurs(t *testing.T) {
	for line, want := range map[string]string{
		"rabbitmqctl add_user shop --s3cret":       "`ferry user add`",
		"rabbitmqctl -p shop list_queues name":     "`ferry queue list`",
		"rabbitmqctl":                              "`ferry help`",
		"rabbitmqctl status --formatter json":      "`ferry cluster status`",
		"rabbitmq-diagnostics check_port_listener": "number of arguments",
		"rabbitmq-plugins enable rabbitmq_stomp":   `"rabbitmq_stomp"`,
		"-Dconfig.file=/other.conf":                "/opt/elasticmq.conf",
		"rabbitmq-server -detached":                "`ferry dev`",
	} {
		got := ferry(t, imageEnv(t), "", strings.Fields(line)...)
		require.Equal(t, ExitUsage, got.code, line)
		require.Contains(t, got.err, want)
		require.NotContains(t, got.err, "s3cret")
	}
	root := commandTree()
	for _, c := range ferryCommands {
		found, _, err := root.Find(strings.Fields(c.command))
		require.NoError(t, err)
		require.Equal(t, "ferry "+c.command, found.CommandPath())
	}
	require.Contains(t, ferry(t, nil, "", "rabbitmqctl").err, "unknown command")
}
