package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestApplyNamesAnEmptyFileAndExpiredMessagesThatAreLost(t *testing.T) {
	s := newSite(t)
	for _, file := range []string{"", "# nothing\n", "---\n", "{}", "queues:\n"} {
		for _, command := range []string{"apply -", "apply - --dry-run", "apply - -o json"} {
			out := s.want(ExitOK, command, file)
			assert.Contains(t, out, "stdin: the file is empty")
			assert.NotContains(t, out, "matches")
		}
	}
	const retry = "ttl: 1s, dead-letter-exchange: amq.fanout"
	for keys, noted := range map[string]bool{
		retry:                             true,
		retry + ", expired-to-dlq: true":  false,
		retry + ", expired-to-dlq: false": false,
		"ttl: 1s":                         false,
		"ttl: 1s, dead-letter-to: work":   true,
		"ttl: 1s, dead-letter-to: work, labels: {sqs.tag.a: b}": false,
	} {
		out := s.want(ExitDiffers, "apply - --dry-run", "queues:\r- {name: work}\r- {name: wait, "+keys+"}")
		assert.Equal(t, noted, strings.Contains(out, "stdin:3: queue wait: ttl: expired messages are lost"), "%s:\n%s", keys, out)
	}
}
