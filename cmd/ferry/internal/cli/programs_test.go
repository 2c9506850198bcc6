package cli

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/image"
)

func TestHealthChecksOfRabbitMQFollowTheNode(t *testing.T) {
	var failures atomic.Int32
	var alarm atomic.Bool
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if failures.Add(-1) >= 0 || (alarm.Load() && r.URL.Query().Has("alarms")) {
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
		"rabbitmq-diagnostics check_protocol_listener amqp10",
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

func TestCurlFailsWhileTheNodeIsNotReady(t *testing.T) {
	var ready atomic.Bool
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch user, password, _ := r.BasicAuth(); {
		case !ready.Load():
			http.Error(w, "not ready: why", http.StatusServiceUnavailable)
		case r.URL.Path == "/moved":
			http.Redirect(w, r, "/missing", http.StatusFound)
		case r.URL.Path == "/missing":
			http.NotFound(w, r)
		default:
			fmt.Fprint(w, r.Method, user, password, r.Header.Get("X"), r.PostFormValue("b"))
		}
	}))
	defer node.Close()
	addr := node.Listener.Addr().String()
	run := func(line string) ran {
		return ferry(t, imageEnv(t, httpVariable, addr), "", strings.Fields("curl -m 60 "+strings.Replace(line, "NODE", addr, 1))...)
	}
	for line, want := range map[string]string{
		"-fsS http://NODE/":                           "^GET$",
		"NODE -u 1:2 -H X:3 -d a=0 -d b=4":            "^POST1234$",
		"-i -X PUT NODE":                              "(?s)^HTTP/1.1 200 OK\r\n.*\r\n\r\nPUT$",
		"-I NODE/moved":                               "(?s)^HTTP/1.1 302.*\r\n\r\n$",
		`-sLo /dev/null -w %{http_code}\n NODE/moved`: "^404\n$",
	} {
		ready.Store(false)
		require.Equal(t, ran{ExitFailed, "", "ferry: not ready: why\n"}, run(line), line)
		ready.Store(true)
		got := run(line)
		require.Equal(t, ExitOK, got.code, line)
		require.Regexp(t, want, got.out, line)
	}
	require.Equal(t, ExitFailed, run("-f NODE/missing").code)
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
		"curl -u a:s3cret --retry 3 localhost":     "--retry",
		"curl -sk localhost":                       "'k'",
		"curl -o page localhost":                   "--output",
		"curl -w %{time_total} localhost":          "--write-out",
		"curl -d @file localhost":                  "--data",
		"curl localhost || exit 1":                 "CMD-SHELL",
		"rabbitmq-server -detached":                "`ferry dev`",
	} {
		got := ferry(t, imageEnv(t), "", strings.Fields(line)...)
		require.Equal(t, ExitUsage, got.code, line)
		require.Contains(t, got.err, want)
		require.NotContains(t, got.err, "s3cret")
	}
	root := commandTree()
	for _, c := range image.FerryCommands {
		found, _, err := root.Find(strings.Fields(c.Command))
		require.NoError(t, err)
		require.Equal(t, "ferry "+c.Command, found.CommandPath())
	}
	require.Contains(t, ferry(t, nil, "", "rabbitmqctl").err, "unknown command")
}
