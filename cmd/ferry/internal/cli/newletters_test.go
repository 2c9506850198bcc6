package cli

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestCommandsWarnOfALengthLimitWhoseLettersMayNotFit(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--memory-limit", "32MiB")
	run := func(in string, args ...string) ran {
		return ferry(t, map[string]string{"FERRY_URL": n.NativeURL, "FERRY_TIMEOUT": "1m"}, in, args...)
	}
	ch := amqptest.Channel(t, n.DialAs("guest", "guest", "/"))
	_, err := ch.QueueDeclare("jobs", true, false, false, false, amqp.Table{"x-dead-letter-exchange": "amq.fanout"})
	require.NoError(t, err)
	// Forwarded letters of a message group count as unpacked, so few are enough.
	require.Equal(t, ExitOK, run(strings.Repeat("x\n", 60_000), "publish", "jobs", "--lines", "--group", "g").code)

	for _, limit := range []string{"58000", "10"} {
		definition := `{"max-length":` + limit + `}`
		for i, r := range []ran{
			run("", "policy", "set", "cap", "jobs", definition, "--dry-run"),
			run(`{"rabbit_version":"4.0.5","policies":[{"vhost":"/","name":"cap","pattern":"jobs","definition":`+definition+`}]}`, "apply", "-", "--dry-run"),
			run("queues:\n  - {name: jobs, max-priority: 0, dead-letter-exchange: amq.fanout, max-ready: "+limit+"}\n", "apply", "-", "--dry-run"),
			run("", "queue", "update", "jobs", "--max-ready", limit, "--dry-run"), // the next command still finds the backlog
			run("", "queue", "update", "jobs", "--max-messages", limit, "--overflow", "drop-oldest"),
		} {
			require.Equal(t, limit == "10", strings.Contains(r.err, "the new dead letters need up to 17.2"), "command %d: %s", i, r.err)
			require.Equal(t, limit == "10", strings.Contains(r.err, "memory"), "command %d: %s", i, r.err)
		}
	}
}
