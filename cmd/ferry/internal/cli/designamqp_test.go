package cli

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// throughShell returns the arguments that a shell makes of a command.
func throughShell(t *testing.T, command string) []string {
	t.Helper()
	words, err := exec.CommandContext(t.Context(), "sh", "-c", `ferry() { printf '%s\n' "$@"; }; `+command).Output()
	require.NoError(t, err, command)
	return strings.Split(strings.TrimSpace(string(words)), "\n")
}

// paste runs a command at a node.
func paste(t *testing.T, n *amqptest.Node, command string) {
	t.Helper()
	r := ferry(t, map[string]string{"FERRY_URL": n.NativeURL}, "", throughShell(t, command)...)
	require.Equal(t, ExitOK, r.code, "%s: %s", command, r.err)
	require.NotContains(t, r.err, "Warning", command)
}

// declareAs declares the queue with a native name as an AMQP program does.
func declareAs(t *testing.T, n *amqptest.Node, native string) client.QueueInfo {
	t.Helper()
	ch := amqptest.Channel(t, n.DialAs("guest", "guest", string(vhost.Of(native))))
	_, err := ch.QueueDeclare(vhost.Original(native, nil), true, false, false, false, amqp.Table{})
	require.NoError(t, err)
	q, err := n.Conn.Queue(t.Context(), native)
	require.NoError(t, err)
	return q
}

// The commands for AMQP must give a declared queue the settings that the native commands give.
func TestTheCommandsOfADesignCanBePasted(t *testing.T) {
	t.Parallel()
	native, n := amqptest.Start(t), amqptest.Start(t)
	commands := regexp.MustCompile(`(?m)^  (ferry .*)$`)
	for queue, c := range map[string]struct{ flags, headers string }{
		"orders":          {"--groups 100 --twice no --group-failure park", "ferry-group x-deduplication-header"},
		"vhost.shop.jobs": {"--order tenants --ttl 1h --retry linear --retry-base 2s --dispatch-rate 500", "ferry-tenant"},
		"eu.journal":      {"--order all --failure-limit unlimited --downstream-away 0", "ferry-group"},
		"billing":         {"--to many", ""},
		"search":          {"--to many --loss some", ""},
		"views":           {"--durability memory", ""},
	} {
		r := ferry(t, nil, "", strings.Fields("design --rate 20 --handler 20ms "+queue+" "+c.flags)...)
		require.Equal(t, ExitOK, r.code, r.err)
		first, second, _ := strings.Cut(r.out, "for AMQP programs")
		for _, m := range commands.FindAllStringSubmatch(first, -1) {
			paste(t, native, m[1])
		}
		for _, m := range commands.FindAllStringSubmatch(second, -1) {
			if strings.HasPrefix(m[1], "ferry queue update "+queue+" --failure-limit") {
				paste(t, native, m[1]) // at n, the policy alone must give this limit
				continue
			}
			paste(t, n, m[1])
			declareAs(t, n, queue)
		}
		var headers []string
		for _, m := range regexp.MustCompile(`the header (\S+),`).FindAllStringSubmatch(second, -1) {
			headers = append(headers, m[1])
		}
		assert.Equal(t, c.headers, strings.Join(headers, " "), queue)

		want, err := native.Conn.Queue(t.Context(), queue)
		require.NoError(t, err)
		q := declareAs(t, n, queue)
		got := q.Settings
		if got.Durability == client.DurabilityDisk { // a policy limits the ready messages, and AMQP's priorities are strict
			got.MaxMessages, got.MaxBytes, got.StarvationGuard = q.Rules.MaxReady.Max, q.Rules.MaxReadyBytes.Max, want.Settings.StarvationGuard
			if !q.Rules.RefuseWhenFull {
				got.Overflow = client.OverflowDropOldest
			}
			assert.True(t, q.Rules.KeepRejected && q.Rules.DropDeadLetters, queue)
		}
		assert.Equal(t, want.Settings, got, queue)
	}
}

func TestThePoliciesOfChooseCanBePasted(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	var out string
	for _, flags := range []string{"--twice no --order group --to many", "--order all", "--order tenants --loss some --to many"} {
		out += ferry(t, nil, "", strings.Fields("choose "+flags)...).out
	}
	for _, p := range design.Patterns {
		require.NotEmpty(t, p.AMQP, p.Need)
		if p.Policy != "" {
			require.Regexp(t, `\nPolicy: +`+regexp.QuoteMeta(p.Policy)+`\n`, out)
			paste(t, n, p.Policy)
			name := strings.Fields(p.Policy)[3]
			assert.Contains(t, declareAs(t, n, name).AMQPDeclaration, fmt.Sprintf(`"policy":%q`, name))
		}
	}
	for _, header := range []string{"ferry-group", "ferry-tenant", "x-deduplication-header"} {
		assert.Regexp(t, `\nAMQP: +the header `+header, out)
	}
	assert.Regexp(t, `\nCommand: +ferry queue create rebuilds --unique\nCommand: +ferry publish rebuilds --dedup-id page-7 'rebuild 7'\n`, out)
}

func TestThePolicyOfADesignMatchesAnyAMQPName(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	const name = "order events:created"
	r := ferry(t, nil, "", "design", name, "--vhost", "/", "--rate", "20", "--handler", "20ms", "--twice", "no")
	paste(t, n, regexp.MustCompile(`ferry policy set .*`).FindString(r.out))
	_, err := n.Channel().QueueDeclare(name, true, false, false, false, nil)
	require.NoError(t, err)
	q, err := n.Conn.Queue(t.Context(), vhost.Default.Map(name))
	require.NoError(t, err)
	require.NotZero(t, q.Settings.Dedup)
}

func TestDesignSaysHowToKeepItsFailureLimitUnderAnOperatorPolicy(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	out := ferry(t, nil, "", "design", "jobs", "--rate", "20", "--handler", "20ms").out
	note := regexp.MustCompile(`An operator policy such as protect .*\n\n +(ferry .*)`).FindStringSubmatch(out)
	require.NotNil(t, note, out)
	paste(t, n, "ferry policy set protect '.*' '"+policy.Protection.String()+"' --operator")
	paste(t, n, regexp.MustCompile(`ferry policy set .*`).FindString(out))
	require.EqualValues(t, 10, declareAs(t, n, "jobs").Settings.FailureLimit)
	paste(t, n, note[1])
	require.EqualValues(t, 17, declareAs(t, n, "jobs").Settings.FailureLimit)
}
