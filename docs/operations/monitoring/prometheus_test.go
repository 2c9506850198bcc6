//go:build console

package monitoring

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

func TestRules(t *testing.T) {
	out, err := exec.Command("promtool", "test", "rules", "rules.test.yml").CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// prometheus is a running Prometheus that scrapes the nodes of a cluster each second.
type prometheus struct{ address string }

func startPrometheus(t *testing.T, c *nodes.Cluster, moreConfig string) prometheus {
	t.Helper()
	rules, err := os.ReadFile("ferry.rules.yml")
	require.NoError(t, err)
	rules = regexp.MustCompile(`(?m)^( +for:) .*$`).ReplaceAll(rules, []byte("$1 1s")) // alerts fire at once
	var targets []string
	for _, n := range c.Nodes() {
		targets = append(targets, fmt.Sprintf("%q", n.HTTP()))
	}
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "ferry.rules.yml"), rules, 0o600))
	config := filepath.Join(dir, "prometheus.yml")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, `
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [ferry.rules.yml]
scrape_configs:
  - job_name: ferry
    static_configs: [{targets: [%s]}]
%s
`, strings.Join(targets, ", "), moreConfig), 0o600))
	_, address, err := ports.Free()
	require.NoError(t, err)
	log := filepath.Join(dir, "log")
	process, err := nodes.Start(exec.Command("prometheus", "--config.file="+config, "--storage.tsdb.path="+filepath.Join(dir, "data"),
		"--web.listen-address="+address), log)
	require.NoError(t, err)
	t.Cleanup(func() {
		if text, err := os.ReadFile(log); t.Failed() && err == nil {
			t.Logf("%s", text)
		}
		require.NoError(t, process.Kill())
	})
	p := prometheus{address}
	require.Eventually(t, func() bool {
		r, err := http.Get("http://" + address + "/-/ready")
		return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK
	}, time.Minute, 100*time.Millisecond)
	return p
}

// get reads data of the HTTP API.
func (p prometheus) get(path string, data any) error {
	r, err := http.Get("http://" + p.address + "/api/v1/" + path)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	answer := struct {
		Status, Error string
		Data          any
	}{Data: data}
	if err := json.NewDecoder(r.Body).Decode(&answer); err != nil {
		return err
	}
	if answer.Status != "success" {
		return fmt.Errorf("%s: %s", path, answer.Error)
	}
	return nil
}

// sample is one time series in the answer to a query.
type sample struct {
	Metric map[string]string
	Value  [2]any // time and value
}

func (p prometheus) query(expr string) ([]sample, error) {
	var data struct{ Result []sample }
	err := p.get("query?query="+url.QueryEscape(expr), &data)
	return data.Result, err
}

// dashboardQueries returns the queries of the dashboard by panel, with values for its variables.
func dashboardQueries(t *testing.T) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("ferry.dashboard.json")
	require.NoError(t, err)
	var dashboard struct {
		Panels []struct {
			Title   string
			Type    string
			Targets []struct{ Expr string }
		}
	}
	require.NoError(t, json.Unmarshal(text, &dashboard))
	all := map[string][]string{}
	values := strings.NewReplacer("$__rate_interval", "10s", "$job", "ferry")
	for _, p := range dashboard.Panels {
		require.NotContains(t, all, p.Title)
		for _, target := range p.Targets {
			expr := values.Replace(target.Expr)
			require.NotContains(t, expr, "$", "a variable without a value")
			all[p.Title] = append(all[p.Title], expr)
		}
		require.Equal(t, p.Type == "row", len(p.Targets) == 0, p.Title)
	}
	require.NotEmpty(t, all)
	return all
}

// A real Prometheus scrapes a cluster under load: each query of the dashboard returns data, each
// alert can be evaluated, the sum of all queues is right before and after a change of leader, and
// a failed node, a full queue, one lost letter and the end of all nodes cause the right alerts.
func TestPrometheus(t *testing.T) {
	c, conn := startCluster(t)
	p := startPrometheus(t, c, "")
	p.wantDashboardData(t, conn)

	var rules struct {
		Groups []struct {
			Rules []struct{ Name, Health, LastError string }
		}
	}
	require.NoError(t, p.get("rules", &rules))
	require.NotEmpty(t, rules.Groups)
	for _, g := range rules.Groups {
		for _, r := range g.Rules {
			assert.Equal(t, "ok", r.Health, "%s: %s", r.Name, r.LastError)
		}
	}

	before := p.wantSum(t, conn)
	changeLeader(t, c, conn)
	require.Eventually(t, func() bool { return p.wantSum(t, conn) != before }, time.Minute, 500*time.Millisecond,
		"the new leader does not export the queues")

	work(t, conn, 10) // "orders" and "mail" have messages and no consumer now, and "orders" has dead letters
	p.wantAlerts(t, "FerryDeadLetters", "FerryNoConsumer")
	leader, _, err := c.Leader(t.Context(), conn)
	require.NoError(t, err)
	for _, n := range c.Nodes() {
		if n != leader {
			require.NoError(t, n.Kill())
			break
		}
	}
	p.wantAlerts(t, "FerryDeadLetters", "FerryNoConsumer", "FerryNoFailureTolerated", "FerryNodeDown")

	require.NoError(t, conn.CreateQueue(t.Context(), "small", client.QueueSettings{MaxMessages: 1}))
	_, err = conn.Publish(t.Context(), "small", client.Message{})
	require.NoError(t, err)
	_, err = conn.CreateQueueWithOptions(t.Context(), "lossy", client.QueueSettings{},
		client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Exchange: "missing"}})
	require.NoError(t, err)
	_, err = conn.Publish(t.Context(), "lossy", client.Message{})
	require.NoError(t, err)
	_, err = conn.Consume(t.Context(), "lossy", func(context.Context, *client.Delivery) error { return client.Permanent(assert.AnError) })
	require.NoError(t, err)
	p.wantAlerts(t, "FerryDeadLetters", "FerryMessagesLost", "FerryNoConsumer", "FerryNoFailureTolerated", "FerryNodeDown", "FerryQueueNearlyFull")

	for _, n := range c.Nodes() {
		require.NoError(t, n.Kill())
	}
	p.wantAlerts(t, "FerryClusterDown", "FerryMessagesLost", "FerryNodeDown")
}

func TestSetupOfTheManualStoresNoSeriesOfNewQueues(t *testing.T) {
	manual, err := os.ReadFile("../monitoring.md")
	require.NoError(t, err)
	c, conn := startCluster(t)
	work(t, conn, 10)
	p := startPrometheus(t, c, string(regexp.MustCompile("static_configs: .*\n([^`]*)").FindSubmatch(manual)[1]))
	p.wantSum(t, conn)
	require.NoError(t, conn.CreateQueue(t.Context(), "brief", client.QueueSettings{}))
	require.Eventually(t, func() bool {
		result, err := p.query("ferry_broker_queues_left_out == 1")
		return err == nil && len(result) > 0
	}, time.Minute, 200*time.Millisecond)
	series, err := p.query(`{queue=~"brief.*"}`)
	require.NoError(t, err)
	require.Empty(t, series)
}

// wantDashboardData publishes and consumes until each query of the dashboard has returned data. A
// rate needs counters that rise between two scrapes, and the first scrape comes about 5 s after the
// start of Prometheus, so a load of fixed length can end too early.
func (p prometheus) wantDashboardData(t *testing.T, conn *client.Conn) {
	t.Helper()
	empty := dashboardQueries(t)
	for deadline := time.Now().Add(time.Minute); len(empty) > 0; {
		require.True(t, time.Now().Before(deadline), "queries without data, by panel: %q", empty)
		work(t, conn, 100)
		time.Sleep(time.Second)
		for title, queries := range empty {
			empty[title] = slices.DeleteFunc(queries, func(expr string) bool {
				result, err := p.query(expr)
				require.NoError(t, err, title)
				return len(result) > 0 && result[0].Value[1] != "NaN"
			})
			if len(empty[title]) == 0 {
				delete(empty, title)
			}
		}
	}
}

// wantAlerts waits until these alerts fire and no others.
func (p prometheus) wantAlerts(t *testing.T, names ...string) {
	t.Helper()
	var got []string
	ok := assert.Eventually(t, func() bool {
		result, err := p.query(`group by (alertname) (ALERTS{alertstate="firing"})`)
		got = nil
		for _, s := range result {
			if name := s.Metric["alertname"]; name != "FerryNodeImpaired" && name != "FerrySlowCommits" { // the disk of this machine may be slow
				got = append(got, name)
			}
		}
		slices.Sort(got)
		return err == nil && slices.Equal(got, names)
	}, time.Minute, 500*time.Millisecond)
	require.True(t, ok, "alerts %v, want %v", got, names)
}

// wantSum waits until the sum of ferry_queue_messages is what ferry queue list adds up to. It
// returns the node that exports the metrics.
func (p prometheus) wantSum(t *testing.T, conn *client.Conn) (node string) {
	t.Helper()
	messages, _, _, _ := listed(t, conn)
	require.Eventually(t, func() bool {
		result, err := p.query("sum by (instance) (ferry_queue_messages)")
		if err != nil || len(result) != 1 {
			return false
		}
		node = result[0].Metric["instance"]
		return result[0].Value[1] == fmt.Sprint(messages)
	}, time.Minute, 200*time.Millisecond, "want %d messages", messages)
	return node
}
